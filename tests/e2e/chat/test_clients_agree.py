"""Check that one person's clients show the same state after renames and faults."""

import shutil
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from testbed.lab import Lab, NodeProcess
from testbed.lab.browser import WEB_UI_OPTIONS, Browser, open_browsers
from testbed.lab.irc import Irc, connect_as_owner
from testbed.lab.namespaces import OPEN, NamespaceLab
from testbed.lab.terminal import Tmux
from testbed.team_builder import TeamBuilder
from tests.e2e.web.chat_page import badges

pytestmark = [
    pytest.mark.processes,
    pytest.mark.minute,
    pytest.mark.xdist_group("second browser"),
    pytest.mark.skipif(shutil.which("tmux") is None, reason="tmux is not installed"),
]

FRONTENDS = ("--web", "tcp:8080", "--irc", "tcp:6667")
"""Fixed ports, so that clients can reconnect. Each node has its own namespace."""


class Clients:
    """Two browser tabs, a terminal and an IRC client, all showing #lobby."""

    def __init__(self, node: NodeProcess, stack: ExitStack) -> None:
        self._node = node
        self._stack = stack
        (self._browser,) = stack.enter_context(open_browsers(node))
        self._browser.driver.switch_to.new_window("tab")
        self._browser.open()
        self.terminal = stack.enter_context(closing(Tmux(node.lab, node, (120, 30))))
        self.irc = self.connect_irc()

    def connect_irc(self) -> Irc:
        irc = connect_as_owner(self._node, "draft/chathistory", "batch")
        return self._stack.enter_context(closing(irc))

    def tabs(self) -> Iterator[Browser]:
        """Bring each tab to the front in turn."""
        for handle in self._browser.driver.window_handles:
            self._browser.driver.switch_to.window(handle)
            yield self._browser

    def expect_unread(self, name: str, count: int, *, mentions: int) -> None:
        """Wait until the tabs and the terminal show this count for a conversation."""
        # A room's badge counts its mentions, if there are any.
        badge = f"@ {mentions}" if name.startswith("#") else str(count)
        for tab in self.tabs():
            tab.wait_for(
                lambda: badges(self._browser).get(name[1:]) == badge,
                f"{name} has the badge {badge}",
            )
        self.terminal.wait_for(f"{name} {count}!")

    def expect_nothing_unread(self) -> None:
        for tab in self.tabs():
            tab.wait_for(lambda: not badges(self._browser), "no badges")
        self._node.lab.wait_for(
            lambda: not any("#ops 3" in row for row in self.terminal.rows),
            "the terminal has no count",
        )

    def expect_in_lobby(self, nick: str, text: str) -> None:
        """Wait until every client attributes a message to this nick."""
        for tab in self.tabs():
            tab.wait_for(
                lambda: any(
                    nick in line and text in line
                    for line in self._browser.texts(".message")
                ),
                f"{nick} said {text!r}",
            )
        self._node.lab.wait_for(
            lambda: any(nick in row and text in row for row in self.terminal.rows),
            f"the terminal shows that {nick} said {text!r}",
        )
        history = self.irc.send("CHATHISTORY LATEST #lobby * 50")
        assert any(f":{nick}!" in line and text in line for line in history)

    def expect_hidden(self, text: str) -> None:
        for tab in self.tabs():
            assert text not in tab.messages
        assert not any(text in row for row in self.terminal.rows)
        assert not any(text in line for line in self.irc.received)


def test_membership_and_mute_list_and_unread_counts_survive_renames_and_faults(
    wired: NamespaceLab,
) -> None:
    """
    Anna is in #ops, has muted Carl, and has unread messages from Bert.

    All three change their nicks while Anna's node is partitioned from the others.
    """
    anna = wired.start("laptop", *OPEN, *FRONTENDS, "--nick", "anna")
    bert = wired.start("desk", *OPEN, "--nick", "bert", seeds=[anna])
    wired.wait_for_nicks([anna, bert], "anna", "bert")
    anna.request("create_room", room="ops")
    first = anna.say("my first message")
    bert.request("say", room="lobby", text="noise", nick="carl")
    wired.wait_for(lambda: len(anna.stream("people")) == 3, "Anna knows Carl")
    anna.request("mute", room="@carl")
    bert.say("@anna the disk is full", "ops")
    bert.say("psst", "@anna")

    with ExitStack() as stack:
        clients = Clients(anna, stack)
        clients.expect_unread("#ops", 1, mentions=1)
        clients.expect_unread("@bert", 1, mentions=1)

        wired.partition(["laptop"], ["desk"])
        anna.wait_for_status("desk", "dead")
        clients.terminal.type("/nick annie")
        clients.irc.wait_for("NICK :annie")
        bert.request("nick", nick="robert")
        with bert.connect() as carl:
            carl.request("login", nick="carl")
            carl.request("nick", nick="charles")
            carl.request("say", room="lobby", text="more noise")
            carl.request("say", room="ops", text="@anna more noise")
        bert.say("@anna it is still full", "ops")
        bert.say("never mind", "ops")
        bert.say("psst again", "@anna")
        bert.say("hello from the other side")
        wired.heal()
        wired.wait_for(lambda: "hello from the other side" in anna.texts(), "healed")
        expect_everything(clients)

        anna.stop()
        anna.options = tuple(anna.options[:-2])  # Restart without --nick.
        anna.restart()
        clients.irc = clients.connect_irc()
        bert.say("welcome back")
        wired.wait_for(lambda: "welcome back" in anna.texts(), "Anna has rejoined")
        clients.expect_in_lobby("robert", "welcome back")
        expect_everything(clients)

        anna.request("edit", target=first, text="my edited message")
        clients.expect_in_lobby("annie", "my edited message")
        wired.wait_for(
            lambda: bert.stream("room_members", room="ops")[0]["nick"] == "annie",
            "Bert knows Anna's new nick",
        )
        clients.irc.send("PRIVMSG *status :read all")
        clients.expect_nothing_unread()


def test_every_client_counts_a_teammates_second_computer_that_is_not_running(
    lab: Lab,
) -> None:
    team = TeamBuilder.of("anna", "bert")
    team.link("desk", to="bert")
    (anna, _) = lab.start_team(team, "anna", "bert", options=WEB_UI_OPTIONS)

    with (
        open_browsers(anna) as (ui,),
        closing(Tmux(lab, anna, (120, 30))) as terminal,
    ):
        terminal.wait_for("2 of 3 online")
        message_id = anna.say("is everyone there?")

        ui.wait_for_text("2 of 3", ".delivery")
        terminal.wait_for("is everyone there?  2/3")
        lab.wait_for(
            lambda: (
                anna.request("receipt", target=message_id)["text"]
                == "Delivered to 2 of 3 devices"
            ),
            "the node gives the same count",
        )


def expect_everything(clients: Clients) -> None:
    clients.expect_in_lobby("annie", "my first message")
    clients.expect_in_lobby("robert", "hello from the other side")
    clients.expect_unread("#ops", 3, mentions=2)
    clients.expect_unread("@robert", 2, mentions=2)
    clients.expect_hidden("more noise")
    assert any("annie" in line for line in clients.irc.send("NAMES #ops"))
    for tab in clients.tabs():
        tab.wait_for_text("annie", ".profile-card")
