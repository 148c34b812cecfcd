"""A person and their presence, in the terms that IRC uses."""

from __future__ import annotations

from msgspec import Struct

from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.masks import host_of, login_of
from gossipchat.chat.model.presence_types import Presence
from gossipchat.identity.person import Person, PersonId, PersonKind
from gossipchat.node.people.directory import PeopleService
from gossipchat.types import AuthorKey

UNKNOWN_DEVICE = AuthorKey(bytes(32))
"""Stands in for the device of a person whose name has not reached this node."""


class User(Struct, frozen=True, kw_only=True):
    """
    A snapshot of a person, online or not.

    Clients know people only by nick, so the frontend retains the snapshot that it last
    reported. It needs the old nick to announce a new one.
    """

    person: Person
    device: AuthorKey
    node: str
    username: str
    host: str
    real_name: str
    account: str
    """The name of the person's account, which is their nick. A guest has none, unless
    they have signed in and not yet switched to the account's nick."""
    is_online: bool = False
    is_reachable: bool = False
    rooms: tuple[PublicRoom, ...] = ()
    away: str | None = None
    modes: str = ""
    since_ms: int = 0
    since_order_key: int = 0
    reason: str | None = None
    """The reason for the PART or QUIT that led to this snapshot."""

    @property
    def id(self) -> PersonId:
        """The person's permanent ID."""
        return self.person.id

    @property
    def nick(self) -> str:
        """The person's nick at the time of the snapshot."""
        return self.person.nick

    @property
    def source(self) -> str:
        """
        The person's ``nick!user@host``, which prefixes the IRC lines that they send.
        """
        return f"{self.person.nick}!{self.username}@{self.host}"

    @property
    def is_guest(self) -> bool:
        """Whether the person connected without an account."""
        return self.person.kind is PersonKind.GUEST

    @property
    def is_bot(self) -> bool:
        """Whether the person is a program, or has set user mode ``+B``."""
        return self.person.kind is PersonKind.BOT or "B" in self.modes


def describe_user(
    people: PeopleService,
    id: PersonId,
    presence: Presence | None,
    default_real_name: str = "",
) -> User:
    """
    Take a snapshot of a person under their current names.

    Args:
        people: The node's people.
        id: The person.
        presence: The person's presence, or None if they are offline.
        default_real_name: The real name to show if the person has no display name.
    """
    person = people.table.get(id)
    device = person.devices[0] if person.devices else UNKNOWN_DEVICE
    if presence is None:
        node = people.node_name(device)
        presence = Presence(person=id, node=node, online=False, reachable=False)
    # The host must not change when the person moves to another of their devices.
    home = people.node_name(device) if len(person.devices) > 1 else presence.node
    return User(
        person=person,
        device=device,
        node=presence.node,
        username=login_of(person, presence.username),
        host=host_of(home, device),
        real_name=person.name or default_real_name,
        account="" if person.kind is PersonKind.GUEST else person.nick,
        is_online=presence.online,
        is_reachable=presence.reachable,
        rooms=tuple(map(PublicRoom, presence.rooms)),
        away=presence.away,
        modes=presence.modes,
        since_ms=presence.since_ms,
        since_order_key=presence.since_order_key,
        reason=presence.reason,
    )


def describe_absence(user: User) -> str | None:
    """Return the text of RPL_AWAY for a user, or None if they are present."""
    if not user.is_online:
        return "Offline; messages will be delivered later"
    if not user.is_reachable:
        return "Unreachable; messages will be delivered later"
    return None if user.away is None else user.away or "away"
