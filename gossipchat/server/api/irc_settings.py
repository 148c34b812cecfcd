"""Describe what a person has to enter in an IRC client to connect to this node."""

from __future__ import annotations

import ipaddress
import socket

from msgspec.structs import replace

from gossipchat.api.schema import IrcSettingsInfo
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.chat.team.person import Person
from gossipchat.cluster.member.config.settings import is_loopback
from gossipchat.server.config.settings import settings_of

MENTION_LABEL = "[mentions {nick}]"
"""Starts a message that mentions its reader. Most clients highlight any line that has
the user's nick, but Irssi has to be told to look for this."""


def describe_irc_settings(
    node: ChatNode, person: Person, password: str = ""
) -> IrcSettingsInfo:
    """
    Return the settings with which a person's IRC client connects to a node.

    Args:
        node: The local node.
        person: The person who will sign in.
        password: A newly generated IRC password to include, if there is one.
    """
    address = node.member.frontends["irc"]
    if address == "none":
        text = "The IRC port is closed until the first password is generated."
        return IrcSettingsInfo(nick=person.handle, username=person.handle, text=text)
    bound_host, _, port = address.rpartition(":")
    bound_host = bound_host.strip("[]")
    is_local_only = is_loopback(bound_host)
    # An ``ssl:`` endpoint accepts nothing but TLS, and has a certificate of its own.
    has_ssl_endpoint = (settings_of(node.member).irc or "").startswith("ssl:")

    settings = IrcSettingsInfo(
        host=_reachable_host(node, bound_host),
        port=int(port),
        tls=has_ssl_endpoint or not is_local_only,
        fingerprint="" if has_ssl_endpoint else node.irc_fingerprint,
        nick=person.handle,
        username=person.handle,
        password=password,
        server_password=f"{person.handle}:{password}" if password else "",
        is_local_only=is_local_only,
    )
    return replace(settings, text="\n".join(_describe(settings)))


def _reachable_host(node: ChatNode, bound_host: str) -> str:
    """Replace a wildcard address with one that another device can connect to."""
    if not ipaddress.ip_address(bound_host).is_unspecified:
        return bound_host
    advertised = str(node.member.address.host)
    return socket.gethostname() if is_loopback(advertised) else advertised


def _describe(settings: IrcSettingsInfo) -> list[str]:
    password = settings.password or "PASSWORD"
    fields = {
        "Server": settings.host,
        "Port": str(settings.port),
        "TLS": "on" if settings.tls else "off",
        "Certificate SHA-256": settings.fingerprint,
        "Nick": settings.nick,
        "Login method": "SASL PLAIN",
        "Username": settings.username,
        "Password": settings.password or "a generated IRC password",
    }
    lines = [f"{label}: {value}" for label, value in fields.items() if value]
    lines.append(
        f"Without SASL, use the server password {settings.username}:{password}"
    )
    if settings.is_local_only:
        lines.append(
            "Only clients on the node's computer can connect. For other devices, start"
            f" the node with --irc tcp:{settings.port}:interface=0.0.0.0"
        )
    return [
        *lines,
        "",
        "WeeChat:",
        *_weechat_commands(settings, password),
        "",
        "Irssi:",
        *_irssi_commands(settings, password),
    ]


def _weechat_commands(settings: IrcSettingsInfo, password: str) -> list[str]:
    options = []
    # WeeChat 4 renamed "ssl" to "tls". Each version silently ignores the other's name.
    for name in ("tls", "ssl"):
        options.append(f"-{name}" if settings.tls else f"-no{name}")
        if settings.fingerprint:
            options.append(f"-{name}_fingerprint={settings.fingerprint}")
    options += [
        f"-nicks={settings.nick}",
        f"-sasl_username={settings.username}",
        f"-sasl_password={password}",
    ]
    server = f"{settings.host}/{settings.port}"
    return [f"/server add gossip {server} {' '.join(options)}", "/connect gossip"]


def _irssi_commands(settings: IrcSettingsInfo, password: str) -> list[str]:
    tls = "-tls" if settings.tls else "-notls"
    if settings.fingerprint:
        pinned = bytes.fromhex(settings.fingerprint).hex(":").upper()
        tls += f" -notls_verify -tls_pinned_cert {pinned}"
    # Irssi's flood protection counts the PONGs that confirm messages, so by default it
    # holds back what the user types for as long as a room is busy.
    pacing = "-cmdspeed 1 -cmdmax 10000"
    # Leaving out the nick makes the rule outlast a rename.
    label_start = MENTION_LABEL.partition(" {nick}")[0]
    return [
        f"/network add -nick {settings.nick} {pacing} -sasl_mechanism PLAIN"
        f" -sasl_username {settings.username} -sasl_password {password} gossip",
        f"/server add -network gossip {tls} {settings.host} {settings.port}",
        f'/hilight -network gossip -level "PUBLIC ACTIONS NOTICES" {label_start}',
        "/connect gossip",
    ]
