"""Fixtures for the storage tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.unit.chat.storage.builders import BlockingStorage, open_storage


@pytest.fixture
def storage(tmp_path: Path) -> Iterator[BlockingStorage]:
    """Open an empty database."""
    with open_storage(tmp_path / "chat.db") as storage:
        yield storage
