"""Fixtures for the store's tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.unit.storage.builders import BlockingStore, open_store


@pytest.fixture
def store(tmp_path: Path) -> Iterator[BlockingStore]:
    """Open an empty store."""
    with open_store(tmp_path / "chat.db") as store:
        yield store
