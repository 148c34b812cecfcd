"""
Run the ``gossipchat`` command, and attribute its memory and CPU time to packages.

    python bench/harness/import_profiler.py OUTPUT_FILE ARGUMENT...

On SIGUSR1, the process writes ``{package: [megabytes, milliseconds]}`` to OUTPUT_FILE
as JSON and exits. A package's cost excludes that of the other packages it imports.

This script imports very little before it starts measuring, because any module that it
loads early would be charged to the interpreter.
"""

import importlib
import os
import signal
import sys
import time
from types import FrameType, ModuleType

LARGE_STDLIB_MODULES = ("_hashlib", "_sqlite3")
"""Standard modules that are reported separately, because they load large libraries."""


class ImportProfiler:
    """A profiler that attributes resource usage to the package being imported."""

    def __init__(self) -> None:
        self.costs: dict[str, list[float]] = {}
        self._statm = os.open("/proc/self/statm", os.O_RDONLY)
        self._last_megabytes = 0.0
        self._last_milliseconds = 0.0
        self._stack = ["Python interpreter"]
        self.charge()
        self._stack = ["gossipchat initialization"]

    def install(self) -> None:
        """Start profiling imports."""
        # No public hook wraps the whole of an import. This is the function that
        # `python -X importtime` measures.
        bootstrap = vars(importlib.import_module("_frozen_importlib"))
        find_and_load = bootstrap["_find_and_load"]

        def profiled(name: str, import_function: object) -> ModuleType:
            self.charge()
            self._stack.append(_package_label(name))
            try:
                module: ModuleType = find_and_load(name, import_function)
                return module
            finally:
                self.charge()
                self._stack.pop()

        bootstrap["_find_and_load"] = profiled

    def charge(self) -> None:
        """Charge the current package for the resources used since the last call."""
        pages = int(os.pread(self._statm, 99, 0).split()[1])
        megabytes = pages * os.sysconf("SC_PAGESIZE") / 1e6
        milliseconds = time.process_time() * 1e3
        cost = self.costs.setdefault(self._stack[-1], [0.0, 0.0])
        cost[0] += megabytes - self._last_megabytes
        cost[1] += milliseconds - self._last_milliseconds
        self._last_megabytes = megabytes
        self._last_milliseconds = milliseconds


def _package_label(module_name: str) -> str:
    package = module_name.partition(".")[0]
    if package in sys.stdlib_module_names and package not in LARGE_STDLIB_MODULES:
        return "other standard modules"
    return package


def main() -> None:
    """Install the profiler and run the command."""
    output_path = sys.argv.pop(1)
    profiler = ImportProfiler()

    def write_report(signum: int, frame: FrameType | None) -> None:
        import json

        profiler.charge()
        with open(output_path, "w", encoding="utf-8") as output:
            json.dump(profiler.costs, output)
        os._exit(0)

    signal.signal(signal.SIGUSR1, write_report)
    profiler.install()
    importlib.import_module("gossipchat.cli.main").main()


if __name__ == "__main__":
    main()
