"""
Collect all tables and charts in the results directory into a single README.md.

Examples:
    python bench/results_index.py
    BENCH_RESULTS=bench/results/short python bench/results_index.py
"""

from collections.abc import Sequence
from pathlib import Path

from bench.harness import options
from bench.harness.results import results_dir

INDEX_NAME = "README.md"


def main(argv: Sequence[str] | None = None) -> None:
    """Write the index and print its path."""
    options.new_parser(__doc__).parse_args(argv)
    directory = results_dir()
    reports = sorted(path for path in directory.glob("*.md") if path.name != INDEX_NAME)
    charts = sorted(directory.glob("*.svg"))
    sections = [_format_section(report, charts) for report in reports]
    index = directory / INDEX_NAME
    index.write_text("# Benchmark results\n\n" + "\n".join(sections), encoding="utf-8")
    print(f"Wrote {len(reports)} reports and {len(charts)} charts to {index}")


def _format_section(report: Path, charts: Sequence[Path]) -> str:
    images = [
        f"![{chart.stem}]({chart.name})\n"
        for chart in charts
        if _report_name(chart) == report.stem
    ]
    text = report.read_text(encoding="utf-8")
    return "\n".join([f"## {report.stem}\n", text, *images])


def _report_name(chart: Path) -> str:
    """
    Return the name of the report that a chart belongs to.

    A chart is named either ``REPORT.svg`` or ``REPORT-SUFFIX.svg``.
    """
    if chart.with_suffix(".md").exists():
        return chart.stem
    return chart.stem.rpartition("-")[0]


if __name__ == "__main__":
    main()
