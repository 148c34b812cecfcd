"""Tests for choosing the listen address of a node that has no ``--listen``."""

import socket
from dataclasses import replace
from pathlib import Path
from threading import Event
from typing import Any

import pytest

from gossipchat.base.errors import AddressUnavailableError, RefusedError
from gossipchat.base.types import Address
from gossipchat.cluster.member.config.settings import ALL_INTERFACES
from gossipchat.cluster.member.net.addresses import canonical_ip
from gossipchat.server.config.settings import NodeSettings
from gossipchat.server.daemon.auto_listen import (
    ListenPlan,
    local_seed_advice,
    plan_listen_address,
    save_listen_address,
    track_advertise_option,
)
from gossipchat.server.daemon.build_settings import build_settings
from gossipchat.server.data_files import ADVERTISE_FILE, LISTEN_FILE
from testbed.inline import inline_files

DNS = {
    "ipv4.example": ["10.0.0.1"],
    "ipv6.example": ["fd00::1"],
    "dual.example": ["fd00::1", "10.0.0.1"],
    "public.example": ["203.0.113.9"],
    "split.example": ["203.0.113.9", "fd00::1"],
    "own.example": ["127.0.0.1"],
    "this-host": ["127.0.1.1"],
}


def fake_resolve(host: str, port: int) -> list[Address]:
    ips = [host] if canonical_ip(host) else DNS.get(host)
    if ips is None:
        raise AddressUnavailableError(f"unknown host {host}")
    return [Address(ip, port) for ip in ips]


def plan(data_dir: Path, *seeds: str, **options: Any) -> ListenPlan | None:
    command_line = {"data": str(data_dir), "seed": list(seeds), **options}
    settings = build_settings(command_line, {})
    return plan_listen_address(settings, inline_files(settings.data), fake_resolve)


def planned_address(data_dir: Path, *seeds: str) -> Address | None:
    result = plan(data_dir, *seeds)
    return result.address if result else None


@pytest.mark.parametrize(
    ("seeds", "expected_host"),
    [
        ("10.0.0.1:1", ALL_INTERFACES),
        ("ipv4.example:1", ALL_INTERFACES),
        ("dual.example:1", ALL_INTERFACES),
        ("not-yet-in-dns.example:1", ALL_INTERFACES),
        ("this-host:1", ALL_INTERFACES),
        ("127.0.0.1:1 10.0.0.1:1", ALL_INTERFACES),
        ("[fd00::1]:1", "::"),
        ("ipv6.example:1", "::"),
        ("10.0.0.1:1 ipv6.example:1", "::"),
        ("127.0.0.1:1", "127.0.0.1"),
        ("localhost:1 LocalHost.:2 db.localhost:3", "127.0.0.1"),
        ("[::1]:1", "::1"),
    ],
)
def test_node_listens_on_the_network_only_if_a_seed_may_be_remote(
    tmp_path: Path, seeds: str, expected_host: str
) -> None:
    result = plan(tmp_path, *seeds.split())

    assert result is not None
    assert result.address == Address(expected_host, 7946)
    assert result.allow_other_port


def test_explicit_listen_address_is_never_replaced(tmp_path: Path) -> None:
    save_listen_address(inline_files(tmp_path), Address(ALL_INTERFACES, 4000))

    assert plan(tmp_path, "10.0.0.1:1", listen="127.0.0.1:7946") is None


def test_node_without_seeds_uses_the_default_or_else_its_saved_address(
    tmp_path: Path,
) -> None:
    assert planned_address(tmp_path) is None

    save_listen_address(inline_files(tmp_path), Address(ALL_INTERFACES, 4000))

    assert planned_address(tmp_path) == Address(ALL_INTERFACES, 4000)
    assert planned_address(tmp_path, "localhost:1") == Address(ALL_INTERFACES, 4000)


def test_remote_seed_overrides_a_saved_loopback_host_but_not_its_port(
    tmp_path: Path,
) -> None:
    save_listen_address(inline_files(tmp_path), Address("127.0.0.1", 4000))

    assert planned_address(tmp_path, "10.0.0.1:1") == Address(ALL_INTERFACES, 4000)


@pytest.mark.parametrize(
    "content", ["{", '{"host": "example.com", "port": 1}', '{"host": "::", "port": 0}']
)
def test_invalid_saved_address_is_ignored(tmp_path: Path, content: str) -> None:
    (tmp_path / LISTEN_FILE).write_text(content)

    assert planned_address(tmp_path) is None


def test_advertised_port_overrides_the_saved_port_and_allows_no_fallback(
    tmp_path: Path,
) -> None:
    save_listen_address(inline_files(tmp_path), Address(ALL_INTERFACES, 4000))

    result = plan(tmp_path, "10.0.0.1:1", advertise="192.0.2.1:7946")

    assert result is not None
    assert result.address.port == 7946
    assert not result.allow_other_port


def test_hanging_lookup_does_not_block_startup_or_other_seeds(tmp_path: Path) -> None:
    test_finished = Event()

    def resolve(host: str, port: int) -> list[Address]:
        if host == "slow.example":
            test_finished.wait()
        return fake_resolve(host, port)

    options = {"data": str(tmp_path), "seed": ["slow.example:1", "ipv4.example:1"]}
    result = plan_listen_address(
        build_settings(options, {}), inline_files(None), resolve
    )
    test_finished.set()

    assert result is not None
    assert result.seed_ips[0] == "10.0.0.1"


@pytest.mark.parametrize("options", [{}, {"listen": "127.0.0.1:7000"}])
@pytest.mark.parametrize(
    "seeds", ["203.0.113.9", "[::ffff:203.0.113.9]:1", "public.example [2001:db8::9]:1"]
)
def test_node_needs_a_key_if_all_of_its_seeds_are_public(
    tmp_path: Path, seeds: str, options: dict[str, Any]
) -> None:
    with pytest.raises(RefusedError, match="keygen --write"):
        plan(tmp_path, *seeds.split(), **options)

    plan(tmp_path, *seeds.split(), open=True, **options)
    plan(tmp_path, *seeds.split(), keyring=str(tmp_path / "keys"), **options)
    for other in ("10.0.0.1", "127.0.0.1:1", "not-yet-in-dns.example", "split.example"):
        plan(tmp_path, *seeds.split(), other, **options)


def test_node_without_a_key_plans_for_the_private_address_of_a_seed(
    tmp_path: Path,
) -> None:
    result = plan(tmp_path, "split.example")

    assert result is not None
    assert result.address.host == "::"
    assert result.seed_ips[0] == "fd00::1"
    assert "203.0.113.9" not in result.seed_ips


@pytest.mark.parametrize(
    ("advertise", "option"),
    [
        (("203.0.113.1", 443), "203.0.113.1:443"),
        (("2001:db8::1", 7946), "[2001:db8::1]:7946"),
        (("chat.example.com", 0), "chat.example.com"),
    ],
)
def test_warning_about_omitted_advertise_option_lasts_until_saved_value_is_deleted(
    tmp_path: Path, advertise: tuple[str, int], option: str
) -> None:
    files = inline_files(tmp_path)
    plain = NodeSettings(tmp_path)
    assert track_advertise_option(plain, files) is None
    assert (
        track_advertise_option(NodeSettings(tmp_path, advertise=advertise), files)
        is None
    )

    for _ in range(2):
        assert f"--advertise {option}," in str(track_advertise_option(plain, files))

    (tmp_path / ADVERTISE_FILE).unlink()
    assert track_advertise_option(plain, files) is None


@pytest.fixture
def free_port() -> int:
    with socket.create_server((ALL_INTERFACES, 0)) as listener:
        return int(listener.getsockname()[1])


def port_and_advice(
    data_dir: Path, *seeds: str, is_main_node: bool = True, **options: str
) -> tuple[int, str]:
    command_line = {"data": str(data_dir), "seed": list(seeds), **options}
    settings = replace(build_settings(command_line, {}), is_main_node=is_main_node)
    result = plan_listen_address(settings, inline_files(data_dir), fake_resolve)
    assert result is not None
    return result.address.port, "".join(local_seed_advice(settings, result).values())


@pytest.mark.parametrize("options", [{}, {"advertise": "192.0.2.1:443"}])
def test_node_takes_and_keeps_the_port_of_the_first_seed_that_is_this_host(
    tmp_path: Path, free_port: int, options: dict[str, Any]
) -> None:
    seeds = (
        "203.0.113.9:1",
        "localhost:2",
        f"own.example:{free_port}",
        "own.example:3",
    )
    assert port_and_advice(tmp_path, *seeds, **options) == (free_port, "")

    save_listen_address(inline_files(tmp_path), Address(ALL_INTERFACES, free_port))
    assert port_and_advice(tmp_path, *seeds, **options) == (free_port, "")


def test_node_that_may_not_take_its_seeds_port_names_the_option_that_would(
    tmp_path: Path, free_port: int
) -> None:
    seed = f"own.example:{free_port}"
    port, advice = port_and_advice(tmp_path, f"localhost:{free_port}")
    assert port == 7946
    assert f"`--listen 127.0.0.1:{free_port}`" in advice

    port, advice = port_and_advice(tmp_path, seed, is_main_node=False)
    assert port == 7946
    assert f"`--listen 0.0.0.0:{free_port} --open`" in advice

    with socket.create_server((ALL_INTERFACES, free_port)):
        assert port_and_advice(tmp_path, seed) == (7946, advice)

    save_listen_address(inline_files(tmp_path), Address(ALL_INTERFACES, 4000))
    assert port_and_advice(tmp_path, seed) == (4000, advice)
