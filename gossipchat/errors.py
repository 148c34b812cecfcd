"""
Every error this package raises on purpose: our caller's (``UsageError``), a peer's
(``PeerError``) or the disk's (``StoreError``).

The text of each is what a person reads: where, what came, what would do.
"""

import reprlib


class GossipChatError(Exception):
    """Base of all errors raised on purpose; its text is made for people."""


class UsageError(GossipChatError):
    """Our caller's mistake; nothing has changed."""


class ConfigError(UsageError):
    """A setting outside its range: *where* = *what*, but it *needs*."""

    def __init__(self, where: str, what: object, needs: str) -> None:
        super().__init__(f"{where} = {what!r}, but it {needs}")


class AddressUnavailableError(UsageError):
    """An address that this machine does not have; when it starts, perhaps not yet."""


class RefusedError(UsageError):
    """A request that can't be granted now; nothing has changed."""


class NodeNotRunningError(RefusedError):
    """No node runs on the data directory that was named."""


class NodeStoppedError(RefusedError):
    """The node has closed the connection."""


class UnsupportedError(RefusedError):
    """This version can't do that: it is promised for later, or unknown."""


class NotAdmittedError(RefusedError):
    """A rule of a room keeps its user out."""

    def __init__(self, what: str, mode: str) -> None:
        self.mode = mode
        """The letter of that rule: b, i, k or l."""
        super().__init__(what)


class RateLimitError(RefusedError):
    """Said faster than one user may."""

    def __init__(self, what: str, retry_after: float) -> None:
        self.retry_after = retry_after
        """Seconds until the next one will be taken."""
        super().__init__(what)


class SlowConsumerError(UsageError):
    """A reader left unread more than is held for it: some of it is lost to it."""


class PeerError(GossipChatError):
    """A peer's mistake; its input is dropped and counted, nothing changes."""


class DecodeError(PeerError):
    """Bytes that are not what they should be: *where*: got *what*, want *wants*."""

    def __init__(self, where: str, what: object, wants: str) -> None:
        self.where = where
        super().__init__(f"{where}: got {short_repr(what)}, want {wants}")


class UnreachableError(PeerError):
    """A connection that could not be made, or brought nothing; in a sentence."""

    def __init__(self, what: str, *, refused: bool = False) -> None:
        self.refused = refused
        """Nothing listens there: its machine said so."""
        super().__init__(what)


class StoreError(GossipChatError):
    """The disk is full, failing, locked or of a newer version."""


class StoreCorruptError(StoreError):
    """The database does not hold any more what was written to it."""


class StoreOutdatedError(StoreCorruptError):
    """The database is sound, but of an older release, whose tables were others."""


class _ShortRepr(reprlib.Repr):
    repr_bytes = reprlib.Repr.repr_str


def short_repr(what: object, limit: int = 80) -> str:
    """*what* as it would print, cut to about *limit* characters."""
    # Cut before repr(): hostile input may be megabytes, or too deep for Python's stack.
    if type(what) in (list, tuple, dict):
        text = _ShortRepr().repr1(what, level=2)
    else:
        text = repr(what[:limit] if isinstance(what, bytes | bytearray | str) else what)
    return text if len(text) <= limit else text[:limit] + "…"
