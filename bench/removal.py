#!/usr/bin/env python3
"""
Measure how quickly a team locks out a removed device.

Each trial starts a new team of real processes in network namespaces, and removes people
through the client API. The removed nodes keep running.

    connected  the owner removes one person
    partition  the team is split in half, and each side removes someone on the other
    offline    a device is killed, misses three removals, and is started again

Times are found by polling the nodes in turn, so they are upper bounds that include up
to one round of polling. This requires root, ip and nft, and takes about five minutes.

Example:
    tools/with-namespaces .venv/bin/python bench/removal.py
"""

import math
import statistics
import sys
import time
from argparse import Namespace
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence

if not __package__:
    from _launcher import use_venv

    use_venv()

from bench.harness import options
from bench.harness.loopback import SKIPPED_EXIT_STATUS
from bench.harness.results import format_finite, markdown_table, save_results
from gossipchat.team.keys import OLD_KEY_LIFETIME
from testbed.lab import NodeProcess, pause
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.output import Row
from testbed.lab.remote_team import count_reports
from testbed.lab.teams import key_of, remove, wait_for_common_key
from testbed.network.cleanup import exit_on_termination_signals
from testbed.network.namespaces import namespaces_unavailable_reason
from testbed.team_builder import TeamBuilder

SETTLE_TIME = 5.0
"""Seconds for which a team is left alone before a trial."""

OBSERVATION_TIME = OLD_KEY_LIFETIME + 5.0
"""Seconds for which false positives are counted. The old key expires in that time."""

PARTITION_DURATION = 30.0

TIMEOUT = 60.0
POLL_INTERVAL = 0.02

Condition = Callable[[Sequence[Row]], bool]
"""A test of the statuses of the nodes that remain in the team."""

Figures = dict[str, float]
"""The results of one trial, by description. A description ends in its unit, if any."""

Scenario = Callable[[NamespaceLab, TeamBuilder, list[NodeProcess]], Figures]


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print a table and save the results."""
    args = _parse_args(argv)
    if reason := namespaces_unavailable_reason():
        print(f"skipped: {reason}", file=sys.stderr)
        sys.exit(SKIPPED_EXIT_STATUS)
    exit_on_termination_signals()

    results: dict[str, list[float]] = defaultdict(list)
    for name in args.scenarios:
        for _ in range(args.trials):
            for description, value in _run_trial(SCENARIOS[name], args.members).items():
                results[f"{name}: {description}"].append(value)

    table = format_table(results, args.members)
    data = {"members": args.members, "figures": results}
    save_results("removal" + options.name_suffix(args), data, table)
    print(table, end="")


def format_table(results: Mapping[str, Sequence[float]], members: int) -> str:
    """Format a table with the median and the worst value of each measurement."""
    rows = [
        [
            description,
            format_finite(statistics.median(values), ".3g"),
            format_finite(max(values), ".3g"),
        ]
        for description, values in results.items()
    ]
    return markdown_table([f"Team of {members} nodes", "Median", "Worst"], rows)


# --- Scenarios ------------------------------------------------------------------------


def measure_connected(
    lab: NamespaceLab, team: TeamBuilder, nodes: list[NodeProcess]
) -> Figures:
    """Remove one member of a fully connected team, and time the lockout."""
    *remaining, victim = nodes
    old_key = key_of(victim)
    deaths = count_reports(remaining, "dead")
    suspicions = count_reports(remaining, "suspect")

    started_at = time.monotonic()
    remove(nodes[0], team, victim.name)
    conditions = {
        "time until no node has a link to it (s)": _has_no_link_to([victim]),
        "time until all use one new key (s)": _uses_one_key(other_than=[old_key]),
    }
    figures = _time_conditions(remaining, conditions, started_at)
    pause(OBSERVATION_TIME)
    figures["false positives"] = count_reports(remaining, "dead") - deaths
    figures["suspicions"] = count_reports(remaining, "suspect") - suspicions
    return figures


def measure_partition(
    lab: NamespaceLab, team: TeamBuilder, nodes: list[NodeProcess]
) -> Figures:
    """Partition a team, and make each side remove a member on the other side."""
    sides = [nodes[0::2], nodes[1::2]]
    victims = [sides[1][-1], sides[0][-1]]
    remaining = [node for node in nodes if node not in victims]
    seen = [key_of(nodes[0])]

    lab.partition(*([node.name for node in side] for side in sides))
    for side, victim in zip(sides, victims, strict=True):
        remove(side[0], team, victim.name)
        seen.append(wait_for_common_key(side, other_than=seen))
    pause(PARTITION_DURATION)
    deaths = count_reports(remaining, "dead")

    started_at = time.monotonic()
    lab.heal()
    conditions = {
        "time until both are out (s)": _has_no_link_to(victims),
        "time until all use a key that neither has (s)": _uses_one_key(other_than=seen),
        "time until all members are alive (s)": _are_all_alive,
    }
    figures = _time_conditions(remaining, conditions, started_at)
    pause(OBSERVATION_TIME)
    figures["false positives"] = count_reports(remaining, "dead") - deaths
    return figures


def measure_offline(
    lab: NamespaceLab, team: TeamBuilder, nodes: list[NodeProcess]
) -> Figures:
    """Restart a device whose key and roster are three removals out of date."""
    remaining = nodes[:-3]
    *online, absent = remaining
    seen = [key_of(absent)]
    absent.kill()
    for victim in nodes[-3:]:
        remove(nodes[0], team, victim.name)
        seen.append(wait_for_common_key(online, other_than=seen))
    pause(OBSERVATION_TIME)

    started_at = time.monotonic()
    absent.restart()
    conditions = {
        "time from launch until all use one key (s)": _uses_one_key(seen[:-1]),
        "time from launch until all members are alive (s)": _are_all_alive,
    }
    return _time_conditions(remaining, conditions, started_at)


SCENARIOS: dict[str, Scenario] = {
    "connected": measure_connected,
    "partition": measure_partition,
    "offline": measure_offline,
}


# --- Running and observing ------------------------------------------------------------


def _run_trial(scenario: Scenario, members: int) -> Figures:
    names = [f"node{number}" for number in range(members)]
    team = TeamBuilder.of(*names, admins=[names[1]])
    lab = NamespaceLab(lambda description, seconds: None)
    try:
        nodes = lab.start_team(team)
        wait_for_common_key(nodes)
        pause(SETTLE_TIME)
        return scenario(lab, team, nodes)
    finally:
        lab.close()


def _time_conditions(
    nodes: Sequence[NodeProcess], conditions: Mapping[str, Condition], started_at: float
) -> Figures:
    """Return the seconds until each condition first held, or infinity if it did not."""
    times = dict.fromkeys(conditions, math.inf)
    while math.inf in times.values() and time.monotonic() < started_at + TIMEOUT:
        statuses = [node.status() for node in nodes]
        elapsed = time.monotonic() - started_at
        for description, condition in conditions.items():
            if condition(statuses):
                times[description] = min(times[description], elapsed)
        pause(POLL_INTERVAL)
    return times


def _has_no_link_to(victims: Sequence[NodeProcess]) -> Condition:
    names = {victim.name for victim in victims}

    def holds(statuses: Sequence[Row]) -> bool:
        # A link to a device that is no longer a member is counted, but has no name.
        return all(
            status["team"]["devices"] == len(statuses)
            and status["links"] == len(status["linked"])
            and names.isdisjoint(status["linked"])
            for status in statuses
        )

    return holds


def _uses_one_key(other_than: Collection[str]) -> Condition:
    def holds(statuses: Sequence[Row]) -> bool:
        keys = {status["team"]["key"] for status in statuses}
        return len(keys) == 1 and keys.isdisjoint(other_than)

    return holds


def _are_all_alive(statuses: Sequence[Row]) -> bool:
    return all(
        status["members"]["alive"] == sum(status["members"].values()) == len(statuses)
        for status in statuses
    )


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    options.add_only_mode(parser, "--real")
    options.add_list(parser, "--scenarios", list(SCENARIOS), "scenarios to run")
    parser.add_argument(
        "--members",
        type=options.integer(8),
        default=16,
        help="number of nodes (default: %(default)s)",
    )
    parser.add_argument(
        "--trials",
        type=options.integer(),
        default=3,
        help="number of runs of each scenario (default: %(default)s)",
    )
    options.add_name(parser)
    return options.parse(parser, argv)


if __name__ == "__main__":
    main()
