"""Tests for joining a team on networks where one guessed IPv4 address is not enough."""

import pytest

from testbed.lab import NodeProcess
from testbed.lab.invites import found_team, invite, start_alone
from testbed.lab.lab import CONNECT_TIMEOUT
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.servers import add_server, start_server
from testbed.network.interfaces import HOST_INTERFACE, ip
from testbed.network.namespaces import connect_in
from testbed.network.packet_filter import nft

pytestmark = pytest.mark.processes


def set_address(lab: NamespaceLab, name: str, *address: str) -> None:
    """Replace a host's IPv4 address with the given one."""
    command = ("-n", lab.namespace_of(name))
    ip(*command, "-4", "address", "flush", "dev", HOST_INTERFACE)
    ip(*command, "address", "add", *address, "dev", HOST_INTERFACE)


def assert_can_chat(first: NodeProcess, second: NodeProcess) -> None:
    lab = first.lab
    lab.wait_for_all_alive([first, second])
    first.say("ping")
    second.say("pong")
    lab.wait_for_texts([first, second], "ping", "pong")
    # This holds only if each node receives packets at the address that it advertises.
    lab.wait_for_each([first, second], lambda node: node.status()["healthy"])


def first_problem(node: NodeProcess, code: str) -> str:
    """Try to join, and return the first explanation of why that does not work."""
    with node.connect() as client:
        progress = client.stream("accept", code=code)
        return str(next(row["text"] for row in progress if row["stage"] == "waiting"))


def test_hosts_with_only_ipv6_form_a_team_and_an_ipv4_host_is_told_why_it_cannot_join(
    wired: NamespaceLab,
) -> None:
    set_address(wired, "anna", "2001:db8:5::1/64", "nodad")
    set_address(wired, "bert", "2001:db8:5::2/64", "nodad")
    set_address(wired, "hub", "2001:db8:5::3/64", "nodad")

    anna = found_team(wired, "anna")
    bert = invite(anna, "bert")

    assert_can_chat(anna, bert)
    add_server(anna, start_server(wired, "hub"))
    problem = first_problem(start_alone(wired, "cleo"), anna.request("invite")["code"])
    assert problem.startswith("The code has only IPv6 addresses")


def test_server_with_both_ip_versions_serves_hosts_that_have_only_one(
    wired: NamespaceLab,
) -> None:
    on_hub = ("-n", wired.namespace_of("hub"))
    ip(*on_hub, "address", "add", "2001:db8:5::3/64", "nodad", "dev", HOST_INTERFACE)
    ip(*on_hub, "-6", "route", "add", "default", "dev", HOST_INTERFACE)
    set_address(wired, "bert", "2001:db8:5::2/64", "nodad")
    anna = found_team(wired, "anna")
    hub = start_server(wired, "hub", "--no-certificate")
    add_server(anna, hub)

    assert hub.address == f"{wired.host_of('hub')}:7946"
    for name, host in (("anna", wired.host_of("hub")), ("bert", "2001:db8:5::3")):
        connect_in(wired.namespace_of(name), 443, CONNECT_TIMEOUT, host).close()
    wired.wait_for(lambda: "gc-ipv6" in str(anna.member("hub")))
    assert_can_chat(anna, invite(anna, "bert"))


def test_colleague_on_the_lan_joins_while_a_vpn_has_the_default_route_of_the_inviter(
    wired: NamespaceLab,
) -> None:
    """Discovery is off, so the code itself must have the address on the LAN."""
    on_anna = ("-n", wired.namespace_of("anna"))
    provider = wired.network.add_namespace()
    ip(*on_anna, "link", "add", "tun0", "up", "type", "veth", "peer", "netns", provider)
    ip("-n", provider, "link", "set", "veth0", "up")
    ip(*on_anna, "address", "add", "10.64.3.9/32", "dev", "tun0")
    ip(*on_anna, "route", "add", "default", "dev", "tun0")

    anna = found_team(wired, "anna", "--discover=no")
    assert anna.address == "10.64.3.9:7946"
    bert = invite(anna, "bert", "--discover=no")

    assert_can_chat(anna, bert)


def test_joiner_explains_an_unreachable_inviter_and_finds_it_at_its_new_address(
    wired: NamespaceLab,
) -> None:
    anna = found_team(wired, "anna")
    bert = start_alone(wired, "bert")
    code = anna.request("invite")["code"]
    old_address = anna.address
    reject = "tcp dport 7946 reject with icmp type net-unreachable"
    chain = f"chain input {{ type filter hook input priority 0; {reject}; }}"
    nft(wired.namespace_of("anna"), f"table ip firewall {{\n{chain}\n}}")

    problem, next_step = first_problem(bert, code).split(". ")
    assert problem.startswith(f"Cannot reach the inviter at {old_address}")
    assert "add a server" in next_step
    assert "twisted" not in "".join(bert.log_lines("cannot reach the inviter"))

    set_address(wired, "anna", "10.77.0.200/16")
    nft(wired.namespace_of("anna"), "delete table ip firewall")
    bert.accept(code)

    assert_can_chat(anna, bert)
    wired.wait_for_member([bert], "anna", address="10.77.0.200:7946")


def test_node_that_listens_on_both_ip_versions_invites_a_host_with_only_ipv6(
    wired: NamespaceLab,
) -> None:
    on_anna = ("-n", wired.namespace_of("anna"))
    ip(*on_anna, "address", "add", "2001:db8:5::1/64", "nodad", "dev", HOST_INTERFACE)
    set_address(wired, "bert", "2001:db8:5::2/64", "nodad")
    anna = found_team(wired, "anna")
    anna.stop()
    anna.options += ("--listen", "[::]:7946")
    anna.start()

    bert = invite(anna, "bert")

    assert_can_chat(anna, bert)
