"""
Tests for members behind masquerading routers. ``bench/nat.py`` times these scenarios.

A busy host can cause suspicions, so only the soak tests rule those out.
"""

from operator import methodcaller

import pytest

from testbed.lab import NodeProcess
from testbed.lab.nat import PROXY_PASSWORD, NatLab
from testbed.lab.remote_team import (
    TIMEOUT,
    RemoteTeam,
    Uplink,
    confirmed_by,
    count_reports,
    deliver,
    respondents,
    wait_for_message,
)

pytestmark = pytest.mark.processes

EVERYONE = {"hub", "anna", "ben", "cleo"}


@pytest.mark.promise("nat")
@pytest.mark.parametrize(
    "uplink",
    [
        pytest.param(Uplink.OPEN, marks=pytest.mark.daily),
        Uplink.HTTPS_ONLY,
        Uplink.PROXY_ONLY,
    ],
)
def test_messages_events_and_queries_work_between_members_behind_different_nats(
    internet: NatLab, uplink: Uplink
) -> None:
    team = RemoteTeam.start(internet, uplink)

    routes = {"hub": "link", "ben": "lan", "cleo": "relay"}
    internet.wait_for_each(
        routes, lambda name: team.anna.member(name)["route"] == routes[name]
    )
    assert "relayed via hub" in team.cleo.run_in_process("status").stdout
    assert not team.hub.status()["relayed"]
    assert bool(team.cleo.status()["proxy"]) == (uplink is Uplink.PROXY_ONLY)

    use_every_feature(team, sender=team.anna, recipient=team.cleo)
    assert count_reports(team.nodes, "dead") == 0
    assert PROXY_PASSWORD not in f"{team.cleo.status()} {team.cleo.output()}"


@pytest.mark.soak
@pytest.mark.parametrize("uplink", list(Uplink))
def test_members_behind_nat_have_no_suspicions_and_log_little_for_two_minutes(
    internet: NatLab, uplink: Uplink
) -> None:
    team = RemoteTeam.start(internet, uplink)
    use_every_feature(team, sender=team.cleo, recipient=team.ben)

    internet.assert_holds(
        lambda: count_reports(team.nodes, "suspect") == 0, "no suspicions", seconds=120
    )
    assert all(len(node.log_lines()) < 15 for node in team.nodes)


@pytest.mark.promise("nat")
def test_members_behind_nat_survive_the_loss_of_either_relay(internet: NatLab) -> None:
    team = RemoteTeam.start(internet)
    relay = team.add_second_relay()
    homes = [team.anna, team.ben, team.cleo]

    team.hub.kill()
    deliver(team.anna, homes)
    team.wait_for_relays("relay")
    team.hub.start()
    team.wait_for_relays("hub", "relay")

    internet.silence("relay")
    relay.kill()
    deliver(team.cleo, homes)
    team.wait_for_relays("hub")

    for node in (*team.nodes, relay):
        assert not node.log_lines(r"'(anna|ben|cleo)' .* is dead")


@pytest.mark.promise("nat")
def test_lan_without_internet_keeps_chatting_across_a_restart(internet: NatLab) -> None:
    team = RemoteTeam.start(internet)
    home = [team.anna, team.ben]

    team.shared_home.go_offline()
    internet.wait_for_each(home, lambda node: node.names("dead") == {"hub", "cleo"})
    internet.wait_for(lambda: team.hub.names("dead") == {"anna", "ben"})
    missed = [deliver(team.cleo, [team.hub]), deliver(team.anna, home)]
    team.ben.kill()
    team.ben.start()
    missed += [deliver(team.ben, home), deliver(team.anna, home)]
    internet.wait_for(
        lambda: "no relay is connected" in team.ben.run_in_process("status").stdout
    )

    team.shared_home.go_online()
    internet.wait_for_all_alive(team.nodes)
    for message_id in missed:
        wait_for_message(team.nodes, message_id)


@pytest.mark.promise("nat")
def test_laptop_recovers_from_lost_nat_mappings_sleep_and_network_changes(
    internet: NatLab,
) -> None:
    """
    The laptop starts with a public address, and must start using a relay when it moves
    behind a router. Both hosts have ``HTTPS_PROXY`` set to a proxy that is never
    reachable.
    """
    for name in ("hub", "laptop"):
        internet.set_https_proxy(name, "http://10.9.9.9:3128")
    hub = internet.start("hub")
    laptop = internet.start("laptop", seeds=[hub])
    home = internet.add_router("home")
    nodes = [hub, laptop]
    internet.wait_for_all_alive(nodes)
    assert not laptop.status()["relayed"]

    def assert_messages_flow() -> None:
        deliver(laptop, [hub])
        deliver(hub, [laptop])
        internet.wait_for_all_alive(nodes)

    internet.place("laptop", home)
    assert_messages_flow()
    internet.wait_for(lambda: hub.member("laptop")["relayed"])

    home.forget_mappings()
    assert_messages_flow()

    internet.silence("laptop")
    laptop.freeze()
    hub.wait_for_status("laptop", "dead")
    home.forget_mappings()
    internet.unsilence("laptop")
    laptop.thaw()
    assert_messages_flow()

    internet.place("laptop", internet.add_router("office", network="10.1.0"))
    assert_messages_flow()
    assert all(len(node.log_lines()) < 40 for node in nodes)


@pytest.mark.promise("nat")
def test_relayed_member_is_declared_dead_if_it_fails_but_not_if_it_pauses(
    internet: NatLab,
) -> None:
    """
    The cluster also has two Serf agents, which must never see the relayed members.
    """
    # The limit is raised so that a busy host cannot make the pause outlast it.
    patient = internet.config_option("membership.pause_limit = 60")
    hub = internet.start("hub", *patient)
    agents = [internet.start_agent(name, hub) for name in ("agent1", "agent2")]
    anna = internet.start_behind(
        internet.add_router("flat"), "anna", *patient, seed=hub
    )
    cleo = internet.start_behind(
        internet.add_router("farm"), "cleo", *patient, seed=hub
    )
    nodes = [hub, anna, cleo]
    internet.wait_for_all_alive(nodes)

    # An agent logs this line only if the event arrives in a packet, not if a push/pull
    # brings it later.
    for number in range(20):
        anna.run_json("event", f"deploy-{number}")
    for number in range(20):
        line = f"messageUserEventType: deploy-{number}$"
        internet.wait_for_each(agents, methodcaller("log_lines", line), line)

    cleo.freeze()
    internet.assert_holds(
        lambda: count_reports([hub, anna], "dead") == 0, "nobody is dead", seconds=8
    )
    cleo.thaw()
    internet.wait_for_all_alive(nodes)

    cleo.kill()
    internet.wait_for_each([hub, anna], lambda node: node.names("dead") == {"cleo"})
    cleo.start()
    internet.wait_for_all_alive(nodes)

    internet.silence("anna")
    anna.kill()
    internet.wait_for_each([hub, cleo], lambda node: node.names("dead") == {"anna"})

    for agent in agents:
        assert agent.members().keys() == {"hub", "agent1", "agent2"}
        assert not agent.warnings()
        assert not agent.log_lines("(EventMember|[Ss]uspect).*(anna|cleo)")


def use_every_feature(
    team: RemoteTeam, sender: NodeProcess, recipient: NodeProcess
) -> None:
    """Send a room message, a direct message, an event and a query, and check each."""
    lab = team.lab
    message_id = deliver(sender, team.nodes)
    lab.wait_for(lambda: confirmed_by(sender, message_id) == EVERYONE, "receipts")

    lab.wait_for(
        lambda: recipient.name in [row["nick"] for row in sender.stream("people")],
        "the sender knows the recipient",
    )
    sender.say("only for you", f"@{recipient.name}")
    lab.wait_for(
        lambda: recipient.texts(f"@{sender.name}") == ["only for you"],
        "the direct message arrives",
    )

    sender.run_json("event", "deploy")
    lab.wait_for_each(
        team.nodes,
        lambda node: [row["name"] for row in node.run_json("events")] == ["deploy"],
        "the event arrives",
    )
    lab.wait_for_each(
        [sender, team.hub],
        lambda asker: respondents(asker) == EVERYONE,
        "every member responds to a query",
        TIMEOUT,
    )
