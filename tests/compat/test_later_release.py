"""
Check what people see while a team runs this release alongside an invented later one.

The later release uses every extension that the pages on formats allow (see
``testbed.lab.versions``). Every client in this module is this release's.
"""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import partial
from urllib.parse import urlsplit

import pytest

from testbed.lab import Lab, NodeProcess
from testbed.lab.invites import found_team, invite
from testbed.lab.irc import connect_as_owner
from testbed.lab.later_features import ADVICE, NEW_FILE, SKETCH_ROOM, VOTE
from testbed.lab.output import Follower
from testbed.lab.push import Phone, PushService
from testbed.lab.servers import add_server, start_server, wait_for_server
from testbed.lab.terminal import PtyProcess
from testbed.lab.versions import (
    LATER_VERSION,
    PACKAGE,
    build_later_version,
    use_version,
)
from testbed.lab.webhooks import add_webhook, post
from tests.compat.scenario import SERVER_OPTIONS

pytestmark = [pytest.mark.processes, pytest.mark.minute]

CONVERSATIONS = {"#lobby": "#lobby", "&plans": "&plans", "@bert": "@anna"}
"""Anna's name for each conversation, and Bert's."""


class MixedTeam:
    """
    Anna's laptop runs the later release. Her desktop, Bert and the hub run this one.

    The hub is the team's server, and hosts Bert's phone.
    """

    def __init__(self, lab: Lab, push: PushService) -> None:
        self.lab = lab
        self.later = build_later_version(lab.home / "later")
        use_version(lab, "anna", self.later)
        self.anna = found_team(lab, "anna", "--nick=anna", *lab.no_rate_limit())
        self.bert = invite(self.anna, "bert", "--nick=bert", "--irc", "tcp:0")
        self.desktop = invite(self.anna, "desktop", device=True)
        self.hub = start_server(lab, "hub", *SERVER_OPTIONS, *push.trust("hub"))
        add_server(self.anna, self.hub)
        wait_for_server(self.bert, self.hub)
        link = self.bert.run_in_process("phone", "--yes").stdout.splitlines()[-1]
        self.phone = Phone(push, self.hub, link)
        assert "ok" in self.phone.subscribe(private_text=True)

        self.anna.request("create_room", room="plans", private=True)
        self.anna.request("invite_to", room="&plans", user="bert")
        lab.wait_for(lambda: self.bert.stream("private_rooms"))
        self.bert.request("join", room="&plans")
        lab.wait_for(lambda: self.desktop.stream("private_rooms"))

    def poll(self, text: str, room: str = "#lobby") -> str:
        """Send a new kind of message from Anna's laptop, and return its ID."""
        id = str(self.anna.request("me", room=room, text=text)["id"])
        assert self.anna.request("message", target=id)["kind"] == "poll"
        return id

    def phone_texts(self, room: str) -> list[str]:
        items = self.phone.request("history", room=room).get("items", [])
        return [each["text"] for each in items]

    def phone_shows(self, text: str, room: str) -> bool:
        return text in self.phone_texts(room)

    def switch(self, node: NodeProcess, *, to_later: bool) -> None:
        """Upgrade a node, or roll it back."""
        assert node.stop() == 0
        use_version(self.lab, node.name, self.later if to_later else PACKAGE.parent)
        node.restart()
        assert (node.request("version")["gossipchat"] == LATER_VERSION) == to_later

    def wait_for_text(self, node: NodeProcess, text: str, room: str = "#lobby") -> None:
        self.lab.wait_for(lambda: text in _texts(node, room), f"{node.name}: {text}")


@pytest.fixture
def team(lab: Lab) -> Iterator[MixedTeam]:
    with PushService(lab) as push:
        yield MixedTeam(lab, push)


def test_people_see_everything_through_upgrades_and_rollbacks(team: MixedTeam) -> None:
    """This is one test, because building the team takes most of the time."""
    check_old_nodes_show_polls(team)
    check_old_nodes_act_on_polls(team)
    check_old_clients_of_a_later_node(team)
    check_server_upgrade_and_rollback(team)
    check_rollback_of_the_owners_laptop(team)


def check_old_nodes_show_polls(team: MixedTeam) -> None:
    lab, anna, bert = team.lab, team.anna, team.bert
    with ExitStack() as stack:
        irc = stack.enter_context(closing(connect_as_owner(bert)))
        irc.wait_for(" 001 ")
        irc.send("JOIN #lobby", "JOIN &plans")
        tail = bert.follow("tail", "--since=0")
        anna.request("typing", room="@bert")
        anna.say("a circle", SKETCH_ROOM)

        for index, (room, berts_name) in enumerate(CONVERSATIONS.items()):
            text = f"@bert failover{index} now?"
            id = team.poll(text, room)
            team.wait_for_text(bert, text, berts_name)
            team.wait_for_text(team.desktop, text, room)
            irc.wait_for(f"failover{index} now?")
            lab.wait_for(partial(_has_text, tail, text))
            assert bert.request("message", target=id)["is_mention"]
            assert "now?" in bert.run_in_process("search", f"failover{index}").stdout
            assert f"failover{index}" in _export(bert, berts_name)
            lab.wait_for(partial(team.phone_shows, text, berts_name))

    unread = {each["name"]: each.get("unread") for each in bert.stream("conversations")}
    assert [unread[name] for name in CONVERSATIONS.values()] == [1, 1, 1]
    assert SKETCH_ROOM not in unread
    lab.wait_for(lambda: "failover" in str(team.phone.notifications), "a notification")
    assert "roster_unreadable" not in bert.warning_codes()
    lab.wait_for(lambda: bert.counter("dropped.datagram_unknown_type"))


def check_old_nodes_act_on_polls(team: MixedTeam) -> None:
    lab, anna, bert, desktop = team.lab, team.anna, team.bert, team.desktop
    for room, berts_name in CONVERSATIONS.items():
        id = team.poll("pizza?", room)
        anna.request("react", target=id, text=VOTE)
        anna.request("edit", target=id, text="pasta?")
        team.wait_for_text(bert, "pasta?", berts_name)
        bert.request("react", target=id, text="👍")
        bert.request("reply", target=id, text="yes please")
        team.wait_for_text(anna, "yes please", room)
        assert "pasta?" in anna.history(room)[-1]["quote"]["text"]
        assert _reactions(bert, id) == ["👍"]
        assert _reactions(anna, id) == ["👍"]

        # Anna deletes the first poll on her old device, and the others on the new one.
        deleter = desktop if room == "#lobby" else anna
        team.wait_for_text(deleter, "pasta?", room)
        lab.wait_for(partial(_try_to_delete, deleter, id), "the key has arrived")
        for node in (anna, bert, desktop):
            lab.wait_for(partial(_is_deleted, node, id), f"{node.name} deletes {id}")
        assert _texts(bert, berts_name)[-2:] == ["", "yes please"]

    # Preferences still travel beside a new kind of item.
    anna.request("set_notifications", room="#lobby", level="none")
    lab.wait_for(lambda: "'notify': 'none'" in str(desktop.stream("conversations")))


def check_old_clients_of_a_later_node(team: MixedTeam) -> None:
    anna = team.anna
    team.poll("the ~~butler~~ did it?")
    tail = anna.follow("tail", "--since=0")
    team.lab.wait_for(partial(_has_text, tail, "the ~~butler~~ did it?"))

    for command in (("history", "lobby"), ("tail",), ("search", "butler")):
        assert "<anna> the " in anna.run_in_process(*command).stdout, command
    assert ADVICE in anna.run_in_process("status").stdout
    for options in ((), ("--plain",)):
        command = ("gossipchat", "chat", *options, f"--data={anna.data_dir}")
        with closing(PtyProcess(team.lab, *command)) as terminal:
            terminal.wait_for("butler")
            text = f"live{len(options)}?"
            team.poll(text)
            terminal.wait_for(text)
            terminal.type("/pins")
            terminal.wait_for("needs a newer release")
            terminal.type("/quit")
            assert terminal.wait_for_exit() == 0


def check_server_upgrade_and_rollback(team: MixedTeam) -> None:
    hub = team.hub
    before = team.phone_texts("&plans")
    team.switch(hub, to_later=True)
    assert team.phone_texts("&plans") == before
    wait_for_server(team.desktop, hub)
    path = urlsplit(add_webhook(team.desktop, "#lobby", "--on=hub")).path
    _post_alert(team, path, "disk")
    team.poll("stored by the later hub?", "&plans")
    team.lab.wait_for(lambda: "stored by the later hub?" in team.phone_texts("&plans"))
    assert "ok" in team.phone.subscribe(private_text=True)

    team.switch(hub, to_later=False)

    assert team.phone_texts("&plans") == [*before, "stored by the later hub?"]
    assert team.phone.request("push")["ok"]["endpoint"] == team.phone.endpoint
    _post_alert(team, path, "memory")
    assert "ok" in team.phone.request("say", room="&plans", text="from the phone")
    team.wait_for_text(team.anna, "from the phone", "&plans")


def check_rollback_of_the_owners_laptop(team: MixedTeam) -> None:
    lab, anna = team.lab, team.anna
    id = team.poll("one more?", "&plans")
    anna.request("react", target=id, text=VOTE)
    team.wait_for_text(anna, "memory is full")
    before = {room: _texts(anna, room) for room in CONVERSATIONS}
    archive = str(lab.home / "backup.zip")
    backup = ("gossipchat", "backup", archive, f"--data={anna.data_dir}")
    assert lab.run("env", f"PYTHONPATH={team.later}", *backup).returncode == 0

    team.switch(anna, to_later=False)

    assert {room: _texts(anna, room) for room in CONVERSATIONS} == before
    assert anna.stream("team")[0]["role"] == "owner"
    assert "butler" in anna.run_in_process("search", "butler").stdout
    assert "butler" in _export(anna, "#lobby")
    assert _reactions(anna, id) == []
    assert not {"storage_failing", "state_lost"} & set(anna.warning_codes())
    assert not list(anna.data_dir.glob("*.damaged-*"))
    anna.request("redact", target=id)
    lab.wait_for_each([anna, team.bert], lambda node: _is_deleted(node, id))

    restored = lab.home / "restored"
    result = lab.run_client("restore", archive, f"--data={restored}")
    assert result.returncode == 0, result.stderr
    assert (restored / NEW_FILE).exists()


def _post_alert(team: MixedTeam, path: str, subject: str) -> None:
    port = urlsplit(team.hub.status()["frontends"]["web"]).port
    alert = {"text": f"*{subject}* is full"}
    assert post(team.hub, f"http://127.0.0.1:{port}{path}", alert) == (200, "ok")
    team.wait_for_text(team.bert, f"{subject} is full")


def _texts(node: NodeProcess, room: str) -> list[str]:
    is_listed = any(each["name"] == room for each in node.stream("conversations"))
    return node.texts(room) if is_listed else []


def _has_text(tail: Follower, text: str) -> bool:
    return text in tail.texts


def _export(node: NodeProcess, room: str) -> str:
    return "".join(each["text"] for each in node.stream("export", rooms=[room]))


def _reactions(node: NodeProcess, id: str) -> list[str]:
    reactions = node.request("message", target=id).get("reactions", [])
    return [each["emoji"] for each in reactions]


def _try_to_delete(node: NodeProcess, id: str) -> bool:
    return node.run_in_process("redact", id).returncode == 0


def _is_deleted(node: NodeProcess, id: str) -> bool:
    return bool(node.request("message", target=id).get("redacted"))
