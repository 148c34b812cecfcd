"""Check that every reader got every broadcast once and in order, or was told."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from gossipchat.cluster.log.ranges import NO_RANGES, span
from testbed.long_life.journal import Record, Span, Told

Journals = Mapping[str, Sequence[Record]]
"""Each member's records, by its name."""


def check(journals: Journals) -> list[str]:
    """Describe each violation."""
    lengths = run_lengths(journals)
    return [
        f"{reader} {problem} from {sender}"
        for reader, records in journals.items()
        for sender in journals
        for problem in _check_stream(records, sender, lengths[sender])
    ]


def run_lengths(journals: Journals) -> dict[str, Counter[int]]:
    """
    Return how many broadcasts each sender made in each of its runs.

    A run that was killed may have made more than it recorded.
    """
    lengths = {name: Counter[int]() for name in journals}
    for name, records in journals.items():
        for record in records:
            lengths[name][record.run] = max(lengths[name][record.run], record.sent)
            for item in record.read:
                if isinstance(item, Span):
                    runs = lengths[item.sender]
                    runs[item.run] = max(runs[item.run], item.last + 1)
    return lengths


def count_errors(records: Sequence[Record]) -> int:
    """Return how often a reader was told that broadcasts may be missing."""
    return sum(isinstance(item, Told) for each in records for item in each.read)


def _check_stream(
    records: Sequence[Record], sender: str, lengths: Counter[int]
) -> Iterator[str]:
    """Check what one reader got from one sender, whose runs are numbered through."""
    received = NO_RANGES
    skipped = NO_RANGES
    is_told = False
    for item in (item for record in records for item in record.read):
        if isinstance(item, Told):
            is_told = True
            continue
        if item.sender != sender:
            continue
        offset = 1 + sum(length for run, length in lengths.items() if run < item.run)
        numbers = span(offset + item.first, offset + item.last)
        if received.intersection(numbers):
            yield f"got {list(numbers)} twice"
        elif numbers.lowest < received.highest and not item.is_late:
            yield f"got {list(numbers)} out of order"
        if not is_told:
            skipped = skipped.union(span(received.highest + 1, numbers.lowest - 1))
        is_told = is_told and item.is_late
        received = received.union(numbers)
    if not is_told:
        skipped = skipped.union(span(received.highest + 1, lengths.total()))
    if lost := skipped.minus(received):
        yield f"was not told that it missed {list(lost)}"
