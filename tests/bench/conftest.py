"""Fixtures for the tests of the benchmarks."""

import signal
from collections.abc import Iterator

import pytest


@pytest.fixture
def restore_signal_handlers() -> Iterator[None]:
    """Restore the signal handlers that creating a benchmark network replaces."""
    signums = (signal.SIGTERM, signal.SIGHUP)
    handlers = {signum: signal.getsignal(signum) for signum in signums}
    yield
    for signum, handler in handlers.items():
        signal.signal(signum, handler)
