"""Fixtures for the tests of the terminal UI."""

from collections.abc import Iterator

import pytest
import urwid

from tests.unit.server.conftest import served as served


@pytest.fixture(autouse=True)
def clear_canvas_cache() -> Iterator[None]:
    """Release the test's widgets, which would keep its nodes' files open."""
    yield
    urwid.CanvasCache.clear()
