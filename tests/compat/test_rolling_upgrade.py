"""
Upgrade a team one node at a time, while it is in use.

By default, the team is upgraded from this version to an invented later one. To upgrade
it from a git revision to this version, set ``GOSSIPCHAT_UPGRADE_FROM`` to the revision.
"""

import os
from collections.abc import Sequence
from random import Random

import pytest

from testbed.lab import NodeProcess
from testbed.lab.invites import found_team, invite
from testbed.lab.nat import NatLab
from testbed.lab.teams import key_of, wait_for_common_key
from tests.compat.contents import download, upload
from tests.compat.later_features import POLL_ROOM
from tests.compat.versions import (
    LATER_VERSION,
    PACKAGE,
    build_later_version,
    export_revision,
    use_version,
)

pytestmark = [pytest.mark.processes, pytest.mark.minute]

OLD_REVISION = os.environ.get("GOSSIPCHAT_UPGRADE_FROM")

TIMEOUT = 90.0


class Team:
    """A team with the owner's node (the hub) and two members behind different NATs."""

    def __init__(self, lab: NatLab) -> None:
        self.lab = lab
        self._rng = Random(0)
        self._sent: dict[str, list[str]] = {"#lobby": [], "&plans": []}
        # The hub stores no replicas, so files have to pass through it as a relay.
        no_files = lab.config_option("chat.say_rate = 0\nfiles.max_bytes = 0")
        self.hub = found_team(lab, "hub", "--nick=hub", *no_files)
        options = lab.no_rate_limit()
        lab.place("anna", lab.add_router("annas-home"))
        lab.place("bert", lab.add_router("berts-home"))
        self.anna = invite(self.hub, "anna", "--nick=anna", *options)
        self.bert = invite(self.hub, "bert", "--nick=bert", *options)
        self.nodes = [self.hub, self.anna, self.bert]

        lab.wait_for_each(self.nodes, lambda node: len(nicks(node)) == 3)
        self.hub.request("create_room", room="plans", private=True)
        for node in (self.anna, self.bert):
            self.hub.request("invite_to", room="&plans", user=node.name)
            lab.wait_for_each([node], lambda node: node.stream("private_rooms"))
            node.request("join", room="&plans")

    def restart(self, node: NodeProcess) -> None:
        """Restart a node, and send messages from the others while it is down."""
        assert node.stop() == 0
        self._send_from([other for other in self.nodes if other is not node])
        node.start()
        self.lab.wait_for_each(
            self.nodes,
            lambda node: node.names("alive") >= {"hub", "anna", "bert"},
            timeout=TIMEOUT,
        )

    def check_messages_and_files(self) -> None:
        """Check that every node has all messages, and that new ones get through."""
        self._send_from(self.nodes)
        self.lab.wait_for_each(self.nodes, self._has_every_message, timeout=TIMEOUT)
        for room in self._sent:
            assert len({tuple(node.ids(room)) for node in self.nodes}) == 1
        self.lab.wait_for_each(
            [self.anna, self.bert], lambda node: node.status()["relays"]
        )
        self._send_file(self.anna, self.bert)
        self._send_file(self.bert, self.anna)

    def _send_from(self, senders: Sequence[NodeProcess]) -> None:
        for room, ids in self._sent.items():
            ids.extend(sender.say(f"from {sender.name}", room) for sender in senders)

    def _has_every_message(self, node: NodeProcess) -> bool:
        return all(
            sorted(node.ids(room)) == sorted(ids) for room, ids in self._sent.items()
        )

    def _send_file(self, sender: NodeProcess, recipient: NodeProcess) -> None:
        content = self._rng.randbytes(150_000)
        message_id = upload(sender, f"@{recipient.name}", "notes.bin", content)
        self.lab.wait_for(lambda: message_id in recipient.ids(f"@{sender.name}"))
        assert download(recipient, message_id) == content


def nicks(node: NodeProcess) -> set[str]:
    return {row["nick"] for row in node.stream("people") if not row["is_removed"]}


def test_team_keeps_working_at_every_step_of_a_rolling_upgrade(
    internet: NatLab,
) -> None:
    lab = internet
    if OLD_REVISION:
        old = export_revision(OLD_REVISION, lab.home / "old-version")
        new = PACKAGE.parent
    else:
        old = PACKAGE.parent
        new = build_later_version(lab.home / "new-version")
    for name in ("hub", "anna", "bert", "carl"):
        use_version(lab, name, old)
    team = Team(lab)
    hub, anna, bert = team.nodes

    # An old relay connects a new node to an old one.
    use_version(lab, "anna", new)
    team.restart(anna)
    anna.say("tea or coffee?", POLL_ROOM)
    team.check_messages_and_files()
    assert hub.counter("transfers.forwarded")
    if not OLD_REVISION:
        assert anna.request("version")["gossipchat"] == LATER_VERSION
        assert hub.counter("dropped.transfer_unreadable")
        # Bert has stored the poll, because he shows the messages that came after it.
        assert bert.texts(POLL_ROOM) == []

    # A new relay does the same. As the owner, it also admits and removes an old node.
    use_version(lab, "hub", new)
    team.restart(hub)
    carl = invite(hub, "carl", "--nick=carl")
    lab.wait_for(lambda: "carl" in nicks(bert) and "carl" in nicks(hub))
    old_key = key_of(carl)
    assert hub.request("remove", user="carl")["is_done"]
    wait_for_common_key(team.nodes, other_than=[old_key])
    lab.wait_for(lambda: carl.stream("team")[0]["is_removed"])
    assert "carl" not in nicks(bert)
    team.check_messages_and_files()

    use_version(lab, "bert", new)
    team.restart(bert)
    team.check_messages_and_files()
