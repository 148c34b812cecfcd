"""
Split an input into fragments, and check that it costs little more than its size.

The bounds count bytes instead of time, so a busy host does not affect them.
"""

import struct
import tracemalloc
from collections.abc import Callable, Iterable, Iterator
from itertools import pairwise
from typing import NamedTuple

Parser = Callable[[Iterable[bytes]], bytes]
"""Takes the reads of one connection, and returns the output that they cause."""

MAX_STRETCHED_BYTES = 64 * 1024

FRAGMENTS = 256
"""The number of small reads. The input before and after them arrives in one piece."""

FIXED_MEMORY = 512 * 1024
MEMORY_PER_BYTE = 64
"""An object takes up to 50 times the size of the JSON or msgpack that describes it."""

MEMORY_PER_READ = 2048

FIXED_OUTPUT = 48 * 1024
"""Enough for the web UI's page, or for one alert."""

OUTPUT_PER_BYTE = 2

_HEADER = struct.Struct("!HBHB")


class Shape(NamedTuple):
    """
    How to deliver some data. A fuzzer's input starts with these fields.

    An expensive input usually repeats a few bytes thousands of times. A fuzzer would
    rarely build one by itself, because the repetitions reach no new code.
    """

    start: int = 0
    length: int = 0
    repeats: int = 0
    """How often to insert another copy of ``length`` bytes from ``start``."""
    fragment_bytes: int = 0
    """The size of the reads in which the last copies arrive, or 0 for a single read."""

    def encode(self, data: bytes) -> bytes:
        """Return the input for ``check_costs`` that delivers data in this shape."""
        return _HEADER.pack(*self) + data

    def split(self, data: bytes) -> list[bytes]:
        """Stretch data, and return its reads."""
        start = self.start % (len(data) + 1)
        # Small lengths and sizes are the interesting ones, so every value maps to one.
        part = data[start : start + self.length % 8]
        copies = part * min(self.repeats, MAX_STRETCHED_BYTES // (len(part) or 1))
        stretched = data[:start] + copies + data[start:]
        size = self.fragment_bytes % 8
        if not size:
            return [stretched]
        first = max(0, start + len(copies) - FRAGMENTS * size)
        cuts = [0, *range(first, first + FRAGMENTS * size + 1, size), len(stretched)]
        return list(filter(None, (stretched[a:b] for a, b in pairwise(cuts))))


def reads_of(fuzzed: bytes) -> list[bytes]:
    """Return the reads that a fuzzer's input stands for."""
    header = fuzzed[: _HEADER.size].ljust(_HEADER.size, b"\0")
    return Shape._make(_HEADER.unpack(header)).split(fuzzed[_HEADER.size :])


def check_costs(parse: Parser, fuzzed: bytes) -> None:
    """Run a parser on a fuzzer's input, and check its memory and its output."""
    reads = reads_of(fuzzed)
    size = sum(map(len, reads))
    max_memory = FIXED_MEMORY + MEMORY_PER_BYTE * size + MEMORY_PER_READ * len(reads)

    memory, output = _measure(parse, reads)
    if memory > max_memory:
        # The first run may have imported a module or filled a cache.
        memory, output = _measure(parse, reads)

    subject = f"{size} bytes in {len(reads)} reads"
    assert memory <= max_memory, f"{subject} allocated {memory} bytes"
    max_output = FIXED_OUTPUT + OUTPUT_PER_BYTE * size
    assert len(output) <= max_output, f"{subject} caused {len(output)} bytes of output"


def _measure(parse: Parser, reads: list[bytes]) -> tuple[int, bytes]:
    """
    Return the sum of each read's peak of memory, and the output.

    The sum reveals both a parser that expands its input, and one that copies all of its
    buffer for each read.
    """
    peaks: list[int] = []

    def record_peak() -> None:
        _, peak = tracemalloc.get_traced_memory()
        peaks.append(peak)
        tracemalloc.clear_traces()

    def metered() -> Iterator[bytes]:
        for data in reads:
            yield data
            record_peak()

    tracemalloc.start()
    try:
        output = parse(metered())
        record_peak()
    finally:
        tracemalloc.stop()
    return sum(peaks), output
