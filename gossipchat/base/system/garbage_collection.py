"""
Keep the garbage collector from slowing down the start of a command or a node.

Imports create many objects and hardly any garbage. These functions affect the whole
process, so the library never calls them.
"""

import gc
from collections.abc import Iterator
from contextlib import contextmanager

STARTUP_THRESHOLD = 500_000
"""Number of new objects between two collections while a node starts. A normal start
creates fewer, so it needs no collection."""

_USUAL_THRESHOLDS = gc.get_threshold()


@contextmanager
def without_garbage_collection() -> Iterator[None]:
    """
    Keep the garbage collector from ever examining the objects that a block creates.

    Examining the objects of a short command's imports, during the imports and again at
    exit, would take a fifth of its time.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def begin_node_startup() -> None:
    """Collect rarely, but do not stop: a node may wait a long time for its network."""
    gc.set_threshold(STARTUP_THRESHOLD)


def end_node_startup() -> None:
    """Collect at the usual rate again, but skip the objects that exist by now."""
    # Most objects created during startup live until exit. Scanning them would add
    # about 40 ms to every full garbage collection.
    gc.freeze()
    gc.set_threshold(*_USUAL_THRESHOLDS)
