"""Place the losses and returns of contact among a conversation's messages."""

from collections.abc import Sequence
from datetime import datetime, timedelta

from gossipchat.api import schema

MAX_CLOCK_ERROR = timedelta(minutes=5)
"""Error up to which a node shows a sender's time as it is."""

BACKLOG_TIME = timedelta(seconds=30)
"""Time after a return of contact in which the delayed messages arrive."""


def count_messages_above(
    moment: schema.OutageMoment, messages: Sequence[schema.Message]
) -> int:
    """
    Return how many of some messages, which are in display order, precede a moment.

    This goes by arrivals, so that a sender's wrong clock moves no message into or out
    of an outage. The web UI does the same in ``rows.js``.
    """
    count = len(messages)
    while count and messages[count - 1].arrived >= moment.time:
        count -= 1
    while count < len(messages) and _was_written_before(messages[count], moment):
        count += 1
    return count


def _was_written_before(message: schema.Message, moment: schema.OutageMoment) -> bool:
    """Judge a message that arrived after a moment."""
    time = datetime.fromisoformat(moment.time)
    is_backlog = datetime.fromisoformat(message.arrived) <= time + BACKLOG_TIME
    if not message.is_delayed:
        is_old = datetime.fromisoformat(message.time) < time - MAX_CLOCK_ERROR
        return is_old and (is_backlog or not moment.is_restored)
    if moment.time == moment.since:
        return False
    return (moment.is_restored and is_backlog) or message.time < moment.time
