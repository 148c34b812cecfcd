"""Tell IRC clients when a nick has moved to another person."""

from collections.abc import Iterable

from gossipchat.frontends.irc.client import IrcClient
from gossipchat.frontends.irc.protocol import Reply
from gossipchat.identity.person import Person


def announce_if_moved(
    person: Person, clients: Iterable[IrcClient], room: str | None = None
) -> None:
    """
    Send a notice if a person's nick used to be someone else's.

    Args:
        person: The nick's current holder.
        clients: The clients to tell. Each is told once in private, and once per room.
        room: The room in which the person is about to speak, if any.
    """
    if not person.has_changed_key:
        return
    is_phone_only = person.role is not None and person.primary_device is None
    reason = ", or an admin has issued a sign-in link for it" if is_phone_only else ""
    text = (
        f"The nick {person.nick} used to be someone else's{reason}. Before you write to"
        f" them in private, confirm with /msg *status verify {person.nick} accept"
    )
    key = (person.id, person.nick, room)
    # Sending a line can disconnect a client, which changes the collection.
    for client in list(clients):
        user = client.user
        is_new_holder = user is not None and person.is_new_holder_for(user.id)
        if is_new_holder and key not in client.announced_nicks:
            client.announced_nicks.put(key, None)
            notice = Reply(client.server_name, "NOTICE", [room or client.nick, text])
            client.relay(notice, person.devices[0] if person.devices else None)
