"""Real browsers must mark as read only what they have shown, and lead to the rest."""

import re
from datetime import UTC, datetime, timedelta
from itertools import count
from random import Random

import pytest
from selenium.webdriver.common.keys import Keys

from testbed.lab import NodeProcess
from testbed.lab.browser import WEB_UI_OPTIONS, Browser, open_browsers
from testbed.lab.controls import click
from testbed.lab.namespaces import NamespaceLab
from testbed.team_builder import TeamBuilder
from tests.e2e.web.chat_page import (
    activate,
    badges,
    keys,
    message_action,
    open_conversation,
)

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]

ROOMS = ("lobby", "ops")

RECORD_SHOWN = """
    window.shown = new Set();
    const observer = new IntersectionObserver((entries) => {
        for (const { isIntersecting, target } of entries)
            if (isIntersecting && !document.hidden) shown.add(target.textContent);
    });
    function observeAll() {
        observer.disconnect();
        for (const text of document.querySelectorAll(".message .message-text"))
            observer.observe(text);
    }
    const changes = { childList: true, subtree: true };
    new MutationObserver(observeAll).observe(document, changes);
    document.addEventListener("visibilitychange", observeAll);
    observeAll();
"""
"""Records the texts that reach the screen, by other means than the web UI uses."""

SAVE_WHEN_HIDDEN = """
    localStorage.removeItem("shown");
    document.onvisibilitychange = () => {
        const texts = JSON.stringify(["", ...shown]);
        if (document.hidden) localStorage.setItem("shown", texts);
    };
"""


@pytest.fixture
def nodes(wired: NamespaceLab) -> list[NodeProcess]:
    """Anna's two devices, and Bert's."""
    team = TeamBuilder.of("anna", "bert")
    team.link("desk", to="anna")
    options = (*WEB_UI_OPTIONS, *wired.no_rate_limit())
    started = wired.start_team(team, "anna", "desk", "bert", options=options)
    for room in ROOMS:
        for node in started:
            node.request("join", room=room)
    return started


def unread(
    node: NodeProcess, room: str = "lobby", thread: str | None = None
) -> list[str]:
    messages = node.stream("unread", room=room, thread=thread, limit=1000)
    return [each["text"] for each in messages]


class Run:
    """Anna's two browsers, and a record of every message that either has shown."""

    def __init__(
        self, lab: NamespaceLab, browsers: list[Browser], bert: NodeProcess, rng: Random
    ) -> None:
        self.lab = lab
        self.browsers = browsers
        self.bert = bert
        self.rng = rng
        self.accounted_for: set[str] = set()
        self.hidden: dict[Browser, str] = {}
        self.numbers = count()
        self.rooms = dict.fromkeys(browsers, "lobby")
        # Anna follows a thread in each room, because she has started it.
        anna = browsers[0].node
        self.threads = {
            room: anna.request("say", room=room, text="hi")["id"] for room in ROOMS
        }
        lab.wait_for_each(
            [bert, browsers[1].node],
            lambda node: all(node.history(room) for room in ROOMS),
            "the first messages",
        )
        for ui in browsers:
            ui.resize(900, 500)
            ui.driver.execute_script(RECORD_SHOWN)

    def step(self) -> None:
        ui = self.rng.choice(self.browsers)
        actions = {
            self.write: 5,
            self.change_network: 2,
            self.scroll: 4,
            self.press: 3,
            self.switch_room: 2,
            self.open_thread: 2,
            self.hide: 1,
            self.skip: 1,
            self.dismiss: 0.4,
        }
        (action,) = self.rng.choices(list(actions), list(actions.values()))
        if action not in (self.write, self.change_network):
            self.show(ui)
        action(ui)

    def write(self, ui: Browser) -> None:
        """Write as Bert, or as a bot next to Anna, which makes Bert's messages late."""
        texts = [f"m{next(self.numbers)}x" for _ in range(self.rng.choice([1, 4, 25]))]
        room = self.rng.choice([*ROOMS, self.rooms[ui]])
        node, nick = self.rng.choice([(self.bert, "bert"), (ui.node, "bot")])
        share_of_replies = self.rng.choice([0, 0.5, 1])
        in_thread = {"target": self.threads[room], "thread": True}
        with node.connect() as client:
            for text in texts:
                if self.rng.random() < share_of_replies:
                    client.request("reply", text=text, nick=nick, **in_thread)
                else:
                    client.request("say", room=room, text=text, nick=nick)

    def skip(self, ui: Browser) -> None:
        """Open a room with a backlog, and stay at its end until that has been read."""
        (room,) = set(ROOMS) - {self.rooms[ui]}
        with ui.node.connect() as client:
            for _ in range(40):
                text = f"m{next(self.numbers)}x"
                client.request("say", room=room, text=text, nick="bot")
        self.rooms[ui] = room
        open_conversation(ui, room)

        def has_read_the_end() -> bool:
            keys(ui, Keys.ESCAPE)
            last = ui.node.stream("history", room=room, limit=1)[0]["text"]
            return last not in unread(ui.node, room)

        ui.wait_for(has_read_the_end, "the last message is read")

    def change_network(self, ui: Browser) -> None:
        self.lab.heal()
        names = ["anna", "desk", "bert"]
        self.rng.shuffle(names)
        if self.rng.random() < 0.6:
            self.lab.partition(names[:1], names[1:])

    def scroll(self, ui: Browser) -> None:
        distance = self.rng.choice([-(10**6), -300, 300, 10**6])
        script = "document.querySelector('.message-list').scrollTop += arguments[0]"
        ui.driver.execute_script(script, distance)

    def press(self, ui: Browser) -> None:
        text, holding = self.rng.choice(
            [(Keys.ESCAPE, None), ("u", Keys.ALT), (f"hi{Keys.ENTER}", None)]
        )
        keys(ui, text, holding=holding)

    def switch_room(self, ui: Browser) -> None:
        self.rooms[ui] = self.rng.choice(ROOMS)
        open_conversation(ui, self.rooms[ui])
        ui.wait_for(lambda: not ui.texts(".thread-place"), "the timeline")

    def open_thread(self, ui: Browser) -> None:
        """Open a thread from its first message, which may be far above the screen."""
        self.switch_room(ui)
        script = """
            document.querySelector(".message-list").scrollTop = 0;
            const selector = `.message[data-id="${arguments[0]}"]`;
            document.querySelector(selector)?.focus();
            const button = document.querySelector(`${selector} [aria-label$=thread]`);
            button?.click();
            return Boolean(button);
        """
        thread = self.threads[self.rooms[ui]]
        ui.wait_for(lambda: ui.driver.execute_script(script, thread), "its button")

    def dismiss(self, ui: Browser) -> None:
        self.switch_room(ui)
        ui.say("/read")
        ui.wait_for_text(f"Marked #{self.rooms[ui]} as read")
        timeline = ui.node.history(self.rooms[ui])
        self.accounted_for.update(each["text"] for each in timeline)
        keys(ui, Keys.ESCAPE)

    def hide(self, ui: Browser) -> None:
        """Put another tab in front."""
        self.hidden[ui] = ui.driver.current_window_handle
        # The other tab collects what this one showed until the moment it was hidden.
        ui.driver.execute_script(SAVE_WHEN_HIDDEN)
        ui.driver.execute_cdp_cmd(
            "Emulation.setFocusEmulationEnabled", {"enabled": False}
        )
        icon = ui.driver.execute_script(
            "return document.querySelector('[rel=icon]').href"
        )
        ui.driver.switch_to.new_window("tab")
        ui.driver.get(icon)
        load = "return JSON.parse(localStorage.getItem('shown'))"
        self.accounted_for.update(
            self.lab.wait_for(
                lambda: ui.driver.execute_script(load), "the tab is hidden"
            )
        )

    def show(self, ui: Browser) -> None:
        if ui in self.hidden:
            ui.driver.close()
            ui.driver.switch_to.window(self.hidden.pop(ui))
            focus = {"enabled": True}
            ui.driver.execute_cdp_cmd("Emulation.setFocusEmulationEnabled", focus)

    def collect(self, ui: Browser) -> None:
        script = """
            const finish = () => setTimeout(() => arguments[0]([...shown]));
            requestAnimationFrame(() => requestAnimationFrame(finish));
        """
        self.accounted_for.update(ui.driver.execute_async_script(script))

    def stored(self, node: NodeProcess, room: str) -> set[str]:
        history = node.stream("history", room=room, limit=1000, all=True)
        return {each["text"] for each in history if not each.get("is_own")}

    def check(self) -> int:
        """Check that whatever was not shown is unread, and return the unread count."""
        read: set[str] = set()
        total = 0
        for ui in self.browsers:
            for room in ROOMS:
                stored = self.stored(ui.node, room)
                remaining = unread(ui.node, room)
                remaining += unread(ui.node, room, self.threads[room])
                read |= stored.difference(remaining)
                total += len(remaining)
        # This comes second, so that it covers everything that the nodes were told.
        for ui in self.browsers:
            if ui not in self.hidden:
                self.collect(ui)
        assert not read - self.accounted_for
        return total


@pytest.mark.parametrize(
    ("seed", "steps"),
    [
        (0, 20),
        *(pytest.param(seed, 150, marks=pytest.mark.soak) for seed in range(1, 6)),
    ],
)
def test_every_message_was_shown_or_dismissed_or_is_still_unread(
    wired: NamespaceLab, nodes: list[NodeProcess], seed: int, steps: int
) -> None:
    anna, desk, bert = nodes
    with open_browsers(anna, desk) as browsers:
        run = Run(wired, browsers, bert, Random(seed))
        run.skip(browsers[1])
        run.check()
        for _ in range(steps):
            run.step()
            run.check()

        # Alt-U must lead to everything that is left, and the other device must agree.
        wired.heal()
        written = next(run.numbers)
        wired.wait_for_each(
            [anna, desk],
            lambda node: sum(len(run.stored(node, room)) for room in ROOMS) == written,
            "all messages",
        )
        ui = browsers[0]
        run.show(ui)
        for room in ROOMS:
            open_conversation(ui, room)
            while remaining := unread(anna, room):
                step_to_next_unread(ui, room, None, remaining[0])
        # Alt-A must lead to the threads.
        for room, thread in run.threads.items():
            while remaining := unread(anna, room, thread):
                step_to_next_unread(ui, room, thread, remaining[0])
        wired.wait_for(lambda: run.check() == 0, "both devices have read everything")
        # The tab that hides the web UI has no icon.
        assert not [each for each in ui.console_errors() if "favicon.ico" not in each]


def step_to_next_unread(ui: Browser, room: str, thread: str | None, text: str) -> None:
    def is_read() -> bool:
        keys(ui, "a" if thread else "u", holding=Keys.ALT)
        return text not in unread(ui.node, room, thread)

    ui.wait_for(is_read, f"{text} is read")


def test_delayed_messages_are_counted_stepped_through_and_opened_from_one_notice(
    wired: NamespaceLab, nodes: list[NodeProcess]
) -> None:
    anna, _, bert = nodes
    with open_browsers(anna) as (ui,):
        wired.partition(["anna", "desk"], ["bert"])
        bert.say("restarting the router", "ops")
        for text in ("the call has moved", "to nine"):
            bert.say(text)
            anna.say_many([f"chatter {number}" for number in range(40)], "lobby")
        # A shorter delay is not announced.
        sent = datetime.fromisoformat(bert.history()[0]["time"])
        wired.wait_for(
            lambda: (
                anna.status_of("bert") == "dead"
                and datetime.now(UTC) - sent > timedelta(seconds=10)
            ),
            "the partition has lasted",
        )
        wired.heal()

        ui.wait_for_text("2 delayed messages above", ".unread-bar")
        ui.wait_for_text("They wrote 3 messages", ".partition-notice")
        (notice,) = ui.texts(".partition-notice b")
        assert re.fullmatch(r"bert was unreachable for \d+ seconds\.", notice)
        ui.assert_accessible()

        activate(ui, "Show next delayed message")
        ui.wait_for_text("the call has moved", ".message:focus")
        ui.wait_for_text("1 delayed message left", ".unread-bar")

        activate(ui, "Catch up on what they wrote")
        expected = ["restarting the router", "the call has moved", "to nine"]
        ui.wait_for(lambda: ui.messages == expected, "what Bert wrote")
        ui.wait_for(lambda: not unread(anna) + unread(anna, "ops"), "all is read")
        ui.assert_accessible()
        behavior = {"behavior": "allow", "downloadPath": str(ui.home)}
        ui.driver.execute_cdp_cmd("Browser.setDownloadBehavior", behavior)
        click(ui, "Export timeline", "Export")
        ui.wait_for(
            lambda: any(
                page.read_text("utf-8").count('class="afterward"') == len(expected)
                for page in ui.home.glob("timeline-*.html")
            ),
            "the timeline has Bert's messages in its second column",
        )
        message_action(ui, "the call has moved", "More actions", "Mark as unread")
        ui.wait_for(lambda: badges(ui) == {"lobby": "1"}, "the badge")

        activate(ui, "Done")
        ui.wait_for_text("New", ".divider.unread")
        ui.wait_for(lambda: not unread(anna), "the room has opened at the message")
        ui.wait_for(lambda: not ui.texts(".banner"), "the notice has gone")
        ui.wait_for_text("bert became unreachable", ".divider.outage")
        assert not ui.console_errors()
