"""The programs that the real-process benchmarks can compare."""

import subprocess
import sys
from dataclasses import dataclass, replace
from enum import Enum, auto
from pathlib import Path


class Access(Enum):
    """Who may join a cluster of gossipchat nodes."""

    OPEN = auto()
    SHARED_KEY = auto()
    TEAM = auto()


@dataclass(frozen=True)
class System:
    """A membership implementation whose members run as real processes."""

    name: str
    """The label used in tables and charts."""
    bin_dir: Path | None = None
    """The directory of the ``gossipchat`` command, or None for other programs."""
    checkout: Path | None = None
    """The source tree, if this is a version of gossipchat."""
    has_chat: bool = True
    """False for gossipchat nodes that run with ``--no-chat``, and send no messages."""
    sends_events: bool = False
    """Whether gossipchat nodes send their messages as user events, as Serf does."""
    access: Access = Access.OPEN

    @classmethod
    def from_checkout(cls, checkout: Path, *, has_chat: bool = True) -> "System":
        """Describe the version of gossipchat in another checkout with a ``.venv``."""
        checkout = checkout.absolute()
        variant = GOSSIPCHAT if has_chat else WITHOUT_CHAT
        return cls(
            name=f"{variant.name} {git_revision(checkout) or checkout.name}",
            bin_dir=checkout / ".venv" / "bin",
            checkout=checkout,
            has_chat=has_chat,
        )

    @property
    def is_gossipchat(self) -> bool:
        """Whether this system is a version of gossipchat."""
        return self.bin_dir is not None

    @property
    def is_other_checkout(self) -> bool:
        """Whether this is a version of gossipchat other than the one being tested."""
        return self.checkout not in (None, REPOSITORY_ROOT)

    @property
    def recovers_messages(self) -> bool:
        """Whether members fetch the messages that they missed during a partition."""
        return self != KINSHIP

    @property
    def has_store(self) -> bool:
        """Whether the members' API has the key-value store."""
        if self.checkout is None or self.access is Access.TEAM:
            return False
        return (self.checkout / "gossipchat/api/requests/key_value.py").exists()

    def executable(self, name: str) -> str:
        """Return the path of a command in this gossipchat version's environment."""
        assert self.bin_dir is not None, f"{self.name} is not a version of gossipchat"
        return str(self.bin_dir / name)


REPOSITORY_ROOT = Path(__file__).parents[2]

GOSSIPCHAT = System(
    name="gossipchat", bin_dir=Path(sys.executable).parent, checkout=REPOSITORY_ROOT
)
WITHOUT_CHAT = replace(GOSSIPCHAT, name="gossipchat-no-chat", has_chat=False)
"""gossipchat with membership only, which does the same job as Serf and kinship."""
WITH_KEY = replace(GOSSIPCHAT, name="gossipchat-key", access=Access.SHARED_KEY)
AS_TEAM = replace(GOSSIPCHAT, name="gossipchat-team", access=Access.TEAM)
SERF = System(name="serf")
KINSHIP = System(name="kinship")


def git_revision(checkout: Path) -> str | None:
    """Return the short ID of the checked-out commit, or None if it is unknown."""
    command = ["git", "-C", str(checkout), "rev-parse", "--short", "HEAD"]
    try:
        result = subprocess.run(command, capture_output=True, text=True)
    except FileNotFoundError:
        return None
    return result.stdout.strip() if result.returncode == 0 else None
