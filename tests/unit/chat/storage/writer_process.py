"""
A program for tests to run under strace. It persists one batch per line of input.

Usage: python -m tests.unit.chat.storage.writer_process PATH local|remote

The program prints "open" when storage is ready. For each batch, it then prints either
"stored" or "failed" followed by the error message.
"""

import os
import sys
from pathlib import Path

from gossipchat.base.errors import StorageError
from tests.unit.chat.storage.builders import make_author, make_entry, open_storage


def main(path: str, origin: str) -> None:
    author = make_author()
    with open_storage(Path(path)) as storage:
        report("open")
        for _ in sys.stdin:
            batch = author.compose([make_entry(str(author.next_seq))])
            try:
                storage.put(batch, is_local=origin == "local")
            except StorageError as exc:
                author.roll_back(batch)
                report(f"failed {exc}")
            else:
                report("stored")


def report(line: str) -> None:
    """Print a line with a single system call, so that it is easy to find in a trace."""
    os.write(1, f"{line}\n".encode())


if __name__ == "__main__":
    main(*sys.argv[1:])
