"""docs/how-to/migrate-from-serf.md, followed with real agents: their handlers, the way over, and back."""

import json
import re
from base64 import b64decode

import pytest

from tests.e2e.harness import NO_FRONTENDS, Lab, NodeProcess, loopback_host
from tests.e2e.harness.serf import (
    PUSH_PULL_TIMEOUT,
    SerfAgent,
    random_key,
    wait_until_converged,
)

pytestmark = pytest.mark.processes

HANDLERS = (
    '--event-handler=query:who=read -r it; echo "$it $SERF_SELF_NAME $SERF_TAG_ROLE"',
    '--event-handler=user:deploy=cat >> "$SERF_SELF_NAME.deployed"',
)
ROLES = {"m1": "web", "m2": "web", "m3": "db", "m4": "db", "m5": "cache"}


class Fleet:
    """Machines with one key, each with an agent or a node, or for a moment neither."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.running: dict[str, SerfAgent | NodeProcess] = {}
        self.addresses = {name: f"{loopback_host()}:7946" for name in ROLES}
        self.deployed: list[str] = []
        ring = json.dumps([random_key()])
        for name in ROLES:
            (lab.home / f"{name}.keys").write_text(ring)

    def start_agent(self, name: str) -> None:
        own = f"-keyring-file={name}.keys", f"-tag=role={ROLES[name]}", *HANDLERS
        seeds = [f"-join={one.address}" for one in self.running.values()]
        where = self.addresses[name]
        self.running[name] = SerfAgent(self.lab, name, *own, *seeds, address=where)

    def start_node(self, name: str, *more: str) -> None:
        own = f"--keyring={name}.keys", f"--tag=role={ROLES[name]}", *HANDLERS
        seed = f"--seed={next(iter(self.running.values())).address}"
        self.running[name] = node = NodeProcess(
            self.lab, name, (*NO_FRONTENDS, *more, *own, seed)
        )
        node.listen = self.addresses[name]
        node.start()

    def leave(self, name: str) -> None:
        one = self.running.pop(name)
        one.run_cli("leave")
        assert one.wait_for_exit() == 0 or isinstance(one, SerfAgent)
        self.all_answer()

    def all_answer(self) -> None:
        """Whether an agent asks or a node. Serf promises no answer: some ask again."""
        wait_until_converged(*self.running.values())
        wanted = {name: f"hello {name} {ROLES[name]}" for name in self.running}
        for asker in {type(one): one for one in self.running.values()}.values():
            assert wanted in (answers(asker, seconds) for seconds in (1, 3, 10))

    def all_deploy(self, version: str) -> None:
        """Each handler runs once for it, and for nothing older again."""
        self.all_answer()
        next(iter(self.running.values())).run_cli("event", "deploy", version)
        self.deployed.append(version)
        self.lab.wait_for_each(
            ROLES,
            lambda name: rows(self.lab, f"{name}.deployed") == self.deployed,
            "all have deployed",
            PUSH_PULL_TIMEOUT,
        )


def answers(asker: SerfAgent | NodeProcess, seconds: int) -> dict[str, str]:
    if isinstance(asker, SerfAgent):
        ran = asker.run_cli(
            "query", f"-timeout={seconds}s", "-format=json", "who", "hello"
        )
        told = json.loads(ran.stdout)["Responses"]
    else:
        replies = asker.run_json("query", "who", "hello", f"--timeout={seconds}")
        said = [one for one in replies if not one["ack"]]
        told = {one["from"]: b64decode(one["payload"]).decode() for one in said}
    return {name: text.strip() for name, text in told.items() if name}


def rows(lab: Lab, name: str) -> list[str]:
    path = lab.home / name
    return path.read_text().splitlines() if path.exists() else []


@pytest.mark.minute
def test_five_agents_are_replaced_one_by_one_and_one_goes_back(lab: Lab) -> None:
    fleet = Fleet(lab)
    for name in ROLES:
        fleet.start_agent(name)
    fleet.all_deploy("first")
    for name, role in ROLES.items():
        fleet.leave(name)
        fleet.start_node(name, *["--no-chat"] * (role != "db"))
        fleet.all_deploy(f"after {name}")
    fleet.leave("m3")
    fleet.start_agent("m3")
    fleet.all_deploy("last")


RECORD = """
told=$( (env | grep ^SERF_ | grep -v -e _SELF_NAME -e _TAG_GC | sort; cat -A) )
echo $told >> "$SERF_SELF_NAME.told"
"""


def test_a_handler_is_told_what_an_agent_tells_it(lab: Lab) -> None:
    (lab.home / "record").write_text(RECORD)
    same = ("--tag=role=web", "--tag=a-b.ü=x y", "--event-handler=sh record")
    agent = SerfAgent(lab, "agent", *same)
    node = lab.start("node", *same, seeds=[agent])

    def told(name: str, pattern: str) -> list[str]:
        return [row for row in rows(lab, f"{name}.told") if re.search(pattern, row)]

    def both(pattern: str) -> set[str]:
        names = ("agent", "node")
        lab.wait_for_each(names, lambda name: bool(told(name, pattern)), pattern, 90)
        return {told(name, pattern)[0] for name in names}

    both(r"member-join.* node\^I")
    both(r"member-join.* agent\^I")
    node.run_json("event", "deploy", "two\nlines")
    assert len(both("EVENT=deploy")) == 1
    agent.run_cli("event", "empty")
    assert len(both("EVENT=empty")) == 1
    agent.run_cli("query", "-timeout=1s", "load", "now\n")
    assert len(both("NAME=load")) == 1
    seeds = (f"-join={agent.address}", f"-join={node.address}")
    third = SerfAgent(lab, "third", "-tag=role=a\tb", *seeds)
    assert len(both("member-join.*third")) == 1
    third.run_cli("tags", "-set", "role=db")
    assert len(both("member-update.*third")) == 1
    third.kill()
    assert len(both("member-failed.*third")) == 1
    agent.run_cli("force-leave", "third")
    assert len(both("member-leave.*third")) == 1
    node.run_json("forget", "third")
    assert len(both("member-reap.*third")) == 1
