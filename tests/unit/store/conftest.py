"""What tests of the store begin with."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.unit.store.builders import BlockingStore, open_store


@pytest.fixture
def kept(tmp_path: Path) -> Iterator[BlockingStore]:
    """A new store."""
    with open_store(tmp_path / "chat.db") as kept:
        yield kept
