"""
The full-screen terminal on a real screen: urwid draws what ``rows.py`` makes, and
hands keys on. Everything that is decided is in ``full.py`` and ``rooms.py``.
"""

from __future__ import annotations

import os
import select
import sys
import termios
import time
import tty
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import urwid
from urwid.display.raw import Screen

from gossipchat.client.connection import RECONNECT_INTERVAL, RECONNECT_TIMEOUT, Client
from gossipchat.client.formatting import escape_controls
from gossipchat.errors import NodeNotRunningError, NodeStoppedError
from gossipchat.tui.full import RUNS, FullTalk, Panel
from gossipchat.tui.rooms import OpenRoom, Row
from gossipchat.tui.rows import (
    ALONE,
    RoomWindow,
    cluster_state,
    marked,
    room_bar,
    top_bar,
)

PALETTE: list[Any] = [
    ("time", "default", "default"),
    ("own", "default,bold", "default", "bold"),
    ("call", "light magenta,bold", "default", "standout"),
    ("nick1", "dark cyan", "default"),
    ("nick2", "dark green", "default"),
    ("nick3", "brown", "default"),
    ("nick4", "dark magenta", "default"),
    ("note", "dark cyan", "default"),
    ("problem", "light red", "default", "bold"),
    ("rule", "dark red", "default"),
    ("marked", "standout", "default", "standout"),
    ("bar", "standout", "default", "standout"),
    ("bar here", "standout,bold", "default", "standout,bold"),
    ("bar news", "standout,bold", "default", "standout,bold"),
    ("bar call", "light magenta,bold", "default", "bold"),
    ("bar problem", "white,bold", "dark red", "bold"),
]
"""The terminal's own colours, so that dark and light backgrounds both work."""

NO_WRAP, WRAP = "\x1b[?7l", "\x1b[?7h"
"""
Whether a terminal goes on in the next row by itself. It must not: some disagree with us
about how wide an emoji is, and would scroll the whole screen.
"""

WHEEL_KEYS = 3
"""So many arrow keys at once are a notch of the wheel: the mouse is not captured, so
that the terminal selects text and opens links."""

WHEEL_ROWS = 3

PASTED_LINES = 5
"""From so many on a paste is said only when the user says so."""

MAX_PASTED_LINES = 1000

MAX_TYPED = 200
"""Lines that can be had again with the arrow up."""

PING_EVERY = 3.0
"""Seconds. A node that has sent nothing from one ping to the next hangs."""

ASK_WHO_HAS_IT = 20.0
"""Seconds between questions for an own line that not everybody has."""

ALONE_AFTER = 3.0
"""Seconds that a node has to find others before the user is told how to bring some."""

SOON_SEEN = 3
"""Screens from the end of what is in memory at which more is fetched."""


class SteadyScreen(Screen):
    """A terminal that never wraps or scrolls by itself."""

    def start(self, *args: Any, **options: Any) -> Any:
        context = super().start(*args, **options)
        self.tty_signal_keys(intr="undefined")
        self.write(NO_WRAP)
        return context

    def stop(self) -> None:
        if self._started:
            self.write(WRAP)
        super().stop()


class Painted(urwid.Widget):
    """The rows that *paint* gives for so many columns and rows; one row as a flow."""

    no_cache = ("render",)

    def __init__(self, paint: Callable[[int, int], list[Row]], is_box: bool) -> None:
        super().__init__()
        self._paint = paint
        self._is_box = is_box

    def sizing(self) -> frozenset[urwid.Sizing]:
        return frozenset([urwid.BOX if self._is_box else urwid.FLOW])

    def rows(self, size: tuple[int], focus: bool = False) -> int:
        return 1

    def render(self, size: tuple[int, ...], focus: bool = False) -> urwid.Canvas:
        columns, height = size[0], size[1] if self._is_box else 1
        rows = self._paint(columns, height)[:height]
        markup: list[Any] = []
        for row in rows:
            markup += ["\n", *row] if markup else [("", ""), *row]
        text = urwid.Text(markup or "", wrap="clip")
        canvas = urwid.CompositeCanvas(text.render((columns,)))
        canvas.pad_trim_top_bottom(height - canvas.rows(), 0)
        return canvas


class Display:
    """
    A user at a terminal, who talks through *client*.

    Args:
        look_after: called while the node can't be reached.
    """

    def __init__(
        self, client: Client, look_after: Callable[[], None], screen: Any = None
    ) -> None:
        self._client = client
        self._look_after = look_after
        self._is_lost = False
        self._is_pinged = self._hangs = False
        self._watch: object = None
        hello = client.hello
        me = hello["name"], hello["id"], hello["nick"]
        self.talk = FullTalk(self._send, *me, client.latest_message_number())
        self._typed: list[str] = []
        self._typed_at = 0
        self._is_pasting = False
        self._pasted: list[str] = []
        self._held: list[str] = []
        """Pasted lines of which the user is asked whether they are to be said."""
        self._typing_in: object = self.talk.open_rooms.current
        self._escaped_at = 0.0
        self._is_leaving = False
        self._height = 1
        self._window = RoomWindow(self.talk.open_rooms, 80, 1)
        urwid.command_map.restore_defaults()
        for key in ("ctrl n", "ctrl p"):
            del urwid.command_map[key]
        urwid.command_map.bind_readline()
        self._input = urwid.Edit(
            wrap="clip",
            text_completer=self._completions,
            undo_limit=100,
            kill_buffer=[],
        )
        urwid.connect_signal(self._input, "postchange", self._changed)
        bars = urwid.Pile([Painted(self._rooms, False), self._input], focus_item=1)
        frame = urwid.Frame(
            Painted(self._middle, True),
            header=Painted(self._top, False),
            footer=bars,
            focus_part="footer",
        )
        self.loop = urwid.MainLoop(
            Keyboard(urwid.Padding(frame, right=1), self._key),
            PALETTE,
            screen
            or SteadyScreen(
                alternate_scroll=True, bracketed_paste_mode=True, focus_reporting=True
            ),
            handle_mouse=False,
            input_filter=self._wheel,
        )
        self._caption()

    def run(self) -> None:
        """Until the user has left. Raises NodeStoppedError when the node has for good."""
        self._watch = self.loop.watch_file(self._client.fileno(), self.take_answers)
        self.loop.set_alarm_in(ASK_WHO_HAS_IT, self._ask_who_has_it)
        self.loop.set_alarm_in(PING_EVERY, self._ping)
        name, nick = self._client.hello["name"], self._client.hello["nick"]
        self.talk.inform(
            f"you are {escape_controls(nick)} at {escape_controls(name)}; F1 lists keys and commands, /quit"
            " leaves"
        )
        self.loop.set_alarm_in(ALONE_AFTER, self._tell_if_alone)
        self.take_answers(wait=False)
        self.loop.run()

    def _tell_if_alone(self, *_: object) -> None:
        names, _lost, _missing = self.talk.members
        if len(names) == 1:
            self.talk.inform(ALONE)

    # --- the node ---------------------------------------------------------------

    def _send(self, do: str, **fields: object) -> int:
        if self._is_lost:
            raise NodeStoppedError("the node has stopped")
        return self._client.send(do, **fields)

    def take_answers(self, wait: bool = True) -> None:
        """Show what the node has sent; *wait*: there is something to read."""
        self._is_pinged = self._hangs = False
        try:
            while wait or self._client.has_buffered_responses:
                wait = False
                for message in self._client.receive():
                    self.talk.answered(message)
        except NodeStoppedError:
            self._lost()
        self._settle()

    def _lost(self) -> None:
        if self._is_lost:
            return
        self._is_lost = True
        if self._watch is not None:
            self.loop.remove_watch_file(self._watch)
        self.talk.inform("the node has stopped; this goes on when it runs again")
        self._give_up_at = time.monotonic() + RECONNECT_TIMEOUT
        self.loop.set_alarm_in(RECONNECT_INTERVAL, self.look_for_node)

    def look_for_node(self, *_: object) -> None:
        """Go on if the node is there again; else look once more, soon."""
        try:
            self._client.reconnect()
        except (NodeNotRunningError, NodeStoppedError):
            if time.monotonic() > self._give_up_at:
                raise
            self._look_after()
            self.loop.set_alarm_in(RECONNECT_INTERVAL, self.look_for_node)
            return
        self._is_lost = False
        self._watch = self.loop.watch_file(self._client.fileno(), self.take_answers)
        self.talk.inform("the node is back")
        self.talk.resume()
        self.take_answers(wait=False)

    def _ping(self, *_: object) -> None:
        """Else the bar would go on saying "whole" for a node that stands still."""
        self._hangs, self._is_pinged = self._is_pinged, True
        if not self._hangs:
            with suppress(NodeStoppedError):  # whoever reads learns it, too
                self._send("version")
        self.loop.set_alarm_in(PING_EVERY, self._ping)

    def _ask_who_has_it(self, *_: object) -> None:
        if not self._is_lost:
            self.talk.ask_who_has_it()
        self.loop.set_alarm_in(ASK_WHO_HAS_IT, self._ask_who_has_it)

    def _retry(self, *_: object) -> None:
        self.talk.retry()
        self._retries = False
        self._settle()

    _retries = False

    def _settle(self) -> None:
        """After whatever has happened: what follows from it for this screen."""
        talk = self.talk
        if talk.retry_after is not None and not self._retries:
            self._retries = True
            self.loop.set_alarm_in(talk.retry_after, self._retry)
        self._ring()
        talk.open_rooms.seen()
        if talk.wants_bare:
            talk.wants_bare = False
            self._show_bare()
        self._caption()
        if talk.over and self._may_leave():
            raise urwid.ExitMainLoop

    def _may_leave(self) -> bool:
        """What was typed shall be said first; asked twice, the user means it."""
        self.talk.over = False
        if not self.talk.unsaid or self._is_lost or self._is_leaving:
            return True
        self.talk.inform(
            f"saying the last {self.talk.unsaid} lines; /quit again leaves"
        )
        self._is_leaving = True
        self.loop.set_alarm_in(RECONNECT_INTERVAL, self._leave_soon)
        return False

    def _leave_soon(self, *_: object) -> None:
        if not self.talk.unsaid:
            raise urwid.ExitMainLoop
        self.loop.set_alarm_in(RECONNECT_INTERVAL, self._leave_soon)

    def _ring(self) -> None:
        alerts, self.talk.open_rooms.alerts = self.talk.open_rooms.alerts, []
        if alerts and self.talk.rings:
            line = alerts[-1]
            said = escape_controls(f"{line['nick']}: {line['text']}"[:100])
            self._write(f"\a\x1b]9;{said}\x1b\\")

    def _write(self, text: str) -> None:
        if isinstance(self.loop.screen, Screen):
            self.loop.screen.write(text)
            self.loop.screen.flush()

    # --- what is seen -------------------------------------------------------------

    def _top(self, columns: int, _: int) -> list[Row]:
        panel = self.talk.panel
        if panel is not None:
            row = [("bar here", f" {panel.title} ")]
        else:
            row = top_bar(self.talk.open_rooms.current)
        return [[*row, ("bar", " " * columns)]]

    def _rooms(self, columns: int, _: int) -> list[Row]:
        state = cluster_state(*self.talk.members, columns)
        if self._is_lost:
            state = [("bar problem", " the node has stopped ")]
        elif self._hangs:
            state = [("bar problem", " the node does not answer ")]
        elif self._window.below:
            state = [("bar news", f" {self._window.below} rows below: End "), *state]
        return [room_bar(self.talk.open_rooms, state, columns)]

    def _middle(self, columns: int, height: int) -> list[Row]:
        self._height = height
        self._window = RoomWindow(self.talk.open_rooms, columns, height)
        panel = self.talk.panel
        return self._window.rows() if panel is None else self._listed(panel, height)

    def _listed(self, panel: Panel, height: int) -> list[Row]:
        rows = panel.choices(self._input.edit_text)
        panel.at = max(0, min(panel.at, len(rows) - 1))
        first = max(0, min(panel.at - height // 2, len(rows) - height))
        seen = [one.row for one in rows[first : first + height]]
        at = panel.at - first
        seen[at : at + 1] = marked(seen[at : at + 1])
        return [*seen, *([[("", "")]] * (height - len(seen)))]

    def _caption(self) -> None:
        """Have the input belong to what is looked at now."""
        talk = self.talk
        place: object = talk.panel or talk.open_rooms.current
        if place is not self._typing_in:
            if isinstance(self._typing_in, OpenRoom):
                self._typing_in.draft = self._input.edit_text
            self._type(place.draft if isinstance(place, OpenRoom) else "")
            self._typing_in = place
        if talk.to_type and not self._input.edit_text:
            self._type(talk.to_type)
        talk.to_type = ""
        prompt = (
            talk.panel.prompt
            if talk.panel
            else f"{escape_controls(talk.open_rooms.room)}> "
        )
        if self._held:
            prompt = f"say these {len(self._held)} lines? Enter: yes, Esc: no "
        self._input.set_caption(prompt)

    def _changed(self, *_: object) -> None:
        if self.talk.panel is not None:
            self.talk.panel.typed(self._input.edit_text)

    def _type(self, text: str) -> None:
        """Have *text* in the input, as if it had been typed."""
        self._input.set_edit_text(text, edit_pos=len(text))

    def _show_bare(self) -> None:
        """The last lines without rows and bars, which the terminal itself wraps."""
        lines = self._window.bare(2 * self._height)
        with self.loop.paused():
            print("\x1b[?1049h\x1b[H\x1b[2J" + "\n".join(lines), flush=True)
            print("\n-- any key ends this", end="", flush=True)
            keyboard = sys.stdin.fileno()
            saved = termios.tcgetattr(keyboard)
            tty.setcbreak(keyboard)
            select.select([keyboard], [], [])
            os.read(keyboard, 4096)
            termios.tcsetattr(keyboard, termios.TCSADRAIN, saved)
            print("\x1b[?1049l", end="", flush=True)

    # --- keys -----------------------------------------------------------------------

    def _wheel(self, keys: list[Any], _: list[int]) -> list[Any]:
        """Have arrow keys that come at once scroll."""
        is_wheel = len(keys) >= WHEEL_KEYS and keys[0] in ("up", "down")
        if is_wheel and set(keys) == {keys[0]}:
            return [f"wheel {keys[0]}"]
        return keys

    def _key(self, key: str) -> bool:
        """Whether *key* was for us, not for the input."""
        is_ours = self._taken(key)
        self._settle()
        return is_ours

    def _taken(self, key: str) -> bool:
        talk, text = self.talk, self._input.edit_text
        if self._is_pasting or key == "begin paste":
            self._paste(key)
            return True
        if key == "esc":
            self._close()
            return True
        if time.monotonic() - self._escaped_at < 1 and f"meta {key}" in RUNS:
            key = f"meta {key}"
        self._escaped_at = 0.0
        if key in RUNS:
            RUNS[key](talk)
            return True
        match key:
            case "enter":
                self._enter(text)
            case "ctrl c" | "ctrl d" if text or talk.panel or self._held:
                if key == "ctrl d" and text:
                    return False
                self._close()
                self._input.set_edit_text("")
            case "ctrl c" | "ctrl d":
                talk.ctrl_c()
            case "page up" | "page down" | "wheel up" | "wheel down":
                rows = WHEEL_ROWS if key.startswith("wheel") else self._height - 1
                self._scroll(rows if key.endswith("up") else -rows)
            case "up" | "down":
                step = -1 if key == "up" else 1
                if talk.panel:
                    talk.panel.at += step
                else:
                    self._type_again(step)
            case "end" if self._window.below and talk.panel is None:
                talk.open_rooms.to_the_end()
            case "meta u":
                self._window.show_first_unread()
            case "tab" if not text.strip():
                self._input.insert_text("\t")
            case "focus in":
                talk.open_rooms.is_watched = True
                talk.open_rooms.seen()
            case "focus out":
                talk.open_rooms.leave_alone()
                talk.open_rooms.is_watched = False
            case _:
                return False
        return True

    def _close(self) -> None:
        """Close what is open last."""
        talk = self.talk
        if self._held:
            self._held = []
        elif talk.panel is not None:
            talk.panel = None
        elif talk.open_rooms.current.bottom is not None:
            talk.open_rooms.to_the_end()
        else:
            self._escaped_at = time.monotonic()

    def _enter(self, text: str) -> None:
        talk = self.talk
        if self._held:
            lines, self._held = self._held, []
            talk.pasted(lines)
            return
        if talk.panel is not None:
            rows = talk.panel.choices(text)
            at = max(0, min(talk.panel.at, len(rows) - 1))
            chosen = rows[at] if rows else None
            talk.panel = None
            if chosen and chosen.pick:
                chosen.pick()
            return
        self._input.set_edit_text("")
        if text.strip():
            self._typed = [*self._typed[1 - MAX_TYPED :], text]
        self._typed_at = len(self._typed)
        talk.open_rooms.to_the_end()
        talk.typed(text)

    def _scroll(self, up: int) -> None:
        if self.talk.panel is not None:
            self.talk.panel.at -= up
            return
        self._window.scroll(up)
        if up > 0 and self._window.above < SOON_SEEN * self._height:
            self.talk.open_rooms.load_older()
        elif up < 0 and self._window.below < SOON_SEEN * self._height:
            self.talk.open_rooms.load_newer()

    def _type_again(self, step: int) -> None:
        """Put into the input what was typed before."""
        at = self._typed_at + step
        if 0 <= at <= len(self._typed):
            self._typed_at = at
            text = [*self._typed, ""][at]
            self._type(text)

    def _completions(self, text: str, at: int) -> list[tuple[str, int]]:
        return [] if self.talk.panel else self.talk.completions(text, at)

    def _paste(self, key: str) -> None:
        """What comes between ``begin paste`` and ``end paste``."""
        if key == "begin paste":
            self._is_pasting = True
        elif key != "end paste":
            named = {"enter": "\n", "tab": "\t"}
            self._pasted.append(named.get(key, key if len(key) == 1 else ""))
        else:
            text, self._pasted, self._is_pasting = "".join(self._pasted), [], False
            self._take_paste(text)

    def _take_paste(self, text: str) -> None:
        *lines, rest = text.split("\n")
        if not lines or self.talk.panel is not None:
            self._input.insert_text(" ".join([*lines, rest]))
            return
        lines[0] = self._input.edit_text + lines[0]
        if len(lines) < PASTED_LINES:
            self._type(rest)
            self.talk.pasted(lines)
            return
        self._input.set_edit_text("")
        lines = [line for line in (*lines, rest) if line.strip()]
        if len(lines) > MAX_PASTED_LINES:
            self.talk.inform(
                f"{len(lines)} lines are too many to paste: {MAX_PASTED_LINES} at most;"
                " `gossipchat say ROOM - < FILE` says a whole file"
            )
        else:
            self._held = lines


class Keyboard(urwid.WidgetWrap[Any]):
    """Gives each key to *take* first; what that does not want goes to the widget."""

    def __init__(self, widget: Any, take: Callable[[str], bool]) -> None:
        super().__init__(widget)
        self._take = take

    def keypress(self, size: Any, key: str) -> str | None:
        if self._take(key):
            return None
        left: str | None = super().keypress(size, key)
        return left


def talk_on_screen(client: Client, look_after: Callable[[], None]) -> None:
    """Talk through *client* until the user leaves."""
    Display(client, look_after).run()
