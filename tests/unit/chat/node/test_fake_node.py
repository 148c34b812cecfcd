"""Tests for ``FakeNode`` itself."""

import gc

from tests.fakes import FakeNode


def test_discarded_fake_node_releases_its_files() -> None:
    """The suite creates thousands, and ``select`` fails beyond 1,024 descriptors."""
    data_dir = FakeNode().member.settings.data

    gc.collect()

    assert not data_dir.exists()
