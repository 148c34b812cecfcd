"""
The exceptions that gossipchat raises.

An exception's class says what to do about it: change the program (``UsageError``), try
again later (``RefusedError``), or decide whether to keep waiting
(``WaitTimeoutError``). None of these is a kind of another. Other nodes cause a
``PeerError``, and the disk a ``StorageError``. The messages are written to be shown to
users.
"""

import reprlib
from collections.abc import Iterator
from contextlib import contextmanager

from gossipchat.base.stability import Provisional, Stable


class GossipChatError(Exception):
    """
    Base class for all expected errors. The message can be shown to a user.

    Args:
        option: The option that the message suggests changing, such as ``listen``. The
            message does not spell it, because the library calls it an argument.
    """

    def __init__(self, *args: object, option: str | None = None) -> None:
        super().__init__(*args)
        self.option = option

    def __reduce__(self) -> tuple[object, ...]:
        # The default calls the class with ``args``, which not every subclass accepts.
        # A process pool needs this to report a worker's error.
        return _blank_error, (type(self),), {"args": self.args, **vars(self)}


class UsageError(GossipChatError):
    """The request is invalid, so repeating it cannot help. No state was changed."""


class ConfigError(UsageError):
    """A setting has an invalid value."""

    def __init__(self, setting: str, value: object, requirement: str) -> None:
        """
        Build the error message.

        Args:
            setting: The name of the setting.
            value: The invalid value.
            requirement: A phrase that follows "but it", such as "must be positive".
        """
        super().__init__(f"{setting} = {short_repr(value)}, but it {requirement}")


class TooLargeError(UsageError):
    """A message exceeds the size limit."""


class AddressUnavailableError(UsageError):
    """
    The address is not assigned to this host.

    If the host is still booting, the address may become available later.
    """


class RefusedError(GossipChatError):
    """A request cannot be carried out now, but may be later. No state was changed."""

    is_from_library = False
    """Whether a call to the library raised this, and not the program itself."""


class PermanentRefusalError(RefusedError):
    """
    This run of the member will never carry out the request.

    The API and the command line report everything that a node rejects as a refusal. The
    library raises ``UsageError`` instead, so that a program does not retry forever.
    """


class UnfinishedRequestError(RefusedError):
    """
    The member stopped during a request, which may have taken effect.

    The API reports a refusal, and the library raises a plain ``GossipChatError``.
    """


class NotMountedError(RefusedError):
    """A data directory that should exist is missing or empty. It may appear later."""


class NodeNotRunningError(RefusedError):
    """No node is running in the given data directory."""


class NodeStartingError(RefusedError):
    """A node has locked the data directory, but does not accept clients yet."""


class NodeStoppedError(RefusedError):
    """The node closed the connection to this client."""


class UnsupportedError(RefusedError):
    """The request is unknown or is not implemented in this version."""


class NoReachableMemberError(RefusedError):
    """The request needs a member that accepts connections, and none is alive."""


class NoTeamError(RefusedError):
    """The request needs a team, but this node has not created or joined one yet."""


class ConfirmationNeededError(RefusedError):
    """The request has a consequence that the user has not agreed to yet."""


class UnknownPersonError(RefusedError):
    """No known person has the given nick or ID."""


class AmbiguousHandleError(RefusedError):
    """Several people claim the given handle, and it belongs to none of them."""


class HandleTakenError(RefusedError):
    """Another person has the handle, or one that looks like it."""


class ChangedKeyError(RefusedError):
    """A known handle has appeared with a new key that has not been accepted."""


class RateLimitError(RefusedError):
    """
    A user is sending messages faster than the rate limit allows.

    Attributes:
        retry_after: Seconds until the next message will be accepted.
    """

    retry_after: Stable[float]

    def __init__(self, message: str, retry_after: float) -> None:
        """Record how long the user has to wait."""
        super().__init__(message)
        self.retry_after = retry_after


class WaitTimeoutError(GossipChatError, TimeoutError):
    """A wait has timed out. The member keeps trying to join, load or replicate."""


class RemoteError(GossipChatError):
    """
    A request's handler has run, and has raised an exception or returned too much.

    Attributes:
        member: The name of the member that ran it.
    """

    member: Provisional[str]

    def __init__(self, *args: object, member: str = "") -> None:
        super().__init__(*args)
        self.member = member


class RequestLostError(GossipChatError):
    """
    A request's target failed, or was cut off, after its handler may have begun.

    Attributes:
        member: The name of that member.
    """

    member: Provisional[str]

    def __init__(self, *args: object, member: str = "") -> None:
        super().__init__(*args)
        self.member = member


class PartialBroadcastError(GossipChatError):
    """
    ``broadcast_many`` failed after it had stored some of the payloads.

    The reason is the exception's ``__cause__``.

    Attributes:
        sent_count: How many of the first payloads are known to be on disk.
    """

    sent_count: Stable[int]

    def __init__(self, *args: object, sent_count: int = 0) -> None:
        super().__init__(*args)
        self.sent_count = sent_count


class BroadcastLostError(GossipChatError):
    """Retention has deleted a broadcast before any other member had confirmed it."""


class WriteLostError(GossipChatError):
    """A member without a data directory has left with the only copy of a write."""


class ForkedError(UsageError):
    """A member was used in a child of the process that started it."""


class SlowConsumerError(GossipChatError):
    """A subscriber read too slowly, so its buffer overflowed and it missed events."""


class PositionError(GossipChatError):
    """
    A stream cannot continue from a position, because something may be missing.

    Attributes:
        position: The value to pass as ``since`` to go on with the broadcasts that
            remain. It is 0 if the old position is not one of this data directory's, and
            in an error from ``gossipchat.client``.
    """

    position: Stable[int]

    def __init__(
        self, *args: object, position: int = 0, is_history: bool = False
    ) -> None:
        super().__init__(*args)
        self.position = position
        # Whether only the history is missing, which a new member leaves out by design.
        self.is_history = is_history


class PeerError(GossipChatError):
    """Another node misbehaved or could not be reached. Its input is dropped."""


class DecodeError(PeerError):
    """
    Input is malformed, exceeds a limit or fails authentication.

    Attributes:
        where: The field or protocol layer that could not be decoded.
    """

    def __init__(self, where: str, actual: object, expected: str) -> None:
        """Build a message of the form "where: got actual, expected ..."."""
        super().__init__(f"{where}: got {short_repr(actual)}, expected {expected}")
        self.where = where


class KeyMismatchError(DecodeError):
    """The two nodes have different cluster keys, or only one of them has a key."""

    def __init__(self, where: str, message: str) -> None:
        """
        Use ``message`` as it is, without the "got ..., expected ..." format.

        That format suggests corrupt input, but a wrong key is a common setup mistake.
        """
        PeerError.__init__(self, message)
        self.where = where


class StalledError(PeerError):
    """A connection was given up before the peer had sent what it had to."""


class UnreachableError(PeerError):
    """
    A connection could not be established, or it ended without a response.

    Attributes:
        refused: Whether the remote host refused the connection, which shows that no
            process is listening on the port.
    """

    def __init__(self, message: str, *, refused: bool = False) -> None:
        """Record whether the connection was refused."""
        super().__init__(message)
        self.refused = refused


class StorageError(GossipChatError):
    """The disk is full or failing, or the database is locked or unsupported."""


class NotPersistedError(StorageError, RefusedError):
    """A request was refused because its entry could not be written to disk."""


class StorageCorruptError(StorageError):
    """The database is corrupt."""


def check_data_format(path: str, version: int, *, supported: int) -> None:
    """Raise ``StorageError`` unless this release can read a file's format version."""
    if version != supported:
        writer = "a newer" if version > supported else "an older"
        raise StorageError(
            f"{path} has format {version} from {writer} gossipchat release, which this"
            f" release (format {supported}) cannot read. It has been left unchanged:"
            " run the release that wrote it",
            option="data",
        )


@contextmanager
def as_refusal() -> Iterator[None]:
    """
    Convert any ``UsageError`` raised in the ``with`` block to a ``RefusedError``.

    Scripts rely on exit status 1 when a node rejects the contents of a message. Wrap
    any validation that runs before the message is submitted, so that its errors give
    the same exit status.
    """
    try:
        yield
    except UsageError as exc:
        raise RefusedError(str(exc)) from None


def _blank_error(error_class: type[GossipChatError]) -> GossipChatError:
    return error_class.__new__(error_class)


class _ShortRepr(reprlib.Repr):
    # By default, reprlib builds the full repr of a bytes object before truncating it.
    repr_bytes = reprlib.Repr.repr_str


def short_repr(value: object, limit: int = 80) -> str:
    """Return the repr of a value, truncated to about ``limit`` characters."""
    # Truncate before calling repr(). Malicious input can be megabytes long, or nested
    # deeply enough to overflow the stack.
    try:
        if type(value) in (list, tuple, dict):
            text = _ShortRepr().repr1(value, level=2)
        elif isinstance(value, bytes | bytearray | str):
            text = repr(value[:limit])
        else:
            text = repr(value)
    except Exception:  # A program's ``__repr__`` can fail, and so can a huge integer's.
        text = object.__repr__(value)
    return text if len(text) <= limit else text[:limit] + "…"
