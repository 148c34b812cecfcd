"""Start, stop and observe the processes of ``bench/deploy.py``."""

import json
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from bench.harness import deploy_programs
from bench.harness.brokers import spawn
from bench.harness.deploy_programs import Callback, key_names
from bench.harness.systems import System
from gossipchat import owner_of

TIMEOUT = 60.0
"""Seconds for a worker to exit, or for every key to reach its owner."""


class Size(NamedTuple):
    """The number of workers, and of the keys that each of them follows."""

    workers: int
    keys: int


class Deployment:
    """A caller and its workers on loopback, which all run one checkout's code."""

    def __init__(
        self, stack: ExitStack, system: System, key_count: int, flags: Sequence[str]
    ) -> None:
        self.workers: dict[str, subprocess.Popen[str]] = {}
        """The running workers by name, oldest first."""
        self._stack = stack
        self._keys = key_names(key_count)
        self._flags = flags
        self._directory = Path(stack.enter_context(TemporaryDirectory()))
        self._logs: dict[str, Path] = {}
        # With -I, PYTHONPATH cannot substitute another checkout's package.
        python = system.executable("python")
        self._program = (python, "-I", deploy_programs.__file__, key_count)
        self._caller = spawn(stack, *self._program, "call")
        self._seed = _read_reply(self._caller)

    def ask_caller(self, command: str) -> Any:
        """Send a command to the caller, and return its reply."""
        print(command, file=self._caller.stdin, flush=True)
        return _read_reply(self._caller)

    def start_worker(self) -> str:
        """Start a worker under a new name, and return the name once it is ready."""
        name = f"worker{len(self._logs)}"
        log = self._directory / name
        log.touch()
        self._logs[name] = log
        arguments = ("work", name, self._seed, log, *self._flags)
        self.workers[name] = spawn(self._stack, *self._program, *arguments)
        _read_reply(self.workers[name])
        return name

    def stop_worker(self, name: str) -> None:
        """Send SIGTERM to a worker, and wait for it to exit."""
        worker = self.workers.pop(name)
        worker.terminate()
        worker.wait(TIMEOUT)

    def callbacks(self) -> list[Callback]:
        """Return the finished callbacks of all workers, including those that left."""
        return [each for name in self._logs for each in self._read_log(name)]

    def held_keys(self, name: str) -> set[str]:
        """Return the keys that a worker's callbacks have gained and not lost."""
        held: set[str] = set()
        for callback in self._read_log(name):
            held.difference_update(callback.lost)
            held.update(callback.gained)
        return held

    def settle(self) -> None:
        """Wait until each running worker holds exactly the keys that it should own."""
        names = list(self.workers)
        expected: dict[str, set[str]] = {name: set() for name in names}
        for key in self._keys:
            expected[owner_of(key, names)].add(key)
        deadline = time.monotonic() + TIMEOUT
        while any(self.held_keys(name) != expected[name] for name in names):
            if time.monotonic() > deadline:
                raise TimeoutError(f"keys have not reached their owners in {TIMEOUT} s")
            time.sleep(0.1)

    def _read_log(self, name: str) -> list[Callback]:
        *lines, _unfinished = self._logs[name].read_text(encoding="utf-8").split("\n")
        return [Callback._make(json.loads(line)) for line in lines]


@contextmanager
def deployed(system: System, size: Size, *flags: str) -> Iterator[Deployment]:
    """Run a settled deployment, and kill its processes afterwards."""
    with ExitStack() as stack:
        deployment = Deployment(stack, system, size.keys, flags)
        for _ in range(size.workers):
            deployment.start_worker()
        deployment.settle()
        yield deployment


def _read_reply(process: "subprocess.Popen[str]") -> Any:
    assert process.stdout is not None
    line = process.stdout.readline()
    if not line:
        raise RuntimeError("a program has exited; its error is printed above")
    return json.loads(line)
