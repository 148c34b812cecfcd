"""docs/serf.md, followed with real agents: their handlers, the way over, and back."""

import json
import re
from base64 import b64decode

import pytest

from tests.processes.lab import Lab, Node
from tests.processes.lab.lab import NO_FACES
from tests.processes.lab.serf import (
    EXCHANGES_S,
    Agent,
    Agents,
    fresh_key,
    wait_until_whole,
)

pytestmark = pytest.mark.processes

HANDLERS = (
    'query:who=read -r word; echo "$word $SERF_SELF_NAME $SERF_TAG_ROLE"',
    'user:deploy=cat >> "$SERF_SELF_NAME.deployed"',
)
ROLES = {"m1": "web", "m2": "web", "m3": "db", "m4": "db", "m5": "cache"}


class Fleet:
    """Machines with one key, each with an agent or a node, or for a moment neither."""

    def __init__(self, lab: Lab, agents: Agents) -> None:
        self.lab = lab
        self.agents = agents
        self.running: dict[str, Agent | Node] = {}
        self.addresses: dict[str, str] = {}
        self.deployed: list[str] = []
        ring = json.dumps([fresh_key()])
        for name in ROLES:
            (lab.home / f"{name}.keys").write_text(ring)

    def start_agent(self, name: str) -> None:
        self.running[name] = agent = self.agents.start(
            *(name, f"-keyring-file={name}.keys", f"-tag=role={ROLES[name]}"),
            *(f"-event-handler={one}" for one in HANDLERS),
            *(f"-join={one.address}" for one in self.running.values()),
            address=self.addresses.get(name),
        )
        self.addresses[name] = agent.address

    def start_node(self, name: str, *more: str) -> None:
        options = (
            *(*NO_FACES, *more, f"--keyring={name}.keys", f"--tag=role={ROLES[name]}"),
            *(f"--event-handler={one}" for one in HANDLERS),
            f"--seed={next(iter(self.running.values())).address}",
        )
        self.running[name] = node = Node(self.lab, name, options)
        node.listen = self.addresses[name]
        node.begin()
        node.wait_until_up()

    def leave(self, name: str) -> None:
        one = self.running.pop(name)
        one.ask("leave")
        if isinstance(one, Agent):
            self.lab.wait_for(lambda: not one.running, "the agent has ended")
        else:
            assert one.ended() == 0

    def all_answer(self) -> None:
        """Whether an agent asks or a node. Serf promises no answer: some ask again."""
        wait_until_whole(*self.running.values())
        wanted = {name: f"hello {name} {ROLES[name]}" for name in self.running}
        for asker in {type(one): one for one in self.running.values()}.values():
            assert wanted in (answers(asker, seconds) for seconds in (1, 3, 10))

    def all_deploy(self, version: str) -> None:
        """Each handler runs once for it, and for nothing older again."""
        sender = next(iter(self.running.values()))
        sender.ask("event", "deploy", version)
        self.deployed.append(version)
        self.lab.wait_for_each(
            ROLES,
            lambda name: rows(self.lab, f"{name}.deployed") == self.deployed,
            "all have deployed",
            EXCHANGES_S,
        )


def answers(asker: Agent | Node, seconds: int) -> dict[str, str]:
    if isinstance(asker, Agent):
        ran = asker.ask("query", f"-timeout={seconds}s", "-format=json", "who", "hello")
        told = json.loads(ran.output)["Responses"]
    else:
        replies = asker.ask("query", "who", "hello", f"--timeout={seconds}")
        told = {
            one["from"]: b64decode(one["payload"]).decode()
            for one in replies
            if not one["ack"]
        }
    return {name: text.strip() for name, text in told.items() if name}


def rows(lab: Lab, name: str) -> list[str]:
    path = lab.home / name
    return path.read_text().splitlines() if path.exists() else []


@pytest.mark.minute
def test_five_agents_are_replaced_one_by_one_and_one_goes_back(
    lab: Lab, agents: Agents
) -> None:
    fleet = Fleet(lab, agents)
    for name in ROLES:
        fleet.start_agent(name)
    fleet.all_answer()
    fleet.all_deploy("first")
    for name, role in ROLES.items():
        fleet.leave(name)
        fleet.all_answer()
        fleet.start_node(name, *["--no-chat"] * (role != "db"))
        fleet.all_answer()
        fleet.all_deploy(f"after {name}")
    fleet.leave("m3")
    fleet.all_answer()
    fleet.start_agent("m3")
    fleet.all_answer()
    fleet.all_deploy("last")


RECORD = """
told=$( (env | grep ^SERF_ | grep -v -e _SELF_NAME -e _TAG_GC | sort; cat -A) )
echo $told >> "$SERF_SELF_NAME.told"
"""


def test_a_handler_is_told_what_an_agent_tells_it(lab: Lab, agents: Agents) -> None:
    (lab.home / "record").write_text(RECORD)
    same = ("--tag=role=web", "--tag=a-b.ü=x y", "--event-handler=sh record")
    agent = agents.start("agent", *same)
    node = lab.start("node", *same, "--seed", agent.address)

    def told(name: str, pattern: str) -> list[str]:
        return [row for row in rows(lab, f"{name}.told") if re.search(pattern, row)]

    def both(pattern: str) -> set[str]:
        names = ("agent", "node")
        lab.wait_for_each(names, lambda name: bool(told(name, pattern)), pattern, 90)
        return {told(name, pattern)[0] for name in names}

    both(r"member-join.* node\^I")
    both(r"member-join.* agent\^I")
    node.ask("event", "deploy", "two\nlines")
    assert len(both("EVENT=deploy")) == 1
    agent.ask("event", "empty")
    assert len(both("EVENT=empty")) == 1
    agent.ask("query", "-timeout=1s", "load", "now\n")
    assert len(both("NAME=load")) == 1
    seeds = (f"-join={agent.address}", f"-join={node.address}")
    third = agents.start("third", "-tag=role=a\tb", *seeds)
    assert len(both("member-join.*third")) == 1
    third.ask("tags", "-set", "role=db")
    assert len(both("member-update.*third")) == 1
    third.kill()
    assert len(both("member-failed.*third")) == 1
    agent.ask("force-leave", "third")
    assert len(both("member-leave.*third")) == 1
    node.ask("forget", "third")
    assert len(both("member-reap.*third")) == 1
