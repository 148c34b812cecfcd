"""
What a node says of itself to people: in its log, and in the warnings of ``status``.

``EventLog`` writes a line when something happens; ``Troubles`` remembers what is wrong
for as long as it goes on. Texts from the network are quoted, so that nobody can forge a
line.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from msgspec import Struct
from twisted.logger import Logger

from gossipchat.effects import LinkLost, LinkMade, MemberForgotten, Warned, WarningOver
from gossipchat.membership.events import (
    Joined,
    JoinFailed,
    Member,
    MemberChanged,
    PacketRefused,
    QueryCame,
    Status,
    UserEventHeard,
)
from gossipchat.node.api import Trouble
from gossipchat.node.seeds import SeedAnswered, SeedSilent, SeedUnresolved
from gossipchat.node.upkeep import CheckFailed, RunDamaged, SaidMuch
from gossipchat.replication.events import ForkSeen
from gossipchat.types import AuthorKey, NodeName

log = Logger("gossipchat")

MAX_SUBJECTS = 1000
"""Of how many hosts, seeds and members it is remembered what was logged."""

MAX_REASONS = 16
"""How many different complaints about one of them."""

MOST_LINES = 5000
"""At once: a cluster of thousands is met in a moment, but whoever has the key could
tell of new members for ever, and fill the disk."""

LINES_A_SECOND = 5.0
"""For long: some 50 MB a day."""

STATUS_WORDS = {
    Status.ALIVE: "is alive",
    Status.SUSPECT: "does not answer",
    Status.DEAD: "is dead",
    Status.LEFT: "has left",
}

COPIED_KEY = (
    "somebody else speaks in this node's name: a copy of this machine that was made"
    " while it ran, or a stolen key. What both said is kept and marked; end one of the"
    " two, or move its identity.json away"
)


class StoreSetAside(Struct, frozen=True):
    """The store was damaged, or old; it is *aside* now, and a new one has begun."""

    aside: Path
    is_unread: bool = False
    """It is the disk that does not give back all of it."""
    is_old: bool = False
    """It was sound, but of an older release."""

    def __str__(self) -> str:
        """As a sentence for people."""
        if self.is_old:
            return (
                f"the database is of an older gossipchat: it is {self.aside} now; what"
                " was said is read from it"
            )
        fails = "the disk fails to read all of it (see the system's log, dmesg), and it"
        how = fails if self.is_unread else "it"
        return (
            f"the database was damaged: {how} is {self.aside} now; what can be read of"
            " it, and what other members hold, comes back"
        )


class EventLog:
    """Writes happenings to the log; a complaint that repeats is written once."""

    def __init__(self, now: Callable[[], float]) -> None:
        """*now*: seconds on a clock that only goes forward."""
        self._now = now
        self._lines_left = float(MOST_LINES)
        self._counted_at = now()
        self._left_out = 0
        self._reasons: dict[str, tuple[str, ...]] = {}
        """What was logged about whom."""
        self._has_joined = False

    def write(self, happening: object) -> None:
        """Log *happening*, if it is worth a line."""
        match happening:
            case MemberChanged(member, was, why) if member.status is not was:
                self._write_status(member, why)
            case MemberForgotten(name):
                self._write(log.info, f"member {str(name)!r} is forgotten")
            case Joined(address):
                was_away = self._reasons.pop(f"can't join by {address}", None)
                if was_away or not self._has_joined:
                    self._has_joined = True
                    self._write(log.info, f"joined the cluster by {address}")
            case JoinFailed(where, why) | SeedUnresolved(where, why):
                because = why.replace(str(where), "it")
                self._warn_once(f"can't join by {where}", f"{because}; trying again")
            case SeedAnswered(seed):
                self._reasons.pop(f"can't join by {seed}", None)
            case Warned(name, what):
                self._warn_once(f"member {str(name)!r}", what)
            case PacketRefused(source, why):
                # By what was wrong, not by the bytes: any sender can vary those.
                reason = why.partition(":")[0]
                self._warn_once(f"packets from {source.host!r}", why, reason)
            case ForkSeen(own=True):
                self._warn_once("this node's key", COPIED_KEY)
            case ForkSeen(feed, seq):
                self._warn_once(
                    f"author {feed.author.hex()[:8]}/{feed.epoch}",
                    f"signed two different entries {seq}: a copied machine, or a stolen"
                    " key",
                )
            case RunDamaged(run):
                log.warn(
                    "entries {first} to {last} of author {author} were damaged on disk:"
                    " other members are asked for them",
                    first=run.first,
                    last=run.last,
                    author=f"{run.feed.author.hex()[:8]}/{run.feed.epoch}",
                )
            case CheckFailed(why):
                log.error("the database could not be checked: {why}", why=why)
            case StoreSetAside():
                log.error("{what}", what=str(happening))

    def _write_status(self, member: Member, why: str) -> None:
        level = log.warn if member.status is Status.DEAD else log.info
        who = f"member {str(member.name)!r} at {member.address}"
        because = f" ({why})" if why else ""
        self._write(level, f"{who} {STATUS_WORDS[member.status]}{because}")

    def _warn_once(self, subject: str, what: str, reason: str | None = None) -> None:
        """Warn, unless the same was logged about *subject* for the same *reason*."""
        reason = reason or what
        known = self._reasons.get(subject, ())
        if reason in known:
            return
        if len(self._reasons) >= MAX_SUBJECTS:
            if subject.startswith("packets from"):
                return  # whoever forges a thousand senders doesn't fill the disk
            self._reasons.clear()
        self._reasons[subject] = (*known[1 - MAX_REASONS :], reason)
        self._write(log.warn, f"{subject}: {what}")

    def _write(self, level: Callable[..., None], text: str) -> None:
        """Log it, unless too much was logged just before; then how much, afterwards."""
        now = self._now()
        gained = (now - self._counted_at) * LINES_A_SECOND
        self._lines_left = min(MOST_LINES, self._lines_left + gained)
        self._counted_at = now
        if self._lines_left < 1:
            self._left_out += 1
            return
        self._lines_left -= 1
        if self._left_out:
            log.warn("{count} more lines were left out here", count=self._left_out)
            self._left_out = 0
        level("{text}", text=one_line(text))


def log_details(
    happening: object, name_of: Callable[[AuthorKey], NodeName | None]
) -> None:
    """Log what helps to find a fault, at the level debug. Payloads are left out."""
    match happening:
        case UserEventHeard(_, name, payload):
            text = f"event {name!r} came, with {len(payload)} bytes"
        case QueryCame(_, name, payload, source):
            text = f"query {name!r} came from {source!r}, with {len(payload)} bytes"
        case MemberChanged(member, was) if member.status is was:
            text = f"member {member.name!r} at {member.address} is updated"
        case LinkMade(peer):
            text = f"connected with {name_of(peer) or peer.hex()[:8]!r}"
        case LinkLost(peer, reason):
            who = name_of(peer) or peer.hex()[:8]
            text = f"the connection with {who!r} has ended: {reason or 'broken'}"
        case _:
            return
    log.debug("{text}", text=one_line(text))


def one_line(text: str) -> str:
    """*text* with what could end a line, or steer a terminal, written out."""
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() else repr(one)[1:-1] for one in text)


MAX_TROUBLES = 100
"""Of what members are warned of, and of hosts that send nonsense: so many each."""

UNREADABLE_FOR = 60.0
"""Seconds without another unreadable packet of a host after which that is over: four
tries of a node that looks for its seeds."""

ANOTHER_KEY = (
    "it is sealed with a key that is not in our ring, so one of the two has an old or a"
    " wrong keyring.json"
)

MIB = 1 << 20


class Troubles:
    """
    What a person should know of this node and its members, for as long as it goes on,
    each thing once.

    Args:
        now: seconds on a clock that only goes forward.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._of_members: dict[tuple[NodeName, str], str] = {}
        self._unreadable: dict[str, tuple[float, str]] = {}
        """Hosts, when they last sent what can't be read, and why it can't."""
        self._of_seeds: dict[str, str] = {}
        """As many at most as the settings name."""
        self._of_store: dict[str, None] = {}
        self._has_copied_key = False
        self._said_too_much: str | None = None

    def note(self, happening: object) -> None:
        """Remember *happening*, if it begins or ends a trouble."""
        match happening:
            case Warned(member, what, kind):
                key = member, kind or what
                if len(self._of_members) < MAX_TROUBLES or key in self._of_members:
                    self._of_members[key] = what
            case WarningOver(member, kind):
                self._of_members.pop((member, kind), None)
            case MemberChanged(member) if member.status is Status.LEFT:
                self._forget(member.name)
            case MemberForgotten(name):
                self._forget(name)
            case ForkSeen(own=True):
                self._has_copied_key = True
            case SeedUnresolved(seed, why) | SeedSilent(seed, why):
                self._of_seeds[seed] = why
            case SeedAnswered(seed):
                self._of_seeds.pop(seed, None)
            case StoreSetAside():
                self._of_store[str(happening)] = None
            case SaidMuch(said, most):
                self._said_too_much = _too_much(said, most) if said else None
            case CheckFailed(why):
                self._of_store[why] = None
            case PacketRefused(source, why, another_key):
                self._note_unreadable(source.host, ANOTHER_KEY if another_key else why)

    def list(self, *now: str) -> tuple[Trouble, ...]:
        """All that goes on; *now*: what else is wrong with this node."""
        self._forget_unreadable()
        own = [
            *now,
            *[COPIED_KEY] * self._has_copied_key,
            *([self._said_too_much] if self._said_too_much else []),
            *self._of_store,
            *(
                f"no contact with the seed {seed}: {why}"
                for seed, why in self._of_seeds.items()
            ),
        ]
        hosts = (
            f"what {host} sends can't be read: {why}"
            for host, (_, why) in self._unreadable.items()
        )
        return (
            *(Trouble(None, what) for what in own),
            *(Trouble(name, what) for (name, _), what in self._of_members.items()),
            *(Trouble(None, what) for what in hosts),
        )

    def _forget(self, name: NodeName) -> None:
        for key in [one for one in self._of_members if one[0] == name]:
            del self._of_members[key]

    def _note_unreadable(self, host: str, why: str) -> None:
        if host not in self._unreadable and len(self._unreadable) >= MAX_TROUBLES:
            self._forget_unreadable()
            if len(self._unreadable) >= MAX_TROUBLES:
                return
        self._unreadable[host] = self._now(), why

    def _forget_unreadable(self) -> None:
        oldest = self._now() - UNREADABLE_FOR
        for host in [h for h, (when, _) in self._unreadable.items() if when < oldest]:
            del self._unreadable[host]


def _too_much(said: int, most: int) -> str:
    return (
        f"this node has said {said / MIB:.0f} MiB today: others keep the newest"
        f" {most / MIB:.0f} MiB of that, unless author_bytes_a_day in their settings"
        " is more"
    )
