"""A fleet of programs that embed the library, for tests of deploys."""

import json
import signal
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from testbed.lab import Lab
from testbed.lab.lab_process import Program
from testbed.lab.serf import SerfAgent
from tests.deploys import AGENT, JOBS, SEED, TIME_LIMIT, WORKER, Fleet, Style, View

PROGRAM = Path(__file__).with_name("fleet_member.py")

SEED_PORT = 7000
FIRST_WORKER_PORT = 7001


class RealFleet(Fleet):
    """A fleet with one process for each member."""

    def __init__(self, lab: Lab, style: Style, size: int) -> None:
        super().__init__(style, size)
        self._lab = lab
        self._workers: dict[int, Program] = {}
        self._seeds = [f"{lab.host}:{SEED_PORT}"]
        options = {"name": SEED, "listen": self._seeds[0], "seeds": []}
        if style.has_agent:
            agent = SerfAgent(lab, AGENT)
            options["seeds"] = [agent.address]
            self._seeds.append(agent.address)
        self._seed = self._launch(SEED, options)
        self._wait_until_printed([self._seed], "ready")
        self._start([self._seed])

    def restart(self, slots: Sequence[int], killed: frozenset[int]) -> None:
        # The successors finish their imports first, so that they start together.
        successors = {slot: self._launch_worker(slot) for slot in slots}
        self._wait_until_printed(list(successors.values()), "ready")
        running = {slot: self._workers[slot] for slot in slots if slot in self._workers}
        for slot, worker in running.items():
            worker.signal(signal.SIGKILL if slot in killed else signal.SIGTERM)
        for worker in running.values():
            worker.process.wait()
        self._workers |= successors
        self._start(list(successors.values()))

    def drain(self, slots: Sequence[int]) -> list[str]:
        workers = [self._workers[slot] for slot in slots]
        for worker in workers:
            worker.signal(signal.SIGUSR1)
            worker.signal(signal.SIGTERM)
        return [_latest_view(worker).name for worker in workers]

    def views(self) -> list[View]:
        return [_latest_view(each) for each in (self._seed, *self._workers.values())]

    def wait_until(self, condition: Callable[[], bool]) -> bool:
        try:
            return self._lab.wait_for(condition, timeout=TIME_LIMIT)
        except AssertionError:
            return False

    def _launch_worker(self, slot: int) -> Program:
        style = self.style
        port = FIRST_WORKER_PORT + slot if style.has_fixed_ports else 0
        options = {
            "name": f"w{slot}" if style.has_names else None,
            "data": f"w{slot}" if style.has_data else None,
            "listen": f"{self._lab.host}:{port}",
            "seeds": [self._seeds[(slot + self.release) % len(self._seeds)]],
            "tags": {**WORKER, "release": str(self.release)},
        }
        return self._launch(f"w{slot}-{self.release}", options)

    def _launch(self, name: str, options: object) -> Program:
        arguments = map(json.dumps, (options, WORKER, JOBS))
        command = (sys.executable, "-uP", str(PROGRAM), *arguments)
        program = Program(self._lab, name, command)
        program.launch()
        return program

    def _start(self, programs: Sequence[Program]) -> None:
        for program in programs:
            program.signal(signal.SIGUSR1)
        self._wait_until_printed(programs, "}\n")

    def _wait_until_printed(self, programs: Sequence[Program], text: str) -> None:
        def has_printed(program: Program) -> bool:
            program.check_running()
            return text in program.output()

        self._lab.wait_for_each(programs, has_printed)


def _latest_view(program: Program) -> View:
    program.check_running()
    lines = program.output().splitlines(keepends=True)
    views = [line for line in lines if line.startswith("{") and line.endswith("\n")]
    return msgspec.json.decode(views[-1], type=View)
