"""
Decide how long storage holds replies whose parents are not visible.

A parent may never appear: it may have expired, or predate the reader's invitation to a
private room. The node cannot tell such a parent from a slow one, so it waits while it
is still catching up, and then shows the remaining replies with the ``gap`` flag.
"""

from math import inf

from gossipchat.chat.protocol.core.state import ChatState

BACKFILL_WAIT = 10.0
"""Seconds for which replies are held after the latest backfilled entry, or after a
restart. This allows for one request that times out and is repeated."""

MAX_REPLY_WAIT = 300.0
"""Seconds after which replies are shown even if the node is still catching up. A
malicious member could otherwise prolong the wait forever."""


class ReplyWait:
    """
    The deadline until which storage holds back replies whose parents are missing.

    One shared deadline lets storage release the replies in key order, so that
    only the first reply in a chain is shown without its parent.
    """

    def __init__(self, state: ChatState) -> None:
        self._state = state
        self._started_at = inf
        self._extended_until = -inf

    @property
    def deadline(self) -> float:
        """The monotonic time at which the wait ends, or infinity if nothing is held."""
        if self._started_at == inf or self._state.config.reply_wait <= 0:
            return self._started_at
        backfill_ends_at = self._state.log.last_backfill_at + BACKFILL_WAIT
        quiet_at = max(self._extended_until, backfill_ends_at)
        return min(quiet_at, self._started_at + MAX_REPLY_WAIT)

    @property
    def is_waiting(self) -> bool:
        """Whether any reply is being held back until its parent arrives."""
        return self._started_at != inf

    def extend(self, seconds: float | None = None) -> None:
        """
        Wait at least ``seconds`` from now for the parents of held replies.

        The default is ``ChatConfig.reply_wait``. ``MAX_REPLY_WAIT`` still limits the
        total wait.
        """
        state = self._state
        if seconds is None:
            seconds = state.config.reply_wait
        self._started_at = min(self._started_at, state.now)
        self._extended_until = max(self._extended_until, state.now + seconds)

    def finish(self) -> None:
        """Record that no reply is waiting for its parent any longer."""
        self._started_at = inf
