"""
Generative tests of input handling in both modes of the terminal UI.

Hypothesis presses real keys in any order, while the node refuses messages, responds
late, restarts and reports nick changes. Every word that is typed is unique, so the test
can follow it. Two properties must always hold:

- A word reaches only the recipient that it was written for.
- A word that the user has not deleted has been sent, or can still be recovered.
"""

import re
from typing import Any

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule
from msgspec.structs import replace

from gossipchat.errors import RefusedError
from gossipchat.tui.commands import ChatSession
from gossipchat.tui.plain import LineEditor
from tests.fakes import FakeNode
from tests.unit.tui.screen_driver import FakeClient, ScreenDriver, paste_keys

WORD = re.compile(r"w\d+x")
DIRECT_MESSAGE = re.compile(r"/msg (bob|carol)")

MISTYPED_COMMANDS = ("/mgs bob ", "\\msg bob ", "/ msg bob ", " ./msg bob ")
NOBODY = "nobody"
"""The recipient of words in a mistyped command, which must never be sent."""

MAX_HISTORY_STEPS = 250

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
    """Ignore Bob's nick changes, which append digits to his nick."""
    return conversation.rstrip("0123456789")


class InputMachine(RuleBasedStateMachine):
    """The rules and invariants that apply to both modes."""

    session: ChatSession

    def __init__(self) -> None:
        super().__init__()
        self.node = FakeNode()
        self.is_connected = True
        self.written_for: dict[str, str] = {}
        self.written_in: dict[str, str] = {}
        self.deleted: set[str] = set()

    def press(self, *keys: str) -> None:
        """Press keys, given by their urwid names, without handling any responses."""
        raise NotImplementedError

    def handle_responses(self) -> None:
        raise NotImplementedError

    def set_connected(self, *, is_connected: bool) -> None:
        raise NotImplementedError

    def go_to(self, conversation: str) -> None:
        raise NotImplementedError

    @property
    def box(self) -> str:
        return self.session.draft.text

    @property
    def conversation(self) -> str:
        return identity(re.split("[ >]", self.session.prompt)[0])

    def new_word(self, preceding_text: str = "") -> str:
        """Create a word, and record who the user believes will receive it."""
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

    @precondition(lambda self: not self.box)
    @rule(room=st.sampled_from(["#lobby", "#ops", "&club"]))
    def join(self, room: str) -> None:
        self.press(*f"/join {room}", "enter")
        assert self.conversation == room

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
                conversations.setdefault(word, set()).add(identity(str(message.room)))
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
        """Check that the history keys lead to every word that has not been sent."""
        if not self.is_connected:
            self.set_connected(is_connected=True)
        self.handle_responses()
        self.words_reach_only_their_recipient()
        for conversation in sorted({self.written_in[w] for w in self.unsent_words}):
            found: set[str] = set()
            for name in self.names_of(conversation):
                self.go_to(name)
                found.update(self.words_in_history())
            missing = {
                w for w in self.unsent_words if self.written_in[w] == conversation
            }
            assert missing <= found

    def names_of(self, conversation: str) -> list[str]:
        """Return the names under which the UI shows a conversation."""
        return [conversation]

    def words_in_history(self) -> set[str]:
        words = set(WORD.findall(self.box))
        for key in ("down", "up"):
            for _ in range(MAX_HISTORY_STEPS):
                self.press(key)
                words.update(WORD.findall(self.box))
        return words


class FullScreenMachine(InputMachine):
    def __init__(self) -> None:
        super().__init__()
        self.bob = self.node.add_user("bob", "bob")
        self.ui = ScreenDriver(self.node, size=(80, 6))
        self.session = self.ui.session
        self.rename_count = 0
        self.node.receive_message("@bob", "bob", "hello")
        self.node.receive_message("#ops", "bob", "hello")
        self.ui.refresh()

    def press(self, *keys: str) -> None:
        self.ui.press_ahead(*keys)

    def handle_responses(self) -> None:
        self.ui.refresh()

    def set_connected(self, *, is_connected: bool) -> None:
        if is_connected:
            self.ui.reconnect()
        else:
            self.ui.disconnect()

    def go_to(self, conversation: str) -> None:
        self.ui.session.do_go(conversation)

    def names_of(self, conversation: str) -> list[str]:
        # A message to Bob's former nick opens a second conversation.
        open_names = self.ui.session.conversations.by_name
        matches = [name for name in open_names if identity(name) == conversation]
        return matches or [conversation]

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

    @precondition(lambda self: self.is_connected)
    @rule()
    def bob_changes_nick(self) -> None:
        # The fake node identifies the peer only in messages that it receives.
        self.handle_responses()
        self.node.receive_message(f"@{self.bob.nick}", "bob", "hello")
        self.rename_count += 1
        self.bob = self.node.update_user(
            replace(self.bob, nick=f"bob{self.rename_count}")
        )
        self.respond()


class PlainMachine(InputMachine):
    def __init__(self) -> None:
        super().__init__()
        self.client = FakeClient(self.node)
        self.session = ChatSession(self.client.send, self.client.hello)
        self.editor = LineEditor(self.session)

    def press(self, *keys: str) -> None:
        text = "".join(TERMINAL_SEQUENCES.get(key, key) for key in keys)
        self.editor.feed(text.encode())

    def handle_responses(self) -> None:
        while not self.client.is_down and self.client.has_buffered_responses:
            for response in self.client.receive():
                self.session.handle_response(response)

    def set_connected(self, *, is_connected: bool) -> None:
        self.client.is_down = not is_connected
        if is_connected:
            self.client.reconnect()
            self.session.resume()

    def go_to(self, conversation: str) -> None:
        self.session.do_join(conversation)


TestFullScreenInput: Any = FullScreenMachine.TestCase
TestFullScreenInput.settings = settings(stateful_step_count=40)
TestPlainInput: Any = PlainMachine.TestCase
TestPlainInput.settings = settings(stateful_step_count=40)
