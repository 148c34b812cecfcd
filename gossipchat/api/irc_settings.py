"""Describe what a person enters in an IRC client to connect to this node."""

from gossipchat.api import schema
from gossipchat.errors import RefusedError
from gossipchat.identity.person import Person
from gossipchat.node.api import ChatNode


def describe_irc_settings(
    node: ChatNode, person: Person, password: str = ""
) -> schema.IrcSettingsInfo:
    """
    Return a person's settings, including a generated password if one is given.

    Raises:
        RefusedError: The node does not serve IRC.
    """
    address = node.frontends["irc"]
    if address == "none":
        raise RefusedError("IRC is disabled; restart the node without --irc none")
    host, _, port = address.rpartition(":")
    lines = [f"Server: {address}", f"User name (SASL PLAIN): {person.handle}"]
    if password:
        lines.append(f"Password: {password}")
    return schema.IrcSettingsInfo(
        host=host,
        port=int(port),
        tls=False,
        nick=person.nick,
        username=person.handle,
        password=password,
        text="\n".join(lines),
    )
