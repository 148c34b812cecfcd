"""
A process that writes a run for each line of its input, to be traced.

    python -m tests.unit.store.talker PATH own|others

First it says ``open``. Then each line is a batch that the store has acknowledged: the
epoch, the last seq, the arrival number of the first entry; or ``refused`` and why.
"""

import os
import sys
from pathlib import Path

from gossipchat.errors import StoreError
from tests.unit.store.builders import make_author, make_entry, open_store


def main(path: str, whose: str) -> None:
    author = make_author()
    with open_store(Path(path)) as kept:
        tell("open")
        for _ in sys.stdin:
            run = author.compose([make_entry(f"{author.next_seq}")])
            try:
                first_n = kept.put(run, own=whose == "own").first_n
                tell(f"{run.feed.epoch} {run.last} {first_n}")
            except StoreError as problem:
                author.roll_back(run)
                tell(f"refused {problem}")


def tell(what: str) -> None:
    """In one write, so that a trace shows it as one."""
    os.write(1, f"{what}\n".encode())


if __name__ == "__main__":
    main(*sys.argv[1:])
