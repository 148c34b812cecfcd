"""Serf's commands on both sides of one cluster: Debian's agent and our nodes."""

import base64
import json
import re
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.harness import Lab, NodeProcess
from tests.e2e.harness.serf import SerfAgent, random_key, wait_until_converged

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("serf commands")]


Mixed = tuple[Lab, SerfAgent, NodeProcess, NodeProcess]


def start_mixed(lab: Lab, *options: str) -> Mixed:
    """An agent with these *options* and two nodes, each seeing all."""
    anna, ben = lab.cluster("anna", "ben")
    agent = SerfAgent(lab, "serf", f"-join={anna.address}", *options)
    wait_until_converged(anna, ben, agent)
    return lab, agent, anna, ben


@pytest.fixture(scope="module")
def mixed(shared: Lab) -> Mixed:
    """One cluster for all tests that leave it as it is."""
    return start_mixed(shared)


def tags_of(agent: SerfAgent, name: str) -> dict[str, str]:
    """*name*'s tags in ``serf members -detailed``."""
    return dict(agent.member_details()[name]["tags"] or {})


def keys_of(path: Path) -> list[str]:
    """The keys in a key ring file; none while an agent writes it anew."""
    text = path.read_text(encoding="ascii")
    return list(json.loads(text)) if "]" in text else []


def test_user_events_go_both_ways(mixed: Mixed) -> None:
    """What `serf event` sends a node shows; what a node sends `serf monitor` shows."""
    lab, agent, anna, ben = mixed
    monitor = lab.home / "monitor.log"
    with monitor.open("wb") as output:
        rpc = f"-rpc-addr={agent.rpc}"
        lab.spawn("serf", "monitor", "-log-level=debug", rpc, output=output)
    follower = ben.follow("events")
    lab.wait_for(lambda: monitor.stat().st_size > 0, "the monitor watches")

    def both_have_it() -> bool:
        # a follower prints nothing before the first event, so it is sent until seen
        assert agent.run_cli("event", "from-serf", "hello").returncode == 0
        (sent,) = anna.run_json("event", "from-anna", "grüße")
        assert base64.b64decode(sent["payload"]).decode() == "grüße"
        names = {row["name"] for row in follower.rows}
        text = monitor.read_text(encoding="utf-8")
        return names == {"from-serf", "from-anna"} and "from-anna" in text

    lab.wait_for(both_have_it, "events of both sides are seen on both")
    rows = {row["name"]: row for row in follower.rows}
    assert base64.b64decode(rows["from-serf"]["payload"]) == b"hello"
    assert rows["from-anna"]["ltime"] > 0
    lab.wait_for(lambda: {row["name"] for row in anna.run_json("events")} == set(rows))
    assert agent.warnings() == []


def test_what_cannot_be_done_is_refused_with_the_limit_or_the_cure(lab: Lab) -> None:
    anna = lab.start("anna")
    for words, sentence in {
        ("event", "long", "x" * 1500): r"\d{3,4}.*most|most.*\d{3,4}",
        ("tags", "set", f"long={'x' * 600}"): "512",
        ("keys", "list"): "keygen --write",
    }.items():
        ran = anna.run_cli(*words)
        assert (ran.returncode, ran.stdout) == (1, "")
        assert re.search(sentence, ran.last_line), ran


def acked(asker: NodeProcess | SerfAgent, *filters: str) -> set[str]:
    """Who has acked a query of *asker*'s that went to those that *filters* choose."""
    if isinstance(asker, SerfAgent):
        options = ("-timeout=1s", "-format=json", *filters)
        ran = asker.run_cli("query", *options, "uptime", "x")
        assert ran.returncode == 0, ran
        return set(json.loads(ran.stdout)["Acks"] or ())
    rows = asker.run_json("query", "uptime", "x", "--timeout", "1", *filters)
    return {row["from"] for row in rows if row["ack"]}


def test_queries_reach_those_that_are_meant_on_both_sides(mixed: Mixed) -> None:
    """Row b': by name and by tag, from either side, with answers by detours too."""
    lab, agent, anna, ben = mixed
    anna.run_json("tags", "set", "role=web")
    lab.wait_for(lambda: tags_of(agent, "anna").get("role") == "web")

    def meant(asker: NodeProcess | SerfAgent, filters: str, *who: str) -> None:
        lab.wait_for(lambda: acked(asker, *filters.split()) == set(who))

    meant(anna, "", "anna", "ben", "serf")
    meant(agent, "", "anna", "ben", "serf")
    meant(agent, "-relay-factor=2 -node=ben -node=serf", "ben", "serf")
    meant(agent, "-relay-factor=2 -tag=role=^w.b$", "anna")
    meant(agent, "-relay-factor=2 -tag=role=^db$")
    meant(ben, "--node serf --node anna", "serf", "anna")
    meant(ben, r"--tag role=^\pL+$", "anna")
    assert agent.warnings() == []


def test_keys_are_rotated_from_either_side_while_chat_goes_on(lab: Lab) -> None:
    """Install, use, remove: first by a node, then by the agent; nothing is lost."""
    lab.install_key(first := random_key(), "anna", "ben", "serf")
    _, agent, anna, ben = start_mixed(lab, "-keyring-file=serf/keyring.json")
    files = [lab.home / name / "keyring.json" for name in ("anna", "ben", "serf")]
    second, third = (lab.run("gossipchat", "keygen").stdout.strip() for _ in range(2))
    said = [anna.say("before")]

    def by_a_node(step: str, key: str) -> bool:
        rows = anna.run_in_process("keys", step, key, "--json").rows
        return [(row["members"], row["errors"]) for row in rows] == [(3, {})]

    def by_the_agent(step: str, key: str) -> bool:
        return agent.run_cli("keys", f"-{step}", key).returncode == 0

    def is_listed(key: str) -> bool:
        rows = ben.run_in_process("keys", "list", "--json").rows
        return [(row["keys"], row["primary"]) for row in rows] == [({key: 3}, key)]

    # Each may be done again: somebody may have been too busy to answer in time.
    for done, old, new in ((by_a_node, first, second), (by_the_agent, second, third)):
        for step, key in (("install", new), ("use", new), ("remove", old)):
            lab.wait_for(partial(done, step, key), f"{step} {done.__name__}")
            said.append(anna.say(step))
        lab.wait_for(partial(is_listed, new))
    lab.wait_for(lambda: [keys_of(path) for path in files] == [[third]] * 3)
    assert all(path.stat().st_mode & 0o777 == 0o600 for path in files[:2])
    lab.wait_for(lambda: ben.ids() == said, "all that was said has come")
    assert not anna.names("dead")
    assert agent.warnings() == []
    # and the new key is what the next start reads
    assert ben.stop() == 0
    ben.restart()
    agent.wait_for_status("ben", "alive")


def test_tags_are_seen_and_changed_at_run_time(lab: Lab) -> None:
    """In `serf members -detailed`; those of the start come back with a restart."""
    agent = SerfAgent(lab, "serf", "-tag=role=agent", "-tag=zone=ö1")
    anna = lab.start("anna", "--seed", agent.address, "--tag", "role=web")
    wait_until_converged(agent, anna)
    assert tags_of(agent, "anna")["role"] == "web"
    assert anna.member("serf")["tags"] == {"role": "agent", "zone": "ö1"}
    assert agent.member_details()["anna"]["addr"] == anna.address
    for member in agent.member_details().values():
        assert member["protocol"] == {"min": 2, "max": 5, "version": 5}
    (now,) = anna.run_json("tags", "set", "role=db", "rack=b3")
    assert (now["tags"]["role"], now["tags"]["rack"]) == ("db", "b3")
    lab.wait_for(lambda: tags_of(agent, "anna")["role"] == "db", "serf sees the change")
    assert tags_of(agent, "anna")["rack"] == "b3"
    anna.run_json("tags", "remove", "rack")
    lab.wait_for(lambda: "rack" not in tags_of(agent, "anna"), "serf sees it go")
    assert anna.stop() == 0
    anna.restart()
    lab.wait_for(lambda: tags_of(agent, "anna")["role"] == "web", "as it was started")
    assert agent.warnings() == []


def test_reachability_and_round_trips_are_answered_on_both_sides(mixed: Mixed) -> None:
    """Coordinates are learnt from probes, so they take a moment."""
    lab, agent, anna, ben = mixed
    all_three = {"acked": ["anna", "ben", "serf"], "unresponsive": []}
    lab.wait_for(
        lambda: anna.run_in_process("reachability", "--json").rows == [all_three]
    )
    good = "Successfully contacted all live nodes"
    lab.wait_for(
        lambda: good in agent.run_cli("reachability").stdout, "serf reaches all"
    )

    def near(node: NodeProcess) -> bool:
        ran = node.run_in_process("rtt", "serf", "--json")
        return ran.returncode == 0 and 0 < ran.rows[0]["ms"] < 1000

    lab.wait_for_each([anna, ben], near, "rtt to the agent is known")
    lab.wait_for(
        lambda: agent.run_cli("rtt", "anna").returncode == 0, "serf knows rtt to anna"
    )
    (row,) = lab.wait_for(
        lambda: anna.run_in_process("rtt", "ben", "serf", "--json").rows
    )
    assert (row["from"], row["to"]) == ("ben", "serf")
    assert agent.warnings() == []
