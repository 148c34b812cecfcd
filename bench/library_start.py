#!/usr/bin/env python3
"""
Measure the CPU time, memory and modules that a library member needs to start.

Each run is a new process that imports gossipchat and starts a ``Cluster``. The baseline
only imports Twisted's reactor, msgspec and cryptography.

Examples:
    bench/library_start.py
    bench/library_start.py --with ../other-checkout
"""

import json
import subprocess
import sys
from argparse import ArgumentParser, RawDescriptionHelpFormatter
from collections.abc import Sequence
from pathlib import Path
from statistics import median

if not __package__:
    from _launcher import use_venv

    use_venv()

BASELINE = """
import twisted.internet.reactor
import msgspec
import cryptography.hazmat.primitives.asymmetric.ed25519
"""

MEMBER = """
from gossipchat import Cluster
Cluster().start().joined()
"""

REPORT = """
import time
cpu = time.process_time()
import json, os, re, sys
resident = re.search(r"VmRSS:\\s*(\\d+)", open("/proc/self/status").read())
ours = [name for name in sys.modules if name.partition(".")[0] == "gossipchat"]
figures = [cpu * 1000, int(resident[1]) * 1024 / 1e6, len(sys.modules), len(ours)]
print(json.dumps(figures), flush=True)
os._exit(0)
"""


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, and print the medians."""
    parser = ArgumentParser(
        description=__doc__, formatter_class=RawDescriptionHelpFormatter
    )
    parser.add_argument("--runs", type=int, default=9, help="runs per program")
    parser.add_argument(
        "--with", dest="other", type=Path, help="also measure another checkout"
    )
    args = parser.parse_args(argv)

    here = Path(__file__).parents[1]
    programs = {"baseline": (BASELINE, here), "member": (MEMBER, here)}
    if args.other is not None:
        programs[f"member in {args.other.name}"] = (MEMBER, args.other)
    # The programs take turns, so that background load affects them equally. The first
    # round only fills the caches.
    rounds = [
        {label: _measure(*program) for label, program in programs.items()}
        for _ in range(args.runs + 1)
    ][1:]

    print("| Median | CPU (ms) | Memory (MB) | Modules | Of gossipchat | CPU ratio |")
    print("|---|---|---|---|---|---|")
    for label in programs:
        columns = zip(*(each[label] for each in rounds), strict=True)
        figures = " | ".join(f"{median(column):.0f}" for column in columns)
        ratio = median(each[label][0] / each["baseline"][0] for each in rounds)
        print(f"| {label} | {figures} | {ratio:.2f} |")


def _measure(program: str, checkout: Path) -> list[float]:
    # With -c, Python imports gossipchat from the working directory.
    command = [sys.executable, "-c", program + REPORT]
    figures: list[float] = json.loads(subprocess.check_output(command, cwd=checkout))
    return figures


if __name__ == "__main__":
    main()
