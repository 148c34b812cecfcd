"""Describe whom a removal affects, before the user confirms it."""

from collections.abc import Iterator, Mapping, Sequence, Set

from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.base.wording import join_with_and, pluralize
from gossipchat.chat.model.room_view import PrivateRoomSummary
from gossipchat.chat.node.services.people.directory import PeopleService
from gossipchat.chat.node.services.team.roster_text import RosterText
from gossipchat.chat.team.person import PersonKind
from gossipchat.chat.team.roster.admins import admins_of
from gossipchat.chat.team.roster.edits import RosterEdit
from gossipchat.chat.team.roster.evaluation import TeamRoster

MAX_NAMES = 8
"""Number of rooms, people or devices that one sentence names."""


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
    if subject not in after and may_have_webhooks(roster, subject):
        yield (
            f"Any webhooks that {text.nick(subject)} added to a server stop working,"
            " and have to be replaced."
        )
    yield from _describe_bots(people, departing, text)


def describe_sign_ins(
    roster: TeamRoster,
    nick: str,
    removal: RosterEdit,
    devices_after: Mapping[AuthorKey, PersonId],
) -> str:
    """Say what keeping and ending a device's sign-ins mean, if it can have any."""
    remaining = [
        key for key, person in devices_after.items() if person == removal.person
    ]
    hosted = [key for key in remaining if key in roster.hosts]
    # An admin can also sign in the people who have no computer.
    is_for_others = _is_or_was_admin(roster, removal.person) and any(
        each.has_only_hosted_devices for each in roster.people.values()
    )
    is_computer = not removal.unlink <= roster.hosts.keys()
    if not (is_computer and remaining and (hosted or is_for_others)):
        return ""
    if hosted == remaining:
        ending = (
            f"{nick} has no other computer, and can then return only as a new person,"
            " without their private conversations."
        )
    else:
        ending = "They can be signed in again from another computer."
    return (
        "Unless you keep the sign-ins, the phones and browsers that were signed in from"
        f" this device are signed out. {ending} If you keep them, any that a thief"
        f" added stay too, so first ask {nick} to check Sessions on their phone."
    )


def may_have_webhooks(roster: TeamRoster, person: PersonId) -> bool:
    """Return whether a person can have added webhooks to a server."""
    return bool(roster.servers) and _is_or_was_admin(roster, person)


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
    text = f"{nick} founded {pluralize(count, 'private room')}"
    if names:
        text += f" ({_join(names if len(names) == count else [*names, 'others'])})"
    yield (
        f"{text}. Nobody can appoint admins in a room without its founder, until a"
        " member continues it in a new room."
    )


def _is_or_was_admin(roster: TeamRoster, person: PersonId) -> bool:
    return any(each.person == person for each in admins_of(roster).values())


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
    elif lost_names:
        yield f"This removes {nick} from the team, along with {lost}."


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


def _describe_bots(
    people: PeopleService, devices: Sequence[AuthorKey], text: RosterText
) -> Iterator[str]:
    hosted: dict[AuthorKey, list[str]] = {device: [] for device in devices}
    for person in people.table.all():
        if person.kind is PersonKind.BOT and person.devices[0] in hosted:
            hosted[person.devices[0]].append(f"{person.nick} (a bot)")
    for device, nicks in hosted.items():
        if nicks:
            verb = "is" if len(nicks) == 1 else "are"
            host = text.device_name(device)
            yield f"{_join(nicks)} {verb} hosted on {host}, and will lose access too."


def _join(names: Sequence[str]) -> str:
    if len(names) > MAX_NAMES:
        names = [*names[:MAX_NAMES], "others"]
    return join_with_and(names, limit=None)
