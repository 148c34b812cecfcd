"""Keep Ctrl-C from being lost while modules are being imported."""

import signal
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def defer_interrupts() -> Iterator[None]:
    """
    Block SIGINT until the end of the ``with`` block.

    Python discards a ``KeyboardInterrupt`` that is raised in one of the import system's
    cleanup callbacks. A command such as ``tail --follow`` would then keep running.
    """
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
