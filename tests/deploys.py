"""
Restart a fleet of workers in random ways, and check what every member then reports.

The same deploys run in the simulator and on real processes, each of which has its own
subclass of ``Fleet``.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from itertools import product
from random import Random
from typing import NamedTuple, Self

from msgspec import Struct

from gossipchat import owner_of

TIME_LIMIT = 60.0
"""Seconds after a deploy within which every member must be right."""

WORKER = {"role": "worker"}
JOBS = [f"job-{number}" for number in range(20)]

SEED = "seed"
AGENT = "agent"


class Style(NamedTuple):
    """What a worker keeps when it restarts, and whether a Serf agent is a member."""

    has_names: bool
    has_data: bool
    has_fixed_ports: bool
    has_agent: bool

    def __str__(self) -> str:
        kept = [name for name, is_set in self._asdict().items() if is_set]
        return "-".join(name.removeprefix("has_") for name in kept) or "nothing"


STYLES = [Style(*choices) for choices in product([True, False], repeat=4)]


class Deploy(NamedTuple):
    """One restart of some of the workers."""

    is_joint: bool
    """Whether the workers restart together, instead of one after the other."""
    killed: frozenset[int]
    """The workers that are killed. The others leave."""
    slots: Sequence[int]
    is_slow: bool = False
    """Whether the workers first drain, until every member is right."""

    @classmethod
    def draw(cls, rng: Random, size: int) -> Self:
        slots = rng.sample(range(size), rng.choice([size, size, size // 2]))
        killed = rng.sample(slots, rng.choice([0, 0, 1, len(slots)]))
        return cls(
            is_joint=rng.random() < 0.5,
            killed=frozenset(killed),
            slots=slots,
            is_slow=rng.random() < 0.5,
        )


class Run(Struct, frozen=True):
    """What tells one run of a member from the others."""

    key: str
    """The identity key in hex, which is empty for a Serf agent."""
    release: str
    """The value of a tag that changes with every deploy."""


class View(Struct, frozen=True):
    """What a gossipchat member tells its program."""

    name: str
    live: dict[str, Run]
    """The members that are listed as alive or suspect."""
    suspects: list[str]
    joined: dict[str, str]
    """The key of each member that was reported as joined, and not as gone since."""
    owners: list[str]
    """The owner of each of ``JOBS``."""


class Fleet(ABC):
    """A seed, some workers and possibly a Serf agent."""

    def __init__(self, style: Style, size: int) -> None:
        self.style = style
        self.size = size
        self.release = 0

    @abstractmethod
    def restart(self, slots: Sequence[int], killed: frozenset[int]) -> None:
        """Stop those of the workers that are running, then start all at once."""

    @abstractmethod
    def drain(self, slots: Sequence[int]) -> list[str]:
        """Have workers announce their leave and keep running. Return their names."""

    @abstractmethod
    def views(self) -> list[View]:
        """Return the view of the seed and of each worker."""

    @abstractmethod
    def wait_until(self, condition: Callable[[], bool]) -> bool:
        """Return whether a condition becomes true within ``TIME_LIMIT``."""

    def deploy(self, deploy: Deploy) -> None:
        """Carry out a deploy, and assert that every member is right in time."""
        self.release += 1
        groups = [deploy.slots] if deploy.is_joint else [[n] for n in deploy.slots]
        for slots in groups:
            if deploy.is_slow:
                self.assert_right(deploy)
                self.assert_right(deploy, draining=self.drain(slots))
            self.restart(slots, deploy.killed)
        self.assert_right(deploy)

    def assert_right(self, when: object, draining: Sequence[str] = ()) -> None:
        """Assert that every member is right in time, including those that drain."""
        is_right = self.wait_until(lambda: not self.mistakes(draining))
        assert is_right, f"release {self.release}, {when}: {self.mistakes(draining)}"

    def deploy_all(self) -> None:
        """Start or gracefully restart all of the workers together."""
        self.deploy(Deploy(is_joint=True, killed=frozenset(), slots=range(self.size)))

    def mistakes(self, draining: Sequence[str] = ()) -> list[str]:
        """Describe each way in which a member's view differs from the truth."""
        views = self.views()
        running = {
            view.name: view.live[view.name]
            for view in views
            if view.name not in draining
        }
        workers = running.keys() - {SEED}
        owners = [owner_of(job, workers) for job in JOBS if workers]
        if self.style.has_agent:
            running[AGENT] = Run(key="", release="")
        keys = {name: run.key for name, run in running.items()}

        mistakes = []
        for view in views:
            if wrong := dict(view.live.items() ^ running.items()):
                mistakes.append(f"{view.name} is wrong about {sorted(wrong)}")
            if view.suspects:
                mistakes.append(f"{view.name} suspects {view.suspects}")
            if misreported := dict(view.joined.items() ^ keys.items()):
                mistakes.append(f"{view.name} has misreported {sorted(misreported)}")
            if view.owners != owners:
                mistakes.append(f"{view.name} has the wrong owners")
        return mistakes
