"""Format benchmark results as Markdown tables, and save them with their raw data."""

import json
import math
import os
import platform
import re
import shlex
import sys
import textwrap
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from itertools import groupby, zip_longest
from pathlib import Path
from typing import Any

from bench.harness.systems import REPOSITORY_ROOT, git_revision

CELL_BREAK = re.compile(r"(?<=:) | (?=\[)")
"""On a terminal, a cell continues on a new line after a colon or before a range."""

LOAD_AT_START = os.getloadavg()[0]
"""The load average of the minute before the run, which shows whether the machine was
idle. Later, it would count the benchmark's own processes."""


def results_dir() -> Path:
    """Return the output directory: ``$BENCH_RESULTS``, or else ``build/bench``."""
    return Path(os.environ.get("BENCH_RESULTS") or REPOSITORY_ROOT / "build/bench")


def markdown_table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """
    Format a Markdown table with labels in the first column and numbers in the rest.
    """
    alignments = ["---"] + ["---:"] * (len(header) - 1)
    return "".join(f"| {' | '.join(row)} |\n" for row in (header, alignments, *rows))


def print_report(report: str) -> None:
    """Print a Markdown report for a terminal, with its tables in aligned columns."""
    blocks = groupby(report.splitlines(), lambda line: line.startswith("|"))
    for is_table, lines in blocks:
        print(*(_align_table(list(lines)) if is_table else lines), sep="\n")


def print_saved_files(name: str, chart: Path | None) -> None:
    """Tell the user where the report and the chart are, or how to get a chart."""
    print(f"\nReport: {results_dir() / name}.md")
    print(f"Chart:  {chart or 'needs matplotlib, which `make bench` installs'}")


def format_finite(value: float, spec: str, unit: str = "") -> str:
    """Format a duration, or return "never" if it is infinite."""
    return "never" if math.isinf(value) else f"{value:{spec}}{unit}"


def format_run_count(count: int) -> str:
    """Format a number of runs, as in "1 run" or "5 runs"."""
    return "1 run" if count == 1 else f"{count} runs"


def describe_times(run_count: int) -> str:
    """Say what the times in a table are, given the most runs that any row has."""
    return "one run each" if run_count == 1 else "median [minimum - maximum]"


def save_results(name: str, data: Mapping[str, Any], report: str) -> None:
    """
    Write ``NAME.json`` and ``NAME.md`` to the results directory.

    Both files also record when, how and on what system the benchmark was run.

    Args:
        name: The file name without an extension.
        data: The raw results. Infinite values are written as ``null``.
        report: The results as Markdown.
    """
    directory = results_dir()
    directory.mkdir(parents=True, exist_ok=True)
    metadata = _run_metadata()
    document = json.dumps(_replace_infinities({**metadata, **data}), indent=2)
    (directory / f"{name}.json").write_text(document + "\n", encoding="utf-8")
    preamble = "".join(f"{key}: {value}  \n" for key, value in metadata.items())
    (directory / f"{name}.md").write_text(f"{preamble}\n{report}", encoding="utf-8")


def _align_table(lines: Sequence[str]) -> list[str]:
    """Lay out a ``markdown_table`` as plain text, in narrow columns."""
    header, _, *rows = (line[2:-2].split(" | ") for line in lines)
    body: list[tuple[str, ...]] = []
    for row in rows:
        body += zip_longest(*map(CELL_BREAK.split, row), fillvalue="")
    widths = [
        max(map(len, [" ", *heading.split(), *cells]))
        for heading, *cells in zip(header, *body, strict=True)
    ]
    headings = zip_longest(*map(textwrap.wrap, header, widths), fillvalue="")
    rule = ["-" * width for width in widths]
    return [
        "  ".join(map(str.ljust, row, widths)).rstrip()
        for row in (*headings, rule, *body)
    ]


def _run_metadata() -> dict[str, str]:
    return {
        "date": datetime.now(UTC).strftime("%Y-%m-%d %H:%M UTC"),
        "commit": git_revision(REPOSITORY_ROOT) or "unknown",
        "command": shlex.join(["python", *sys.argv]),
        "python": platform.python_version(),
        "load": f"{LOAD_AT_START:.1f} in the minute before, on {os.cpu_count()} CPUs",
        "platform": f"{platform.system()} {platform.release()} {platform.machine()}",
    }


def _replace_infinities(value: Any) -> Any:
    match value:
        case float() if math.isinf(value):
            return None
        case dict():
            return {key: _replace_infinities(item) for key, item in value.items()}
        case list() | tuple():
            return [_replace_infinities(item) for item in value]
    return value
