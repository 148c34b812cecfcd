"""The warnings about the limits on a member's memory and its access to the LAN."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator

from gossipchat.base import warnings
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.memory import MIB, MemoryUsage
from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.base.warnings import Problem

MAX_CONTRIBUTOR_CHARACTERS = 64
"""Length at which a name is truncated in a warning about memory."""

LOCAL_NETWORK_WARNING = (
    'sending fails with "no route to host"; on macOS 15 and later, the likely cause is'
    " a missing permission, so allow your terminal or Python in System Settings >"
    " Privacy & Security > Local Network"
)


def local_network_warnings(*, is_lan_unroutable: bool) -> list[Problem]:
    """
    Return a warning if macOS may be denying this node access to the local network.

    macOS has no API for querying that permission. A denial shows only as "no route to
    host" (Apple's TN3179), which can also mean that the other host is down.
    """
    is_macos = sys.platform == "darwin"
    if not (is_macos and is_lan_unroutable):
        return []
    return [warnings.NETWORK_SETUP.problem(LOCAL_NETWORK_WARNING, subject="permission")]


def name_contributor(
    usage: MemoryUsage, name_of: Callable[[AuthorKey], NodeName | None]
) -> MemoryUsage:
    """Replace the key of a table's largest consumer with that node's name."""
    if not isinstance(usage.largest, bytes):
        return usage
    key = AuthorKey(usage.largest)
    return usage._replace(largest=name_of(key) or f"node {key.hex()[:8]}")


def memory_warnings(tables: Iterable[MemoryUsage]) -> Iterator[Problem]:
    """Warn of each memory limit that is dropping data."""
    for usage in tables:
        if not usage.is_exhausted:
            continue
        warning = (
            f"the memory limit for {usage.name.replace('_', ' ')}"
            f" ({usage.limit / MIB:.0f} MiB) has been reached, so some data is dropped"
        )
        if usage.largest is not None:
            name = escape_invisible(str(usage.largest)[:MAX_CONTRIBUTOR_CHARACTERS])
            warning += f"; the largest contributor is {name}"
        kind = (
            warnings.MESSAGES_REFUSED
            if usage.is_loss_lasting
            else warnings.MEMORY_LIMIT
        )
        yield kind.problem(warning, subject=usage.name)
