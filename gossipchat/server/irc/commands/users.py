"""The commands about people."""

from gossipchat.api import schema
from gossipchat.chat.team.identity.handles import MAX_HANDLE_CHARACTERS
from gossipchat.server.irc.client import IrcClient
from gossipchat.server.irc.people import IrcPerson
from gossipchat.server.irc.protocol import SERVER_NAME, IrcRequest, Numeric
from gossipchat.server.irc.rendering import HOST, username_of


async def nick(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``NICK <nick>``, which renames the person once they have signed in."""
    if client.is_signed_in:
        await client.api.request(schema.NickRequest(nick=request.params[0]))
    else:
        client.output.nick = request.params[0][:MAX_HANDLE_CHARACTERS]
        client.registration.has_nick = True


async def away(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``AWAY [text]``."""
    text = " ".join(request.params)
    await client.api.request(schema.AwayRequest(text=text or None))
    if text:
        client.output.numeric(Numeric.RPL_NOWAWAY, "You have been marked as being away")
    else:
        client.output.numeric(Numeric.RPL_UNAWAY, "You are no longer marked as away")


async def ison(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``ISON <nick>...``, with which clients poll their lists of friends."""
    online = []
    for name in " ".join(request.params).split():
        await client.output.pace()
        person = client.people.find(name)
        if person is not None and person.reachable:
            online.append(person.nick)
    client.output.numeric(Numeric.RPL_ISON, " ".join(online))


async def who(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``WHO <nick>``, and ``WHO <channel>`` for the client's own channels."""
    mask = request.params[0]
    if channel := client.channels.joined.get(mask.casefold()):
        for member in client.channels.members_of(channel):
            await client.output.pace()
            _send_who_reply(client, member, channel.name, channel.prefix_of(member.id))
    elif person := client.people.find(mask):
        _send_who_reply(client, person, channel="*", prefix="")
    client.output.numeric(Numeric.RPL_ENDOFWHO, mask, "End of /WHO list")


async def whois(client: IrcClient, request: IrcRequest) -> None:
    """Handle ``WHOIS [server] <nick>``, also for a person who is offline."""
    reply = client.output.numeric
    name = request.params[-1]
    person = client.people.find(name)
    if person is None:
        reply(Numeric.ERR_NOSUCHNICK, name, "No such nick")
    else:
        username = username_of(person.id)
        real_name = person.name or person.nick
        reply(Numeric.RPL_WHOISUSER, person.nick, username, HOST, "*", real_name)
        if person.kind is schema.PersonKind.BOT:
            reply(Numeric.RPL_WHOISBOT, person.nick, "is a bot")
        if person.absence:
            reply(Numeric.RPL_AWAY, person.nick, person.absence)
    reply(Numeric.RPL_ENDOFWHOIS, name, "End of /WHOIS list")


def _send_who_reply(
    client: IrcClient, person: IrcPerson, channel: str, prefix: str
) -> None:
    here_or_gone = "G" if person.absence else "H"
    client.output.numeric(
        Numeric.RPL_WHOREPLY,
        channel,
        username_of(person.id),
        HOST,
        SERVER_NAME,
        person.nick,
        here_or_gone + prefix,
        f"0 {person.name or person.nick}",
    )
