"""The people as one client knows them."""

from gossipchat.api import schema
from gossipchat.frontends.irc.output import Output
from gossipchat.frontends.irc.protocol import Capability, Reply
from gossipchat.frontends.irc.rendering import source_of
from gossipchat.team.identity.handles import casefold_handle
from gossipchat.team.person import PersonId


class KnownPeople:
    """
    Follow the API's list of people, and tell the client of renames and absences.

    Attributes:
        own_id: The ID of the person who has signed in.
    """

    def __init__(self, output: Output, own: schema.PersonInfo) -> None:
        self._output = output
        self.own_id = own.id
        self._by_id = {own.id: own}

    @property
    def own_source(self) -> str:
        """The ``nick!user@host`` of the person who has signed in."""
        return source_of(self.own_id, self._output.nick)

    def get(self, person: PersonId) -> schema.PersonInfo | None:
        """Return a person, unless they are unknown or have been removed."""
        return self._by_id.get(person)

    def find(self, nick: str) -> schema.PersonInfo | None:
        """Return the person with a nick, ignoring case."""
        wanted = casefold_handle(nick)
        for person in self._by_id.values():
            if casefold_handle(person.nick) == wanted:
                return person
        return None

    def update(self, person: schema.PersonInfo) -> None:
        """Handle a person who is new or has changed."""
        previous = self._by_id.pop(person.id, None)
        # A person whom the node has unloaded has no devices.
        is_gone = not person.is_self and (person.is_removed or not person.devices)
        if not is_gone:
            self._by_id[person.id] = person
        if previous is None:
            return
        source = source_of(person.id, previous.nick)
        if is_gone:
            self._output.send(Reply("QUIT", ["Removed"], source))
            return
        if person.nick != previous.nick:
            self._output.send(Reply("NICK", [person.nick], source))
        if person.is_self:
            self._output.nick = person.nick
        elif describe_absence(person) != describe_absence(previous):
            self.announce_absence(person)

    def announce_absence(self, person: schema.PersonInfo) -> None:
        """Say whether a person is away, if the client has asked to be told."""
        if Capability.AWAY_NOTIFY in self._output.capabilities:
            absence = describe_absence(person)
            source = source_of(person.id, person.nick)
            self._output.send(Reply("AWAY", [absence] if absence else [], source))


def describe_absence(person: schema.PersonInfo) -> str | None:
    """
    Return a person's away message, or None if they are present.

    People stay in their rooms while they are offline, so IRC shows them as away.
    """
    if person.absence:
        return f"{person.absence.capitalize()}; will see your messages later"
    return None if person.away is None else person.away or "Away"
