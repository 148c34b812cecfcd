"""Tests for creating and accepting invite codes."""

from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from gossipchat.errors import RefusedError, UsageError
from gossipchat.membership.events import Member, Status
from gossipchat.node.data_dir import read_keyring
from gossipchat.node.invites import InviteManager
from gossipchat.node.settings import ALL_INTERFACES
from gossipchat.tap import build_settings
from gossipchat.types import Address, AuthorKey, NodeName, relayed_address
from gossipchat.wire.keyring import KeyRing

KEY = bytes(range(32))
CODE = "gossipchat:10.0.0.2:7946/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8"


def start_node(
    data_dir: Path, key: bytes = b"", member_hosts: str = "", **options: str
) -> InviteManager:
    """
    Return the invite manager of a node that was started with the given options.

    Each member is named after its host. A restart creates the file ``restarted``.
    """
    members = [
        Member(
            name=NodeName(host),
            address=Address(host, 1),
            status=Status.ALIVE,
            incarnation=1,
            key=AuthorKey(KEY),
        )
        for host in member_hosts.split()
    ]
    load_settings = partial(build_settings, {"data": str(data_dir), **options}, {})
    return InviteManager(
        settings=load_settings(),
        reload_settings=load_settings,
        keyring=KeyRing([key]) if key else None,
        members=members.copy,
        restart=(data_dir / "restarted").touch,
    )


@pytest.mark.parametrize(("label", "key_size"), [("", 16), ("work", 24), ("ä %2/", 32)])
def test_accepted_invite_supplies_seeds_key_and_label_after_restart(
    tmp_path: Path, label: str, key_size: int
) -> None:
    """
    The invite lists the inviter first, followed by two other members.

    The invite code is accepted even if it has been wrapped across lines.
    """
    key = KEY[:key_size]
    hosts = "127.0.0.1 10.0.0.1 10.0.0.2 10.0.0.3 fd00::1"
    inviter = start_node(tmp_path, key, hosts, listen="[::]:1", label=label)
    code = inviter.create(local_name="fd00::1")
    (tmp_path / "network.json").write_text('{"label": "old", "future_field": [1]}')

    start_node(tmp_path).accept(f" {code[:30]}\n  {code[30:]}\n")

    assert (tmp_path / "restarted").exists()
    settings = start_node(tmp_path).settings
    assert settings.seeds == (("fd00::1", 1), ("10.0.0.1", 1), ("10.0.0.2", 1))
    assert settings.listen == (ALL_INTERFACES, 7946)
    assert settings.label == label
    assert read_keyring(tmp_path / "keyring.json", is_ours=True).keys == (key,)
    # The command line still takes precedence.
    assert start_node(tmp_path, listen="[::1]:7").settings.listen == ("::1", 7)


@pytest.mark.parametrize(
    "code", ["", "hi", CODE[1:], CODE[:24], CODE[:-9], "gossipchat:/", CODE + "/%ff"]
)
def test_malformed_invite_code_is_rejected_without_changing_anything(
    tmp_path: Path, code: str
) -> None:
    with pytest.raises(UsageError, match="paste the whole code"):
        start_node(tmp_path).accept(code)

    assert list(tmp_path.iterdir()) == []


def test_refused_invite_operation_leaves_the_data_dir_unchanged(tmp_path: Path) -> None:
    node = partial(start_node, tmp_path)
    refusals: list[tuple[Callable[[], object], str]] = [
        (partial(node().create, "zoe"), "not set up for invites"),
        (node(member_hosts="a b").open, "other members and no key"),
        (partial(node(member_hosts="a b").accept, CODE), "other members and no key"),
        (partial(node(key=b"x" * 16).accept, CODE), "another cluster"),
        (partial(node().accept, CODE.replace("10.0.0.2", "127.0.0.1")), "own address"),
        (node(listen="127.0.0.1:7000").open, "started with --listen"),
        (partial(node(seed="a:1").accept, CODE), "started with --seed"),
        (partial(node(label="x").accept, CODE), "started with --label"),
    ]

    for operation, message in refusals:
        with pytest.raises(RefusedError, match=message):
            operation()

    assert list(tmp_path.iterdir()) == []


def test_invite_lists_only_members_that_accept_connections(tmp_path: Path) -> None:
    laptop = relayed_address(AuthorKey(KEY)).host
    with_server = start_node(tmp_path, KEY, f"{laptop} 10.0.0.2", listen="0.0.0.0:1")
    without_server = start_node(tmp_path, KEY, laptop, listen="0.0.0.0:1")

    assert with_server.create(laptop).startswith("gossipchat:10.0.0.2:1/")
    with pytest.raises(RefusedError, match="no member that accepts connections"):
        without_server.create(laptop)
