"""Machines find each other, though networks come late, change, or are two."""

import subprocess
from pathlib import Path

import pytest

from tests.e2e.harness import NO_FRONTENDS, NodeProcess
from tests.e2e.harness.namespaces import INTERFACE, OPEN, NamespaceLab

pytestmark = pytest.mark.processes


def ip(wired: NamespaceLab, name: str, *words: str) -> None:
    """`ip WORDS` on the machine of that name."""
    subprocess.run([*wired.command_prefix(name), "ip", *words], check=True)


def test_a_node_waits_for_the_address_of_its_machine(wired: NamespaceLab) -> None:
    """At boot the network may come after it; nobody sits there to start it again."""
    anna = NodeProcess(wired, "anna", (*NO_FRONTENDS, *OPEN))
    address = (f"{wired.host_of('anna')}/16", "dev", INTERFACE)
    ip(wired, "anna", "address", "delete", *address)
    anna.launch()
    wired.wait_for(lambda: "waiting for the network" in anna.output(), "it waits")
    ip(wired, "anna", "address", "add", *address)
    anna.wait_until_up()


def test_an_invited_laptop_starts_offline_and_catches_up(wired: NamespaceLab) -> None:
    anna, ben = wired.start_with_key("anna"), wired.start_with_key("ben")
    wired.wait_for_all_alive([anna, ben])
    before = addresses(anna)
    ben.kill()
    (ben.data_dir / "network.json").write_text('{"listen": "0.0.0.0:7946"}')
    address = (f"{wired.host_of('ben')}/16", "dev", INTERFACE)
    ip(wired, "ben", "address", "delete", *address)
    ben.launch()
    ben.wait_until_up()
    assert "starting offline" in ben.output()
    ben.say("from the train")
    ip(wired, "ben", "address", "add", *address)
    wired.wait_for_each([anna, ben], lambda one: addresses(one) == before, "back", 120)
    wired.wait_for(lambda: "from the train" in anna.texts("lobby"), "anna has it")


def test_members_beside_the_way_to_the_outside_call_nobody_dead(
    wired: NamespaceLab,
) -> None:
    """Anna listens on two networks; nothing says that the members are on the second."""
    outside = "192.0.2.99"
    host = wired.host_of("anna")
    ip(wired, "anna", "link", "add", "card1", "type", "veth", "peer", "name", "card2")
    ip(wired, "anna", "address", "add", f"{outside}/24", "dev", "card1")
    for card in ("card1", "card2"):
        ip(wired, "anna", "link", "set", card, "up")
    anna = NodeProcess(wired, "anna", (*NO_FRONTENDS, *OPEN))
    anna.listen = "0.0.0.0:7946"
    anna.launch()
    anna.wait_until_up()
    assert anna.address == f"{outside}:7946"
    ben = wired.start("ben", *OPEN, "--seed", f"{host}:7946")
    wired.wait_for_all_alive([anna, ben])
    (row,) = [row for row in ben.run_json("members") if row["name"] == "anna"]
    assert row["address"] == f"{host}:7946"


def test_a_member_is_discovered_by_the_second_card(wired: NamespaceLab) -> None:
    """Anna's second card comes while she runs, and ben has nothing but that one."""
    anna = wired.start_with_key("anna")
    wired.host_of("ben")
    ip(wired, "ben", "link", "set", INTERFACE, "down")
    peer = ("peer", "name", "card1", "netns", str(anna.pid))
    ip(wired, "ben", "link", "add", "card1", "type", "veth", *peer)
    for name, host in (("anna", "172.30.0.1"), ("ben", "172.30.0.2")):
        ip(wired, name, "address", "add", f"{host}/24", "dev", "card1")
        ip(wired, name, "link", "set", "card1", "up")
    ben = wired.start_with_key("ben")
    wired.wait_for_all_alive([anna, ben])
    assert addresses(ben) == {"anna": "172.30.0.1:7946", "ben": "172.30.0.2:7946"}


def test_members_are_discovered_where_there_is_only_ipv6(wired: NamespaceLab) -> None:
    """Each card has a link-local address, too, which nobody must be told."""
    if not Path("/proc/net/if_inet6").exists():
        pytest.skip("this kernel has no IPv6")
    for name in "ab":
        ip(
            wired,
            name,
            "address",
            "delete",
            f"{wired.host_of(name)}/16",
            "dev",
            INTERFACE,
        )
        ip(wired, name, "address", "add", f"fd00::{name}/64", "dev", INTERFACE)
        ip(wired, name, "-6", "route", "add", "default", "dev", INTERFACE)
    nodes = [wired.start_with_key(name, listen="[::]:7946") for name in "ab"]
    wired.wait_for_all_alive(nodes)
    assert addresses(nodes[0]) == {"a": "[fd00::a]:7946", "b": "[fd00::b]:7946"}


def test_a_changed_address_is_followed_or_named(wired: NamespaceLab) -> None:
    """The whole LAN gets new numbers, so what each remembers of the others is wrong."""
    anna, ben = wired.start_with_key("anna"), wired.start_with_key("ben")
    cleo = wired.start_with_key("cleo", listen=f"{wired.host_of('cleo')}:7946")
    wired.wait_for_all_alive([anna, ben, cleo])
    for number, name in enumerate(("anna", "ben", "cleo"), 1):
        ip(
            wired,
            name,
            "address",
            "delete",
            f"{wired.host_of(name)}/16",
            "dev",
            INTERFACE,
        )
        ip(wired, name, "address", "add", f"172.30.0.{number}/24", "dev", INTERFACE)
    moved = {"anna": "172.30.0.1:7946", "ben": "172.30.0.2:7946"}
    wired.wait_for_each([anna, ben], lambda one: addresses(one) == moved, "moved", 120)
    warning = "this host no longer has the address"
    wired.wait_for(lambda: warning in str(cleo.run_json("status")), "cleo says why")
    ip(wired, "cleo", "address", "add", f"{wired.host_of('cleo')}/16", "dev", INTERFACE)
    wired.wait_for(lambda: warning not in str(cleo.run_json("status")), "and no longer")


def addresses(node: NodeProcess) -> dict[str, str]:
    """Of the members that *node* holds alive."""
    rows = node.run_json("members")
    return {row["name"]: row["address"] for row in rows if row["status"] == "alive"}
