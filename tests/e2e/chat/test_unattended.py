"""An alert must reach a phone, whichever clients were left open on its room."""

import shutil
from collections.abc import Callable
from contextlib import ExitStack, closing

import pytest
from selenium.webdriver.common.keys import Keys

from testbed.lab import Lab
from testbed.lab.browser import WEB_UI_OPTIONS, open_browsers
from testbed.lab.irc import connect_as_owner
from testbed.lab.push import PushService
from testbed.lab.terminal import Tmux
from testbed.lab.webhooks import add_webhook, post
from tests.e2e.web.chat_page import badges, keys

pytestmark = [
    pytest.mark.processes,
    pytest.mark.xdist_group("second browser"),
    pytest.mark.skipif(shutil.which("tmux") is None, reason="tmux is not installed"),
]

TERMINALS = ("chat", "chat --plain", "tail lobby --follow --since 0")


@pytest.mark.parametrize(
    "has_just_left", [False, pytest.param(True, marks=pytest.mark.soak)]
)
def test_alert_reaches_the_push_service_past_every_unattended_client(
    lab: Lab, has_just_left: bool
) -> None:
    """
    Every client shows the room. If Cara has just used them, the push takes 30 seconds.

    Afterward, input in each client reads an alert that has arrived since the last one.
    """
    with ExitStack() as stack:
        service = stack.enter_context(PushService(lab))
        options = (
            *WEB_UI_OPTIONS,
            "--nick=cara",
            "--irc=tcp:0",
            *service.trust("cara"),
        )
        cara = lab.start("cara", *options)
        url = add_webhook(cara, "#lobby")
        cara.say("good morning")
        phone = service.subscribe(cara)
        terminals = [
            stack.enter_context(
                closing(Tmux(lab, cara, (100, 30), f"gossipchat {each}"))
            )
            for each in TERMINALS
        ]
        full_screen, plain, _ = terminals
        irc = stack.enter_context(closing(connect_as_owner(cara)))
        (ui,) = stack.enter_context(open_browsers(cara))
        ui.wait_for_text("good morning", ".message")
        for terminal in terminals:
            terminal.wait_for("good morning")
        inputs: dict[str, Callable[[], object]] = {
            "the web UI": lambda: keys(ui, Keys.SHIFT),
            "the full-screen mode": lambda: full_screen.press("Right"),
            "the plain mode": lambda: plain.press("Space"),
            "IRC": lambda: irc.send("PRIVMSG #lobby :on it"),
        }

        def alert(text: str) -> None:
            assert post(cara, url, {"text": f"<@cara> {text}"})[0] == 200
            ui.wait_for_text(text, ".message")
            irc.wait_for(text)
            for terminal in terminals:
                terminal.wait_for(text)
            ui.wait_for(lambda: badges(ui) == {"lobby": "@ 1"}, "the badge")
            full_screen.wait_for("#lobby 1!")

        if has_just_left:
            for give_input in inputs.values():
                give_input()
            lab.wait_for(lambda: "on it" in cara.texts(), "the last input")
        alert("the database is down")

        (pushed,) = lab.wait_for(lambda: phone.notifications, "the push", 90)
        assert pushed["body"] == "@cara the database is down"
        assert len(cara.stream("unread", room="lobby")) == 1

        for name, give_input in inputs.items():
            give_input()
            lab.wait_for(
                lambda: not cara.stream("unread", room="lobby"), f"{name} has read it"
            )
            ui.wait_for(lambda: not badges(ui), "the badge has gone")
            alert(f"after input in {name}")
        assert not ui.console_errors()
