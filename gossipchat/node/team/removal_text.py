"""Describe what a removal discards and whom it affects, before the user confirms it."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from typing import NamedTuple

from gossipchat.chat.core.decoding import decode_payload
from gossipchat.chat.model.bodies import Edit, Reaction, TagsOnly, Topic, Written
from gossipchat.chat.model.entries import EntryKind
from gossipchat.chat.model.room_view import PrivateRoomSummary
from gossipchat.errors import UsageError
from gossipchat.identity.person import PersonId, PersonKind
from gossipchat.identity.roster.evaluation import TeamRoster
from gossipchat.identity.roster.statements import TeamRank
from gossipchat.identity.statements import NameStatement
from gossipchat.log.batch import Batch
from gossipchat.log.entry import Entry
from gossipchat.node.people.directory import PeopleService
from gossipchat.node.team.roster_text import RosterText
from gossipchat.types import AuthorKey, room_name

MAX_NAMES = 8
"""Number of rooms, people or devices that one sentence names."""


class DiscardedGroup(NamedTuple):
    """The discarded entries of one kind, such as "3 edits", and when they arrived."""

    text: str
    first_ms: int
    last_ms: int


class _Noun(NamedTuple):
    singular: str
    plural: str

    def counted(self, count: int) -> str:
        return f"{count:,} {self.singular if count == 1 else self.plural}"


_MESSAGE = _Noun("message", "messages")
_EDIT = _Noun("edit", "edits")
_REACTION = _Noun("reaction", "reactions")
_TOPIC = _Noun("topic change", "topic changes")
_NAME = _Noun("nick or name change", "nick or name changes")
_ACTION = _Noun("moderation action", "moderation actions")
_DELETION = _Noun(
    "deletion, whose erased text cannot return",
    "deletions, whose erased text cannot return",
)
_LATE = _Noun(
    "of these is dated earlier, but reached this device late",
    "of these are dated earlier, but reached this device late",
)
_ROOM_EFFECTS = (
    "new rooms are closed, new members need another invitation, although their"
    " messages remain, and whoever left or was removed stays out"
)
_BY_KIND: dict[str, _Noun] = {
    EntryKind.DIRECT_MESSAGE: _Noun("direct message", "direct messages"),
    EntryKind.ROOM_MESSAGE: _Noun(
        "message in a private room", "messages in private rooms"
    ),
    EntryKind.ROOM_CHANGE: _Noun(
        f"change to a private room's members ({_ROOM_EFFECTS})",
        f"changes to private rooms' members ({_ROOM_EFFECTS})",
    ),
    EntryKind.FILE: _Noun("attached file", "attached files"),
    EntryKind.BROADCAST: _Noun("broadcast", "broadcasts"),
}
"""The other kinds of entry carry only keys and bookkeeping."""


class _Tally:
    def __init__(self) -> None:
        self.count = 0
        self.first_ms = 0
        self.last_ms = 0

    def add(self, time_ms: int) -> None:
        self.first_ms = min(self.first_ms, time_ms) if self.count else time_ms
        self.last_ms = max(self.last_ms, time_ms)
        self.count += 1


def describe_discarded(
    arrivals: Iterable[tuple[Batch, int]], since_ms: int
) -> list[DiscardedGroup]:
    """
    Count the entries that a removal discards, by kind.

    Nothing is decrypted, so the result says no more about private conversations than
    any member's node can see. This is thread-safe.

    Args:
        arrivals: The discarded batches, each with its arrival time.
        since_ms: The time that the user chose.
    """
    tallies: dict[_Noun, _Tally] = defaultdict(_Tally)
    # On a device that was offline or has only just joined, these are honest history.
    late = _Tally()
    rooms: dict[str, None] = {}
    for batch, arrived_ms in arrivals:
        for entry in batch.entries():
            noun, room = _classify(entry)
            if noun is None:
                continue
            tallies[noun].add(arrived_ms)
            if entry.wall_ms < since_ms:
                late.add(entry.wall_ms)
            if room and len(rooms) <= MAX_NAMES:
                rooms[room] = None

    ordered = sorted(tallies.items(), key=lambda item: -item[1].count)
    groups = []
    for noun, tally in [*ordered, (_LATE, late)]:
        location = f" in {_join(list(rooms))}" if noun is _MESSAGE else ""
        text = noun.counted(tally.count) + location
        if tally.count:
            groups.append(DiscardedGroup(text, tally.first_ms, tally.last_ms))
    return groups


def describe_consequences(
    roster: TeamRoster,
    people: PeopleService,
    subject: PersonId,
    devices_after: Mapping[AuthorKey, PersonId],
) -> Iterator[str]:
    """
    Yield sentences about the people and devices that a removal affects.

    Args:
        roster: The roster before the removal.
        people: Supplies the names.
        subject: The person who is removed, or whose device is.
        devices_after: The devices that will be on the roster, with their people.
    """
    text = RosterText(roster, people)
    departing = [key for key in roster.devices if key not in devices_after]
    before = set(roster.devices.values())
    after = set(devices_after.values())

    own = [text.device_name(key) for key in departing if roster.devices[key] == subject]
    remaining = [key for key, person in devices_after.items() if person == subject]
    yield from _describe_subject(
        roster, subject, text, lost_names=own, remaining=remaining
    )

    unhosted = {
        roster.devices[key] for key in departing if roster.hosts.get(key) in departing
    } - {subject}
    yield from _describe_unhosted(unhosted, after, text)
    uninvited = _join(sorted(map(text.nick, before - after - unhosted - {subject})))
    if uninvited:
        yield f"Also removed, because their invitation is discarded: {uninvited}."
    returning = _join(sorted(map(text.nick, after - before)))
    if returning:
        yield f"Back in the team, because their removal is discarded: {returning}."
    if roster.servers and own and roster.people[subject].role >= TeamRank.ADMIN:
        yield (
            f"Any webhooks that were added to a server from {_join(own)} stop working,"
            " and have to be replaced."
        )
    yield from _describe_hosted(people, departing, text)


def describe_stranded(
    nick: str, rooms: Sequence[PrivateRoomSummary | None], reader: PersonId
) -> Iterator[str]:
    """
    Yield a warning if a person who is about to be removed has founded private rooms.

    Args:
        nick: The person's nick.
        rooms: The rooms that they founded. Those that this node cannot read are None.
        reader: The person who sees the warning. Only their own rooms are named.
    """
    affected = [room for room in rooms if room is None or not room.is_stranded]
    if not affected:
        return
    names = [room.name for room in affected if room and reader in room.readers]
    count = len(affected)
    text = f"{nick} founded {count} private room{'' if count == 1 else 's'}"
    if names:
        text += f" ({_join(names if len(names) == count else [*names, 'others'])})"
    yield (
        f"{text}. Nobody can appoint operators in a room without its founder, until a"
        " member continues it in a new room."
    )


def _describe_subject(
    roster: TeamRoster,
    subject: PersonId,
    text: RosterText,
    *,
    lost_names: Sequence[str],
    remaining: Sequence[AuthorKey],
) -> Iterator[str]:
    """Yield what happens to the person or server that the removal is about."""
    nick = text.nick(subject)
    lost = _join(lost_names)
    if subject in roster.servers.values():
        yield f"The team loses {nick}. Any webhooks on it have to be added again."
        if len(roster.servers) == 1:
            yield (
                "Until the team has another server or a relay, people on different"
                " networks cannot reach each other."
            )
    elif lost_names and remaining:
        yield f"{nick} stays in the team, but loses {lost}."
        if all(key in roster.hosts for key in remaining):
            yield (
                f"Their phones stay signed in, so that {nick} can link a new computer."
                " A thief may have signed in too, so have them check Sessions on their"
                " phone."
            )
    elif lost_names:
        noun = "device" if len(lost_names) == 1 else "devices"
        yield f"This removes {nick} from the team, along with their {noun} {lost}."


def _describe_unhosted(
    unhosted: Set[PersonId], remaining: Set[PersonId], text: RosterText
) -> Iterator[str]:
    if staying := _join(sorted(map(text.nick, unhosted & remaining))):
        yield f"Also signed out on their phones, for lack of a host: {staying}."
    if leaving := _join(sorted(map(text.nick, unhosted - remaining))):
        yield (
            f"Also removed, because they have no other device: {leaving}. They can"
            " return only as new people, without their private conversations."
        )


def _describe_hosted(
    people: PeopleService, devices: Sequence[AuthorKey], text: RosterText
) -> Iterator[str]:
    hosted: dict[AuthorKey, list[str]] = {device: [] for device in devices}
    for person in people.table.all():
        if person.kind is not PersonKind.OWNER and person.devices[0] in hosted:
            suffix = " (a bot)" if person.kind is PersonKind.BOT else ""
            hosted[person.devices[0]].append(person.nick + suffix)
    for device, nicks in hosted.items():
        if nicks:
            verb = "signs" if len(nicks) == 1 else "sign"
            yield (
                f"{_join(nicks)} {verb} in through {text.device_name(device)}, and will"
                " lose access too."
            )


def _classify(entry: Entry) -> tuple[_Noun | None, str]:
    """Return what to call an entry, and the room if it is a public message."""
    if entry.is_erased:
        return None, ""
    if entry.deletes is not None:
        return _DELETION, ""
    if entry.kind == EntryKind.PERSON:
        # Number 0 is the default name that every device announces.
        statement = NameStatement.decode(entry.body)
        return (_NAME if statement and statement.number else None), ""
    if entry.kind != EntryKind.MESSAGE:
        return _BY_KIND.get(entry.kind), ""
    return _classify_public(entry)


def _classify_public(entry: Entry) -> tuple[_Noun | None, str]:
    payload = decode_payload(entry.body)
    if payload is None or isinstance(payload.body, TagsOnly):
        return None, ""
    if not isinstance(payload.body, Written):
        nouns = {Edit: _EDIT, Reaction: _REACTION, Topic: _TOPIC}
        return nouns.get(type(payload.body), _ACTION), ""
    try:
        return _MESSAGE, room_name(payload.room)
    except UsageError:
        return None, ""


def _join(names: Sequence[str]) -> str:
    if len(names) > MAX_NAMES:
        names = [*names[:MAX_NAMES], "others"]
    return " and ".join(filter(None, [", ".join(names[:-1]), *names[-1:]]))
