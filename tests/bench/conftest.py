"""Fixtures for the tests of the benchmarks."""

import signal
from collections.abc import Iterator

import pytest


@pytest.fixture
def restore_signal_handlers() -> Iterator[None]:
    """Restore the signal handlers after a benchmark network has replaced them."""
    signums = (signal.SIGTERM, signal.SIGHUP)
    handlers = {signum: signal.getsignal(signum) for signum in signums}
    yield
    for signum, handler in handlers.items():
        signal.signal(signum, handler)
