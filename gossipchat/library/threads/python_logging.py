"""
Pass the log of a ``Cluster`` on to the ``gossipchat`` logger of Python's ``logging``.

gossipchat logs through ``twisted.logger``, which a program without Twisted need not
know about. Adding an observer leaves Twisted's logging for the program to set up.
"""

import logging
from functools import cache
from typing import Any

from twisted.logger import LogEvent, LogLevel, formatEvent, globalLogPublisher

from gossipchat.library.threads.member_thread import is_member_thread

LOGGER_NAME = "gossipchat"

LEVELS = {
    LogLevel.debug: logging.DEBUG,
    LogLevel.info: logging.INFO,
    LogLevel.warn: logging.WARNING,
    LogLevel.error: logging.ERROR,
    LogLevel.critical: logging.CRITICAL,
}


@cache
def forward_to_python_logging() -> None:
    """Start forwarding gossipchat's log events. Further calls have no effect."""
    observer: Any = _forward
    globalLogPublisher.addObserver(observer)


def is_for_program(event: LogEvent) -> bool:
    """Return whether gossipchat itself has logged an event."""
    package: str = event.get("log_namespace", "").partition(".")[0]
    return package == LOGGER_NAME


def _forward(event: LogEvent) -> None:
    level = LEVELS.get(event.get("log_level"), logging.INFO)
    # Twisted reports an unhandled error in a member's reactor under its own name.
    is_ours = is_for_program(event) or (level >= logging.ERROR and is_member_thread())
    logger = logging.getLogger(LOGGER_NAME)
    if is_ours and logger.isEnabledFor(level):
        failure = event.get("log_failure")
        exc_info = None
        if failure is not None:
            exc_info = (failure.type, failure.value, failure.getTracebackObject())
        logger.log(level, "%s", formatEvent(event), exc_info=exc_info)
