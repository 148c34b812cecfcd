"""
Generative tests of input handling in both modes of the terminal UI.

Hypothesis presses real keys in any order, while the node refuses messages, responds
late or too late, restarts and reports nick changes. Every word that is typed is unique,
so the test can follow it. Two properties must always hold:

- A word reaches only the recipient that it was written for.
- A word that the user has not deleted has been sent, or can still be recovered.
"""

import re
from typing import Any

import msgspec
import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from gossipchat.api import schema
from gossipchat.apps.tui.full_screen.session import FullScreenSession
from gossipchat.apps.tui.plain import LineEditor
from gossipchat.apps.tui.plain_session import PlainSession
from gossipchat.base.errors import RefusedError
from tests.fakes import FakeNode
from tests.unit.apps.tui.screen_driver import ScreenDriver, paste_keys
from tests.unit.apps.tui.session_driver import SessionDriver
from tests.unit.server.api.builders import InMemoryClient

WORD = re.compile(r"w\d+x")
DIRECT_MESSAGE = re.compile(r"/msg (bob|carol)")

MISTYPED_COMMANDS = ("/mgs bob ", "\\msg bob ", "/ msg bob ", " ./msg bob ")
NOBODY = "nobody"
"""The recipient of words in a mistyped command, which must never be sent."""

TERMINAL_SEQUENCES = {
    "enter": "\r",
    "tab": "\t",
    "backspace": "\x7f",
    "ctrl u": "\x15",
    "up": "\x1b[A",
    "down": "\x1b[B",
    "begin paste": "\x1b[200~",
    "end paste": "\x1b[201~",
}

recipients = st.sampled_from(["bob", "carol"])


def identity(conversation: str) -> str:
    """
    Strip trailing digits from a conversation's name, to ignore Bob's nick changes.
    """
    return conversation.rstrip("0123456789")


class InputMachine(RuleBasedStateMachine):
    """Hypothesis rules and invariants shared by the plain and full-screen modes."""

    session: FullScreenSession | PlainSession

    def __init__(self) -> None:
        super().__init__()
        self.node = FakeNode()
        self.bob = self.node.add_user("bob", "bob")
        self.node.remote("carol", "bob")
        self.node.owner.rooms.create_private("club")
        self.rename_count = 0
        self.is_connected = True
        self.is_slow = False
        self.entered_count = 0
        self.written_for: dict[str, str] = {}
        self.written_in: dict[str, str] = {}
        self.deleted: set[str] = set()

    def press(self, *keys: str) -> None:
        """Press keys, and wait for any submitted command to finish or time out."""
        self.entered_count += keys.count("enter") + keys.count("ctrl c")
        self.press_ahead(*keys)
        while self.session.awaited is not None:
            if self.is_slow:
                self.session.stop_waiting()
                self.apply_typeahead()
            else:
                self.handle_responses()

    def press_ahead(self, *keys: str) -> None:
        """Press keys, given by their urwid names, without handling any responses."""
        raise NotImplementedError

    def apply_typeahead(self) -> None:
        raise NotImplementedError

    def handle_responses(self) -> None:
        raise NotImplementedError

    def set_connected(self, *, is_connected: bool) -> None:
        raise NotImplementedError

    def go_to(self, conversation: str) -> None:
        room = f"@{self.bob.id}" if conversation == "@bob" else conversation
        joined = InMemoryClient(self.node).call("join", room=room, accept=False)
        self.session.switch_to(msgspec.convert(joined, schema.ConversationInfo))

    @property
    def box(self) -> str:
        return self.session.draft.text

    @property
    def conversation(self) -> str:
        return identity(re.split("[ >]", self.session.prompt)[0])

    def new_word(self, preceding_text: str = "") -> str:
        """Return a unique word to type, and record its intended recipient."""
        line = self.box + preceding_text
        nicks = DIRECT_MESSAGE.findall(line)
        word = f"w{len(self.written_for)}x"
        if line.startswith(("/join", "/part")):
            # The word is added to a recalled command, so it is not a message at all.
            self.written_for[word] = NOBODY
            self.deleted.add(word)
        elif line.lstrip().startswith(tuple(map(str.lstrip, MISTYPED_COMMANDS))):
            self.written_for[word] = NOBODY
        else:
            self.written_for[word] = f"@{nicks[-1]}" if nicks else self.conversation
        self.written_in[word] = self.conversation
        return word

    # --- What the user does -----------------------------------------------------------

    @rule(is_sent=st.booleans())
    def type_word(self, is_sent: bool) -> None:
        self.press(*f" {self.new_word()}")
        if is_sent:
            self.press("enter")

    @rule(
        nick=recipients,
        indent=st.sampled_from(["", " ", "\u00a0"]),
        is_sent=st.booleans(),
    )
    def type_direct_message(self, nick: str, indent: str, is_sent: bool) -> None:
        command = f"{indent}/msg {nick} "
        self.press(*command, *self.new_word(command))
        if is_sent:
            self.press("enter")

    @rule(is_refused=st.booleans())
    def send_and_send_again(self, is_refused: bool) -> None:
        if is_refused:
            self.refuse_next_message()
        self.press("enter")
        self.respond()
        self.press("up", "enter")

    @precondition(lambda self: not self.box)
    @rule(command=st.sampled_from(MISTYPED_COMMANDS))
    def mistype_command(self, command: str) -> None:
        self.press(*command, *self.new_word(command))

    @rule(
        command=st.sampled_from(["", "/msg bob ", "\n/msg carol ", "\t/msg bob\n"]),
        is_command_typed=st.booleans(),
        line_count=st.sampled_from([1, 2, 6]),
        end=st.sampled_from(["", "\n"]),
    )
    def paste(
        self, command: str, is_command_typed: bool, line_count: int, end: str
    ) -> None:
        if self.box and command.endswith("\n"):
            return  # A command without text is not recognized in the middle of a line.
        text = "\n".join(f" {self.new_word(command)}" for _ in range(line_count)) + end
        if is_command_typed and "\n" not in command:
            self.press(*command, *paste_keys(text))
        else:
            self.press(*paste_keys(command + text))

    @rule()
    def press_enter(self) -> None:
        self.press("enter")

    @rule(keys=st.lists(st.sampled_from(["up", "down"]), min_size=1, max_size=3))
    def browse_history(self, keys: list[str]) -> None:
        for key in keys:
            self.press(key)

    @precondition(lambda self: bool(re.search(r"\sw\d+x\s+w\d+x\Z", self.box)))
    @rule()
    def erase_last_word(self) -> None:
        word = WORD.findall(self.box)[-1]
        self.deleted.add(word)
        self.press(*["backspace"] * len(word))

    @rule()
    def erase_line(self) -> None:
        self.deleted.update(WORD.findall(self.box))
        self.press("ctrl u")

    @precondition(lambda self: self.is_connected and not self.box)
    @rule(
        room=st.sampled_from(["#lobby", "#ops", "&club", "@carol", "&unknown"]),
        line_count=st.integers(0, 2),
    )
    def join_and_type_ahead(self, room: str, line_count: int) -> None:
        """Type messages for another conversation before the node has opened it."""
        if room in self.written_in.values():
            line_count = 0  # The words could be added to a draft that is waiting there.
        words = [self.new_word() for _ in range(line_count)]
        lines = [f"/join {room}", *words]
        self.press(*[key for line in lines for key in (*line, "enter")])
        while self.session.outbox.queue:
            self.handle_responses()
        for word in words:
            assert self.sent_words.get(word, {room}) == {room}, word
            # If the word was held back, the user may now choose to send it here.
            self.written_for[word] = self.conversation
            self.written_in[word] = self.conversation

    @precondition(lambda self: not self.is_connected and not self.box)
    @rule(room=st.sampled_from(["#lobby", "#ops", "&club"]))
    def join_while_disconnected(self, room: str) -> None:
        self.press(*f"/join {room}", "enter")

    # --- What the node does -----------------------------------------------------------

    @rule()
    def refuse_next_message(self) -> None:
        self.node.next_error = RefusedError("not now")

    @rule()
    def respond(self) -> None:
        box_before = self.box
        self.handle_responses()
        assert self.box == box_before, "only the user may change the input box"

    @rule()
    def slow_down_or_recover(self) -> None:
        self.is_slow = not self.is_slow

    @rule()
    def bob_changes_nick(self) -> None:
        self.rename_count += 1
        self.bob.rename(f"bob{self.rename_count}" if self.rename_count % 2 else "bob")
        self.respond()

    @rule()
    def stop_or_restart(self) -> None:
        self.is_connected = not self.is_connected
        self.set_connected(is_connected=self.is_connected)

    # --- The properties ---------------------------------------------------------------

    @property
    def sent_words(self) -> dict[str, set[str]]:
        """The conversations that each word has been sent to."""
        conversations: dict[str, set[str]] = {}
        for message in self.node.stored_messages:
            for word in WORD.findall(message.text):
                name = self.node.owner.names.name_of(message.conversation)
                conversations.setdefault(word, set()).add(identity(name))
        return conversations

    @invariant()
    def words_reach_only_their_recipient(self) -> None:
        for word, conversations in self.sent_words.items():
            assert conversations == {self.written_for[word]}, word

    @invariant()
    def commands_are_never_posted(self) -> None:
        for message in self.node.stored_messages:
            assert not re.search("msg|mgs|join", message.text)

    @invariant()
    def box_shows_only_text_from_this_conversation(self) -> None:
        for word in WORD.findall(self.box):
            assert self.written_in[word] == self.conversation, word

    @invariant()
    def quitting_now_would_print_every_unsent_word(self) -> None:
        printed = WORD.findall(" ".join(self.session.describe_unsent()))
        assert self.unsent_words <= set(printed)

    @property
    def unsent_words(self) -> set[str]:
        return set(self.written_for) - self.deleted - set(self.sent_words)

    def teardown(self) -> None:
        """Check that every unsent word can be recovered from the input history."""
        if not self.is_connected:
            self.set_connected(is_connected=True)
        self.handle_responses()
        self.words_reach_only_their_recipient()
        for conversation in sorted({self.written_in[w] for w in self.unsent_words}):
            self.go_to(conversation)
            found = self.words_in_history()
            missing = {
                w for w in self.unsent_words if self.written_in[w] == conversation
            }
            assert missing <= found

    def words_in_history(self) -> set[str]:
        words = set(WORD.findall(self.box))
        for key in ("down", "up"):
            for _ in range(self.entered_count + len(self.written_for) + 1):
                self.press(key)
                words.update(WORD.findall(self.box))
        return words


class FullScreenMachine(InputMachine):
    def __init__(self) -> None:
        super().__init__()
        self.ui = ScreenDriver(self.node, size=(80, 6))
        self.session = self.ui.session
        self.node.receive_message("@bob", "bob", "hello")
        self.node.receive_message("#ops", "bob", "hello")
        self.ui.refresh()

    def press_ahead(self, *keys: str) -> None:
        self.ui.press_ahead(*keys)

    def apply_typeahead(self) -> None:
        self.ui.press_ahead("focus in")

    def handle_responses(self) -> None:
        self.ui.refresh()

    def set_connected(self, *, is_connected: bool) -> None:
        if is_connected:
            self.ui.reconnect()
        else:
            self.ui.disconnect()

    @rule(key=st.sampled_from(["meta 1", "meta 2", "meta 3", "ctrl n", "ctrl p"]))
    def switch(self, key: str) -> None:
        self.press(key)

    @precondition(lambda self: self.box)
    @rule()
    def press_ctrl_c(self) -> None:
        self.press("ctrl c")

    @rule(
        open_key=st.sampled_from(["f1", "ctrl r", "meta g", "meta c"]),
        close_key=st.sampled_from(["esc", "ctrl c", "meta 1"]),
    )
    def open_and_close_panel(self, open_key: str, close_key: str) -> None:
        self.press(open_key, "o", close_key)

    @precondition(lambda self: not self.box and self.conversation != "@bob")
    @rule()
    def close_conversation(self) -> None:
        self.press(*"/part", "enter")


class PlainMachine(InputMachine):
    def __init__(self) -> None:
        super().__init__()
        self.chat = SessionDriver(self.node)
        self.session = self.chat.session
        self.editor = LineEditor(self.session)

    def press_ahead(self, *keys: str) -> None:
        text = "".join(TERMINAL_SEQUENCES.get(key, key) for key in keys)
        self.editor.feed(text.encode())

    def apply_typeahead(self) -> None:
        self.editor.apply_typeahead()

    def handle_responses(self) -> None:
        self.chat.refresh()
        self.apply_typeahead()

    def set_connected(self, *, is_connected: bool) -> None:
        if is_connected:
            self.chat.reconnect()
        else:
            self.chat.disconnect()


TestFullScreenInput: Any = pytest.mark.full(FullScreenMachine.TestCase)
TestFullScreenInput.settings = settings(stateful_step_count=40, max_examples=50)
TestPlainInput: Any = pytest.mark.full(PlainMachine.TestCase)
TestPlainInput.settings = settings(stateful_step_count=40, max_examples=50)
