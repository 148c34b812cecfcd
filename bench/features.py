#!/usr/bin/env python3
"""
Time each feature at a usual size and at ten times that, worst growth first.

A scenario grows one dimension on a new node, outside a team and in one, and then uses
the features through each interface. A feature that handles all items may cost 12 times
as much. One that handles a single item or page should cost the same, and may cost twice
as much, which allows for noise. Rows that exceed their limit are marked with "!".

The time is the CPU time of the node, plus that of a command's process or of a page's
main thread. The memory is the growth of the node's peak, plus a page's heap. The web UI
is skipped unless Selenium and Chromium are installed.

Examples:
    bench/features.py
    bench/features.py --scenarios edits,rooms --interfaces API --with ../other-checkout
    bench/features.py --scenarios private-room-people --settings team --scale 0.5
"""

import sys
from argparse import Namespace
from collections.abc import Iterator, Sequence
from itertools import product
from typing import NamedTuple

if not __package__:
    from _launcher import prepare

    prepare()

from bench.growth import cluster, crowds, messages
from bench.growth.trial import Cost, Scenario, run_trial
from bench.harness import options
from bench.harness.results import markdown_table, print_report, save_results
from bench.harness.systems import System

SCENARIOS = {
    scenario.name: scenario
    for module in (messages, crowds, cluster)
    for scenario in module.SCENARIOS
}

INTERFACES = ("command", "API", "library", "web", "IRC", "webhook")

SETTINGS = {"alone": False, "team": True}

FACTOR = 10

MIB = 2**20

MIN_MEMORY = 4 * MIB
"""Less memory counts as this much, because allocators and caches hide it."""


class Row(NamedTuple):
    """The costs of one feature at both sizes."""

    scenario: str
    size: int
    setting: str
    usual: Cost
    large: Cost

    @property
    def name(self) -> str:
        """What identifies the row in the results of every checkout."""
        team = ", team" if SETTINGS[self.setting] else ""
        feature = f"{self.usual.feature} ({self.usual.interface}{team})"
        return f"{self.size:,} {self.scenario} - {feature}"

    @property
    def cpu_growth(self) -> float:
        """The factor by which the CPU time has grown."""
        return self.large.cpu_s / self.usual.cpu_s

    @property
    def memory_growth(self) -> float:
        """The factor by which the memory has grown."""
        return max(self.large.memory, MIN_MEMORY) / max(self.usual.memory, MIN_MEMORY)

    @property
    def excess(self) -> float:
        """The worse growth, as a multiple of its limit."""
        return max(self.cpu_growth, self.memory_growth) / self.usual.job.value


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print its table and save the results."""
    args = _parse_args(argv)
    results: dict[str, list[Row]] = {}
    # The checkouts take turns, because the machine's speed drifts.
    for name, system in product(args.scenarios, options.selected_systems(args)):
        print(f"Growing {name} in {system.name}", file=sys.stderr)
        rows = measure(SCENARIOS[name], system, args)
        results.setdefault(system.name, []).extend(rows)
    data = {
        name: [_raw(row) for row in _worst_first(rows)]
        for name, rows in results.items()
    }
    report = format_report(results)
    save_results(f"features{options.name_suffix(args)}", data, report)
    print_report(report)


def measure(scenario: Scenario, system: System, args: Namespace) -> Iterator[Row]:
    """Run a scenario at both sizes, in each of the selected settings that it has."""
    size = max(round(scenario.usual_size * args.scale), 1)
    for setting in args.settings:
        in_team = SETTINGS[setting]
        if in_team not in scenario.in_team:
            continue
        usual, large = (
            run_trial(
                scenario, system, each, in_team=in_team, interfaces=args.interfaces
            )
            for each in (size, FACTOR * size)
        )
        for costs in zip(usual, large, strict=True):
            yield Row(scenario.name, size, setting, *costs)


def format_report(results: dict[str, list[Row]]) -> str:
    """Describe the rows of the first checkout, with the others' times beside them."""
    (_, rows), *others = results.items()
    header = ["Usual size and feature", "Limit", "Growth", "ms", "ms at 10x"]
    header += ["Memory growth", "MiB", "MiB at 10x"]
    table = {
        row.name: [
            row.name,
            f"{row.usual.job.value:.0f}{' !' if row.excess > 1 else ''}",
            f"{row.cpu_growth:.1f}",
            _milliseconds(row.usual),
            _milliseconds(row.large),
            f"{row.memory_growth:.1f}",
            f"{row.usual.memory / MIB:.0f}",
            f"{row.large.memory / MIB:.0f}",
        ]
        for row in _worst_first(rows)
    }
    for name, other_rows in others:
        header += [f"Growth in {name}", f"ms at 10x in {name}"]
        cells = {
            row.name: [f"{row.cpu_growth:.1f}", _milliseconds(row.large)]
            for row in other_rows
        }
        for row_name, line in table.items():
            line += cells.get(row_name, ["", ""])
    exceeding = sum(row.excess > 1 for row in rows)
    summary = f"{exceeding} of {len(rows)} rows exceed their limit.\n"
    return f"{markdown_table(header, list(table.values()))}\n{summary}"


def _worst_first(rows: Sequence[Row]) -> list[Row]:
    return sorted(rows, key=lambda row: row.excess, reverse=True)


def _milliseconds(cost: Cost) -> str:
    milliseconds = cost.cpu_s * 1000
    return f"{milliseconds:,.0f}" if milliseconds >= 10 else f"{milliseconds:.2g}"


def _raw(row: Row) -> dict[str, object]:
    return {
        "name": row.name,
        "limit": row.usual.job.value,
        "cpu_s": [row.usual.cpu_s, row.large.cpu_s],
        "memory": [row.usual.memory, row.large.memory],
    }


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    options.add_list(parser, "--scenarios", SCENARIOS, "dimensions to grow")
    options.add_list(parser, "--interfaces", INTERFACES, "interfaces to measure")
    options.add_list(parser, "--settings", SETTINGS, "outside a team, or in one")
    parser.add_argument(
        "--scale",
        type=options.number(0.01),
        default=1.0,
        help="factor for all sizes; the product's limits apply (default: %(default)s)",
    )
    options.add_systems(parser, others=())
    options.add_name(parser)
    return options.parse(parser, argv)


if __name__ == "__main__":
    main()
