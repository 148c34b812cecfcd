"""
Who plays in the simulated benches, by the names that options take.
"""

import sys
from collections.abc import Callable
from dataclasses import replace

from gossipchat.membership.config import MembershipConfig
from simulator.baselines import (
    MemberlistProtocol,
    SwimProtocol,
    as_memberlist,
    lifeguard_variants,
)
from simulator.experiments import GossipchatProtocol, MembershipProtocol

LIFEGUARDS_ALPHA = 5
"""The suspicion multiplier of Lifeguard's paper; memberlist's is 4 today."""


RULES: dict[str, Callable[[MembershipConfig], MembershipConfig]] = {
    "no even probing": lambda lan: replace(lan, ring_probing=False),
    "no path timeouts": lambda lan: replace(lan, max_ack_timeout=0.0),
    "accused after a period": lambda lan: replace(lan, suspect_after=0.0),
    "no quorum": lambda lan: replace(lan, verifier_count=0),
    "deaths wait for ticks": lambda lan: replace(lan, urgent_gossip=False),
    "deaths are not checked": lambda lan: replace(lan, check_deaths=False),
    "no proof of death": lambda lan: replace(lan, confirm_crashes=False),
    "the dead are not contacted": lambda lan: replace(lan, reconnect_pings=0.0),
    "no one-phase heal": lambda lan: replace(lan, heal=False),
    "no catching up": lambda lan: replace(lan, catch_up=False),
    "none (memberlist's)": as_memberlist,
}
"""Our membership with one of its rules left out, and with none of them."""

WHOLE = "whole peers"
"""gossipchat with links, logs and chat; else its membership alone plays."""


def contestants() -> dict[str, MembershipProtocol]:
    """All of them, by name."""
    teams: list[MembershipProtocol] = [
        GossipchatProtocol(MembershipConfig(), "gossipchat"),
        MemberlistProtocol(name="memberlist"),
        SwimProtocol(name="SWIM 2002"),
    ]
    return {team.name: team for team in teams}


def whole_peers() -> dict[str, MembershipProtocol]:
    """gossipchat as it ships."""
    return {WHOLE: GossipchatProtocol(name=WHOLE, full_stack=True)}


def lifeguards() -> dict[str, MembershipProtocol]:
    """The five of Lifeguard's table, with its paper's settings."""
    return {team.name: team for team in lifeguard_variants(LIFEGUARDS_ALPHA)}


def without_rules() -> dict[str, MembershipProtocol]:
    """Ours with one rule left out each; their names begin with *gossipchat:*."""
    named = {f"gossipchat: {what}": change for what, change in RULES.items()}
    return {
        name: GossipchatProtocol(change(MembershipConfig()), name)
        for name, change in named.items()
    }


def chosen(
    names: str,
    among: dict[str, MembershipProtocol],
    others: dict[str, MembershipProtocol] | None = None,
) -> list[MembershipProtocol]:
    """
    Those that *names*, comma separated, names of *among* and *others*.

    ``all`` is *among*, ``rules`` is *others*.
    """
    if names == "all":
        return list(among.values())
    if names == "rules" and others:
        return list(others.values())
    known = among | (others or {})
    wanted = [name.strip() for name in names.split(",")]
    unknown = [name for name in wanted if name not in known]
    if unknown:
        sys.exit(f"nobody is called {unknown[0]!r}: there are {', '.join(known)}")
    return [known[name] for name in wanted]
