"""Fixtures for the store's tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.unit.storage.builders import BlockingStorage, open_storage


@pytest.fixture
def store(tmp_path: Path) -> Iterator[BlockingStorage]:
    """Open an empty store."""
    with open_storage(tmp_path / "chat.db") as store:
        yield store
