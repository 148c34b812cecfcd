"""Random bursts of changes to a private room, and the nodes that make them."""

from collections.abc import Sequence
from random import Random

from gossipchat.chat.model.conversation import LOBBY
from gossipchat.chat.protocol.core import events
from gossipchat.cluster import effects
from tests.multinode.room_nodes import Node, play

NICKS = ("ann", "bob", "cat", "dan", "eve", "fay")

BOTS = ("annbot", "bobbot")

Burst = tuple[str, list[str]]
"""A nick, and the commands that this person gives."""


def requests_for(node: Node, commands: Sequence[str]) -> list[events.WriteRequest]:
    parts = (command.partition(" ") for command in commands)
    return [node.request(action, text) for action, _, text in parts]


def submit(node: Node, commands: Sequence[str], *, at_once: bool = True) -> list[str]:
    """Return why each command was refused, or an empty string if it succeeded."""
    requests = requests_for(node, commands)
    start = len(node.effects)
    if at_once:
        node.feed(*requests)
    else:
        for request in requests:
            node.feed(request)
    reasons = {}
    for effect in node.effects[start:]:
        if isinstance(effect, effects.RequestCompleted):
            reasons[effect.request_id] = ""
        elif isinstance(effect, effects.RequestRejected):
            reasons[effect.request_id] = effect.reason
    return [reasons[request.request_id] for request in requests]


def random_bursts(random: Random) -> list[Burst]:
    bursts = [("ann", ["say first", "invite bob", "promote bob"])]
    for _ in range(8):
        commands: list[str] = []
        for _ in range(2):
            template = random.choice(
                ["invite {}", "invite {}", "invite {} history", "promote {}"] * 2
                + ["kick {}", "kick {} bye", "demote {}"]
            )
            people = random.choices(NICKS + BOTS, k=random.randint(1, 5))
            commands += map(template.format, people)
        text = f"say {len(bursts)}"
        commands.insert(random.randint(0, len(commands)), text)
        nick = random.choice(["ann", "ann", "bob", random.choice(NICKS)])
        bursts.append((nick, commands))
        # An inviter who left at once would not get to send the history.
        if nick != "ann" and random.random() < 0.2:
            bursts.append((nick, ["leave"]))
    return bursts


def new_nodes() -> dict[str, Node]:
    nodes = {nick: Node(nick) for nick in NICKS}
    for handle in BOTS:
        node = nodes[handle.removesuffix("bot")]
        node.perform("say", "hello", room=LOBBY, sender=node.add_bot(handle))
    play("sync; ann found", *nodes.values())
    return nodes
