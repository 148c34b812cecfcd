"""Find the alert storms in a timeline. The web UI's ``storms.js`` has the same rule."""

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta

from gossipchat.api import schema

MIN_ALERTS = 10
MAX_INTERVAL = timedelta(seconds=60)


def folded_ranges(messages: Sequence[schema.Message | None]) -> Iterator[range]:
    """
    Yield the indexes of the alerts that share a row: all but the last of each storm.

    None stands for an item that is not a message.
    """
    start = 0
    for index, message in enumerate(messages):
        following = messages[index + 1] if index + 1 < len(messages) else None
        if message and following and _continues_storm(message, following):
            continue
        if index + 1 - start >= MIN_ALERTS:
            yield range(start, index)
        start = index + 1


def _continues_storm(previous: schema.Message, message: schema.Message) -> bool:
    if not _can_fold(previous) or not _can_fold(message):
        return False
    sent = datetime.fromisoformat(message.time)
    return abs(sent - datetime.fromisoformat(previous.time)) < MAX_INTERVAL


def _can_fold(message: schema.Message) -> bool:
    # An alert that someone has responded to stays in view.
    has_response = message.reactions or message.replies or message.pinned_by
    return message.is_alert and not has_response
