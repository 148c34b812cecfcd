"""One scenario at one size: a new node, its clients, and the costs of its features."""

import json
import os
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from enum import Enum
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from bench.growth.clients import Api, Irc
from bench.harness.labs import open_lab
from bench.harness.systems import System
from bench.harness.usage import cpu_seconds, resident_bytes
from testbed.lab import Lab, NodeProcess
from testbed.team_builder import TeamBuilder

if TYPE_CHECKING:
    from testbed.lab.browser import Browser

OWNER = "anna"

MAX_REPEATS = 9

ENOUGH_SECONDS = 0.1
"""CPU time after which a feature is not repeated, because noise matters little."""

QUIET_SECONDS = 0.004

MAX_SETTLING_SECONDS = 60.0


class Job(Enum):
    """How a feature's work depends on the size. The value is the growth allowed."""

    ONE = 2.0
    """It handles one item or one page, so it should cost the same, apart from noise."""
    ALL = 12.0
    """It handles every item."""


class Cost(NamedTuple):
    """What one use of a feature took, in the node and in the product's own client."""

    interface: str
    feature: str
    job: Job
    cpu_s: float
    memory: int
    """The bytes by which the peak exceeded the memory before."""


@dataclass(frozen=True)
class Scenario:
    """Grows one dimension to ``Trial.size``, and measures the features it affects."""

    name: str
    usual_size: int
    run: "Callable[[Trial], None]"
    in_team: tuple[bool, ...] = (False, True)
    """Whether it runs outside a team, in one, or both."""


class Trial:
    """
    The node of one scenario, and the measurements so far.

    Attributes:
        size: The number of whatever the scenario grows.
        team: The roster, to which a scenario may add until it first uses the node.
        costs: The results.
    """

    def __init__(
        self,
        lab: Lab,
        cleanup: ExitStack,
        system: System,
        size: int,
        *,
        in_team: bool,
        interfaces: Sequence[str],
    ) -> None:
        self.lab = lab
        self.system = system
        self.size = size
        self.team = TeamBuilder(OWNER) if in_team else None
        self.costs: list[Cost] = []
        self._cleanup = cleanup
        self._interfaces = interfaces

    # --- The node and its clients -----------------------------------------------------

    @cached_property
    def node(self) -> NodeProcess:
        """The node that is measured."""
        return self.start_node(OWNER, "--web", "tcp:0", "--irc", "tcp:0")

    @cached_property
    def api(self) -> Api:
        """The owner's connection."""
        return self.connect()

    def start_node(self, name: str, *options: str) -> NodeProcess:
        """Start a node, which is the named device if there is a team."""
        node = NodeProcess(self.lab, name, (*self.lab.no_rate_limit(), *options))
        node.program = (self.system.executable("gossipchat"), "node", "--discover=no")
        if self.team is not None:
            self.team.install(name, node.data_dir)
        node.start()
        return node

    def connect(self, node: NodeProcess | None = None) -> Api:
        """Open another connection to the API."""
        return self._cleanup.enter_context(closing(Api((node or self.node).data_dir)))

    def irc_password(self, bot: str | None = None) -> str:
        """Generate an IRC password for a bot, or else for the owner."""
        settings = self.api.call("irc_settings", new_password=True, nick=bot)
        return str(settings["password"])

    def irc(self, password: str) -> Irc:
        """Sign in an IRC client."""
        return self._cleanup.enter_context(closing(Irc(self._irc_port, password)))

    @cached_property
    def _irc_port(self) -> int:
        return int(self.api.call("status")["frontends"]["irc"].rpartition(":")[2])

    # --- Measuring --------------------------------------------------------------------

    def repeat(
        self, interface: str, feature: str, job: Job, use: Callable[[], object]
    ) -> None:
        """Measure several uses of a feature, and keep the median."""
        if interface not in self._interfaces:
            return
        costs: list[Cost] = []
        while len(costs) < MAX_REPEATS and _total(costs) < ENOUGH_SECONDS:
            # Any commit empties the node's cache of results, which would hide the cost.
            self.api.call("say", room="scratch", text="again")
            with self.once(interface, feature, job):
                use()
            costs.append(self.costs.pop())
        cpu_s = statistics.median_low(cost.cpu_s for cost in costs)
        memory = max(cost.memory for cost in costs)
        self.costs.append(Cost(interface, feature, job, cpu_s, memory))

    @contextmanager
    def once(
        self, interface: str, feature: str, job: Job, node: NodeProcess | None = None
    ) -> Iterator[None]:
        """Measure a node during a ``with`` block, and until it is idle again."""
        pid = (node or self.node).pid
        _settle(pid)
        # See proc_pid_clear_refs(5): this resets the peak.
        Path(f"/proc/{pid}/clear_refs").write_text("5", encoding="ascii")
        memory_before = resident_bytes(pid)
        cpu_before = cpu_seconds(pid)
        yield
        _settle(pid)
        cpu_s = cpu_seconds(pid) - cpu_before
        memory = max(_peak_bytes(pid) - memory_before, 0)
        if interface in self._interfaces:
            self.costs.append(Cost(interface, feature, job, cpu_s, memory))

    def request(self, feature: str, job: Job, do: str, /, **fields: object) -> None:
        """Measure a request to the API."""
        self.repeat("API", feature, job, partial(self.api.call, do, **fields))

    def command(self, job: Job, *words: str, label: str = "") -> None:
        """Measure a command, including its own process."""
        if "command" not in self._interfaces:
            return
        program = self.system.executable("gossipchat")
        with self.once("command", label or " ".join(words), job):
            process = subprocess.Popen(
                [program, *words, "--data", str(self.node.data_dir)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                cwd=self.lab.home,
                env=self.lab.environment(),
            )
            _, status, usage = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
        if process.returncode:
            raise RuntimeError(f"gossipchat {' '.join(words)} has failed")
        self._add_client(usage.ru_utime + usage.ru_stime)

    def open_page(self, feature: str, job: Job) -> None:
        """Measure loading the web UI, including the page's main thread and heap."""
        if "web" not in self._interfaces or (browser := self._browser) is None:
            return
        link = self.api.call("link")["url"]
        browser.driver.get("about:blank")
        with self.once("web", feature, job):
            browser.driver.get(link)
            browser.wait_until_loaded()
            metrics = _settled_metrics(browser)
        self._add_client(metrics["ThreadTime"], int(metrics["JSHeapUsedSize"]))
        browser.driver.get("about:blank")

    def run_library(self, scenario: str) -> None:
        """Take the measurements of one of the scenarios in ``library_program``."""
        if "library" not in self._interfaces:
            return
        program = Path(__file__).with_name("library_program.py")
        python = self.system.executable("python")
        output = subprocess.check_output(
            [python, "-I", program, scenario, str(self.size)], cwd=self.lab.home
        )
        for feature, job, cpu_s, memory in map(json.loads, output.splitlines()):
            self.costs.append(Cost("library", feature, Job[job], cpu_s, memory))

    @contextmanager
    def workers(self) -> Iterator[None]:
        """Run ``size`` library members beside the node, and kill them afterward."""
        program = Path(__file__).with_name("workers_program.py")
        python = self.system.executable("python")
        command = [python, "-I", str(program), self.node.address, str(self.size)]
        with subprocess.Popen(command, cwd=self.lab.home) as process:
            try:
                yield
            finally:
                process.kill()

    def _add_client(self, cpu_s: float, memory: int = 0) -> None:
        cost = self.costs.pop()
        total = cost._replace(cpu_s=cost.cpu_s + cpu_s, memory=cost.memory + memory)
        self.costs.append(total)

    @cached_property
    def _browser(self) -> "Browser | None":
        try:
            from testbed.lab.browser import CHROMIUM, DRIVER, Browser
        except ImportError:
            return None
        if CHROMIUM is None or DRIVER is None:
            return None
        browser = Browser(self.node)
        self._cleanup.callback(browser.driver.quit)
        return browser


def run_trial(
    scenario: Scenario,
    system: System,
    size: int,
    *,
    in_team: bool,
    interfaces: Sequence[str],
) -> list[Cost]:
    """Run a scenario on a new node, and return its measurements."""
    with open_lab() as lab, ExitStack() as cleanup:
        trial = Trial(
            lab, cleanup, system, size, in_team=in_team, interfaces=interfaces
        )
        scenario.run(trial)
        return trial.costs


def _settle(pid: int) -> None:
    """Wait until a node has finished what it was doing."""
    deadline = time.monotonic() + MAX_SETTLING_SECONDS
    while time.monotonic() < deadline:
        before = cpu_seconds(pid)
        time.sleep(QUIET_SECONDS)
        if cpu_seconds(pid) - before < QUIET_SECONDS / 10 and _is_sleeping(pid):
            return


def _total(costs: Sequence[Cost]) -> float:
    return sum(cost.cpu_s for cost in costs)


def _peak_bytes(pid: int) -> int:
    status = Path(f"/proc/{pid}/status").read_text(encoding="ascii")
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024


def _is_sleeping(pid: int) -> bool:
    """Return whether no thread is waiting for a CPU or for the disk."""
    for path in Path(f"/proc/{pid}/task").glob("*/stat"):
        with suppress(FileNotFoundError, ProcessLookupError):  # The thread has exited.
            if path.read_text(encoding="ascii").rpartition(") ")[2][0] != "S":
                return False
    return True


def _settled_metrics(browser: "Browser") -> dict[str, float]:
    """Return Chromium's figures for a page, once it has stopped working."""
    browser.driver.execute_cdp_cmd("Performance.enable", {})
    previous = 0.0
    while True:
        time.sleep(0.2)
        result = browser.driver.execute_cdp_cmd("Performance.getMetrics", {})
        metrics = {each["name"]: each["value"] for each in result["metrics"]}
        if metrics["ThreadTime"] - previous < 0.005:
            return metrics
        previous = metrics["ThreadTime"]
