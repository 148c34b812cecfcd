"""
A file that an older program has written.
"""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

from gossipchat.node.log_events import StoreSetAside
from gossipchat.store.database import FORMAT
from gossipchat.store.repair import salvage
from tests.store.builders import opened, pen, said


def test_a_file_of_an_older_program_is_set_aside_and_read(tmp_path: Path) -> None:
    """What was said is signed, whatever tables it was in; nothing is deleted."""
    path, ann = tmp_path / "chat.db", pen()
    with opened(path) as kept:
        kept.put(ann.compose([said("first words")]))
    with closing(sqlite3.connect(path)) as older:
        older.execute(f"PRAGMA user_version = {FORMAT - 1}")
    with opened(path) as kept:
        aside = kept.opening.aside
        assert aside is not None and aside.name.startswith("chat.db.old-")
        assert kept.opening.salvage_from == aside
        told = str(StoreSetAside(aside, is_old=kept.opening.is_old))
        assert "of an older gossipchat" in told
    (run,) = salvage(aside, 0, 1_000_000).runs
    assert run.feed == ann.feed
