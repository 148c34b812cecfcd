from collections.abc import Iterator

import pytest

from tests.integration.net import ManualReactor


@pytest.fixture
def net() -> Iterator[ManualReactor]:
    """A transport that has stopped leaves no socket and no timer behind."""
    made = ManualReactor()
    yield made
    made.opened.close()
    made.until(lambda: not made.getReaders() and not made.getWriters())
    made.advance(0)
    assert made.getDelayedCalls() == []
    assert made.failures == []
