"""
The messages between a program and its member's process.

Both ends run the same release, so the format can change freely.
"""

from __future__ import annotations

import sys
import time
from typing import Any, Generic, TypeVar

import msgpack
import msgspec
from msgspec import Struct

from gossipchat.base import errors
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.handover.events import Command, News
from gossipchat.cluster.kv.events import Write
from gossipchat.cluster.member.changes import Change, UserEvent
from gossipchat.cluster.membership.events import Member
from gossipchat.cluster.requests.events import Call, Task
from gossipchat.cluster.requests.messages import RequestOutcome
from gossipchat.cluster.wire.frames import Row
from gossipchat.library.broadcasts.message import BroadcastMessage
from gossipchat.library.options import MemberOptions
from gossipchat.library.stages import LifeStage

T = TypeVar("T")

MAX_COPIED_BYTES = 2048
"""Size up to which a copy of a payload costs no more than the rest of its call."""


class _Message(Struct, tag=True, array_like=True):
    pass


class ErrorRecord(_Message):
    """An exception, without its traceback."""

    class_name: str
    text: str
    attributes: dict[str, str | int | float | bool | None]

    @classmethod
    def of(cls, error: BaseException) -> ErrorRecord:
        """Describe an error as the nearest of its classes that the library exports."""
        if not isinstance(error, errors.GossipChatError):
            return cls(type(error).__name__, str(error), {})
        name = next(
            each.__name__
            for each in type(error).__mro__
            if each.__module__ == errors.__name__
        )
        attributes = {
            attribute: value
            for attribute, value in vars(error).items()
            if isinstance(value, str | int | float | None)
        }
        return cls(name, str(error), attributes)

    def to_error(self) -> Exception:
        """Return a new exception like the one that was described."""
        error_class = getattr(errors, self.class_name, None)
        if error_class is None:
            return errors.GossipChatError(f"{self.class_name}: {self.text}")
        # The classes' constructors take different arguments.
        error: Exception = error_class.__new__(error_class)
        error.args = (self.text,)
        vars(error).update(self.attributes)
        return error


# --- From the program: questions, each of which gets an ``Answer`` --------------------


class StartMember(_Message):
    """Start the member."""


class AwaitReports(_Message):
    """Answer after everything that the earlier messages have caused."""


class Invoke(_Message):
    """Call a method of ``Operations``."""

    method: str
    args: tuple[Any, ...]
    """These have been checked against the method's annotations."""
    kwargs: dict[str, Any]
    timeout: float | None = None
    """The call's time limit, if it has one. Only the program uses it."""


class LoadStore(_Message):
    """Wait for the key-value store, and report its rows from then on."""

    seconds: float | None
    require: tuple[str, ...]
    stale: bool


class WriteKey(_Message):
    """Write to the key-value store."""

    write: Write


class SendCall(_Message):
    """Send a request."""

    call: Call
    asked_at: float = msgspec.field(default_factory=time.monotonic)
    """When the call's timeout began, on a clock that both processes share."""

    def expired_error(self) -> errors.WaitTimeoutError:
        """Return the error for a call whose time is up before the member gets it."""
        return errors.WaitTimeoutError(
            f"request {self.call.name!r} got no reply within {self.call.timeout:g} s;"
            " it was not run, and was waiting for its turn"
        )


class WriteBroadcasts(_Message):
    """Write broadcasts. The answer has the IDs of those on disk, even with an error."""

    topic: str
    payloads: tuple[bytes, ...]


class OpenCursor(_Message):
    """Begin to read the log."""

    cursor: int
    since: int | None
    allow_gap: bool
    began_ms: int


class SetHandler(_Message):
    """Register a handler, or with a concurrency of None, unregister it."""

    name: str
    concurrency: int | None


Question = (
    StartMember
    | AwaitReports
    | Invoke
    | LoadStore
    | WriteKey
    | SendCall
    | WriteBroadcasts
    | OpenCursor
    | SetHandler
)


class Ask(_Message):
    """A numbered question."""

    number: int
    question: Question
    is_direct: bool
    """Whether the caller's thread is waiting for the answer on the direct socket."""


# --- From the program: everything else ------------------------------------------------


class Configure(_Message):
    """Create the member. This is the first message."""

    options: MemberOptions


class FirstPayloads(_Message):
    """A part of a large ``WriteBroadcasts``, which follows under the same number."""

    number: int
    payloads: tuple[bytes, ...]


class StopWaiting(_Message):
    """Cancel a question."""

    number: int


class DrainMember(_Message):
    """Announce the leave, and keep running."""


class StopMember(_Message):
    """Leave or abort."""

    is_graceful: bool


class ReadCursor(_Message):
    """Send a cursor's next ``CursorPage`` as soon as there is one."""

    cursor: int


class CloseCursor(_Message):
    """Forget a cursor."""

    cursor: int


class SubscriptionEnded(_Message):
    """A callback's subscription to broadcasts has failed."""

    error: ErrorRecord


class TakeTask(_Message):
    """The program is ready for a task that it was offered."""

    task: int


class EndTask(_Message):
    """A handler has ended."""

    task: int
    outcome: RequestOutcome
    data: bytes | None


class KeyCommand(_Message):
    """A command for the handover."""

    command: Command


class ProgramPong(_Message):
    """The answer to ``ProgramPing``."""


ToChild = (
    Ask
    | Configure
    | FirstPayloads
    | StopWaiting
    | DrainMember
    | StopMember
    | ReadCursor
    | CloseCursor
    | SubscriptionEnded
    | TakeTask
    | EndTask
    | KeyCommand
    | ProgramPong
)


# --- From the child -------------------------------------------------------------------


class Answer(_Message):
    """The result of a question, whose asker knows the type of ``value``."""

    number: int
    value: Any = None
    error: ErrorRecord | None = None

    def result(self, value_type: Any = Any) -> Any:
        """Return the value, or raise the error."""
        if self.error is not None:
            raise self.error.to_error()
        return msgspec.convert(self.value, value_type)


class OwnIdentity(_Message):
    """The program's own member."""

    name: NodeName
    key: AuthorKey
    address: Address


class StageReport(_Message):
    """The attributes of the member's ``Lifecycle``, after any of them has changed."""

    stage: LifeStage
    member: OwnIdentity | None
    has_started: bool
    has_joined: bool
    has_only_copy: bool
    failure_reason: str | None


class SnapshotsReport(_Message):
    """The members that have changed. None stands for one that was removed."""

    members: dict[NodeName, Member | None]


class RowsReport(_Message):
    """The store's rows that have changed, and its runs if those have."""

    rows: list[Row]
    removed: list[str]
    runs: list[int] | None


class CandidatesReport(_Message):
    """A ``CandidateUpdate``."""

    members: dict[NodeName, dict[str, str] | None]


class KeyNews(_Message):
    """What the handover has to tell the program."""

    news: News


class ChangeReport(_Message):
    """A change to the member list."""

    change: Change


class EventReport(_Message):
    """A user event."""

    event: UserEvent


class LogReport(_Message):
    """A line of the member's log."""

    level: str
    text: str


class NewsMissed(_Message):
    """The program has read nothing for so long that reports were dropped."""

    candidates: dict[NodeName, dict[str, str]]
    """The tags of every member that can own keys."""


class CursorPage(_Message):
    """A cursor's next broadcasts, gaps or failure."""

    cursor: int
    items: list[tuple[BroadcastMessage | None, ErrorRecord | None]]


class OfferTask(_Message):
    """A task is due. It is the program's once ``RunTask`` has followed ``TakeTask``."""

    task: int


class RunTask(_Message):
    """Run a handler. The deadline is on the clock of ``time.monotonic``."""

    task: int
    content: Task


class ProgramPing(_Message):
    """Check that the program still reads its messages."""


class MemberEnded(_Message):
    """The member has stopped. The child exits when the program closes the socket."""

    loss: ErrorRecord | None


ToProgram = (
    Answer
    | StageReport
    | SnapshotsReport
    | RowsReport
    | CandidatesReport
    | KeyNews
    | ChangeReport
    | EventReport
    | LogReport
    | NewsMissed
    | CursorPage
    | OfferTask
    | RunTask
    | ProgramPing
    | MemberEnded
)


# --- Encoding -------------------------------------------------------------------------

_LENIENT = b"\xc1"
"""Starts a message that only the slower library can decode. MessagePack never uses this
byte. Names and tags can have surrogates, which msgspec rejects."""


def encode_message(message: ToChild | ToProgram) -> bytes:
    """Encode a message."""
    try:
        return msgspec.msgpack.encode(message, enc_hook=_plain)
    except (UnicodeError, OverflowError):
        plain = msgspec.to_builtins(message, builtin_types=[bytes], enc_hook=_plain)
        packed: bytes = msgpack.packb(
            plain, default=_nearest_float, unicode_errors="surrogatepass"
        )
        return _LENIENT + packed


class MessageDecoder(Generic[T]):
    """Decodes the messages of one direction."""

    def __init__(self, message_type: Any) -> None:
        self._decoder = msgspec.msgpack.Decoder(message_type)

    def decode(self, data: bytes) -> T:
        """Decode a message, and check its types."""
        message: T
        if data.startswith(_LENIENT):
            plain = msgpack.unpackb(data[1:], unicode_errors="surrogatepass")
            message = msgspec.convert(plain, self._decoder.type)
        else:
            message = self._decoder.decode(data)
        return message


def _nearest_float(number: int) -> float:
    """Convert an integer that has too many bits for MessagePack."""
    return float(max(-sys.float_info.max, min(number, sys.float_info.max)))


def _plain(value: object) -> object:
    """Convert an argument whose class is derived from a builtin one."""
    if isinstance(value, str):
        return str.__str__(value)
    bases: tuple[type, ...] = (int, float, bytes)
    for base in bases:
        if isinstance(value, base):
            return base(value)
    raise TypeError(f"cannot pass {type(value).__name__} to the member's process")
