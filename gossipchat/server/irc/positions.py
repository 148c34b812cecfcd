"""
Remember the last message that each client has received, so that it can resume there.

A client is identified by its session, which means by its password. Its position is the
``since`` of a ``tail`` request. A time would not do, because a message that arrives
after a partition has an old one.
"""

from gossipchat.api.schema import MessageId
from gossipchat.base.containers import BoundedDict
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.server.data_files import IRC_POSITIONS_FILE
from gossipchat.server.irc.output import Output
from gossipchat.server.irc.protocol import Reply, is_number

SAVE_DELAY = 5.0
"""Seconds for which changes are collected, and which a crash can therefore lose."""

MAX_SHOWN_EARLY = 4096

MAX_POSITION_DIGITS = 15


class Positions:
    """
    The positions of all clients.

    Attributes:
        shown_early: The latest messages that a client displayed before its stream got
            to them, mostly because it sent them. The keys start with its session.
    """

    def __init__(self, node: ChatNode) -> None:
        files = node.member.files
        self._accounts = node.accounts
        self._by_session: dict[str, int] = (
            files.read(IRC_POSITIONS_FILE, dict[str, int]) or {}
        )
        self._first_n = node.storage.stored.first_n
        self._file = files.mirror(IRC_POSITIONS_FILE, self._of_current_sessions)
        self.shown_early = BoundedDict[tuple[str, MessageId], None](MAX_SHOWN_EARLY)

    def get(self, session: str) -> int | None:
        """Return a client's position, or None if it has never connected."""
        return self._by_session.get(session)

    def put(self, session: str, n: int) -> None:
        """Set a client's position."""
        self._by_session[session] = max(n, self._first_n)
        self._file.changed(delay=SAVE_DELAY)

    def is_lost(self, session: str) -> bool:
        """Return whether a client's position is from a database that was replaced."""
        return self._by_session.get(session, self._first_n) < self._first_n

    def flush(self) -> None:
        """Start writing any pending changes."""
        self._file.try_to_flush()

    def _of_current_sessions(self) -> dict[str, int]:
        ids = {session.id for session in self._accounts.sessions()}
        self._by_session = {id: n for id, n in self._by_session.items() if id in ids}
        return dict(self._by_session)


class Cursor:
    """
    Advance one client's position as it confirms messages.

    Writing a line proves nothing, because a dead connection accepts output for minutes.
    Messages are therefore followed by a PING with their position, which the client
    returns in its PONG.
    """

    def __init__(self, positions: Positions, session: str, output: Output) -> None:
        self._positions = positions
        self._session = session
        self._output = output
        self._needs_ping = False
        self._awaited: int | None = None
        """The position in the latest PING, until it has been answered."""
        self._reached = 0

    @property
    def saved(self) -> int | None:
        """The confirmed position, or None if the client has never connected."""
        return self._positions.get(self._session)

    @property
    def is_lost(self) -> bool:
        """Whether ``saved`` is from a database that has since been replaced."""
        return self._positions.is_lost(self._session)

    def advance(self, n: int, *, was_sent: bool) -> None:
        """Move past a message that was either sent to the client or skipped."""
        self._reached = n
        self._needs_ping |= was_sent
        if not self._needs_ping and self._awaited is None:
            self._positions.put(self._session, n)

    def request_confirmation(self) -> None:
        """Send a PING, if any message has been sent since the previous one."""
        if self._needs_ping:
            self._needs_ping = False
            self._awaited = self._reached
            self._output.send(Reply("PING", [str(self._reached)], source=""))

    def confirm(self, token: str) -> None:
        """Handle the token of a PONG. A false one harms only the client itself."""
        is_position = is_number(token) and len(token) <= MAX_POSITION_DIGITS
        if self._awaited is None or not is_position:
            return
        self._positions.put(self._session, int(token))
        if int(token) == self._awaited:
            self._awaited = None
            self.advance(self._reached, was_sent=False)

    def mark_shown(self, message: MessageId) -> None:
        """Record that the client has displayed a message ahead of its stream."""
        self._positions.shown_early.put((self._session, message), None)

    def was_shown(self, message: MessageId) -> bool:
        """Return whether ``mark_shown`` has been called for a message."""
        return (self._session, message) in self._positions.shown_early
