"""Build a node's state machines from its settings and its stored state."""

import os
import re
import secrets
import socket
from random import Random

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat import __version__
from gossipchat.chat.model.entries import AuthorIntroduction
from gossipchat.errors import DecodeError, RefusedError
from gossipchat.identity.handles import validate_handle
from gossipchat.identity.people import People
from gossipchat.log.feed import Author
from gossipchat.membership import identity
from gossipchat.membership.machine import Membership
from gossipchat.membership.members import LocalNode
from gossipchat.net.connections import wall_ms
from gossipchat.net.transport import Transport
from gossipchat.node.config.settings import NodeSettings
from gossipchat.node.datadir import team_files
from gossipchat.node.datadir.data_dir import read_encryption_key
from gossipchat.node.datadir.default_handle import default_handle, personal_login
from gossipchat.peer import Peer
from gossipchat.replication.machine import Replication
from gossipchat.routing.machine import Routing
from gossipchat.store.startup import StoredState
from gossipchat.team.machine import TeamMachine
from gossipchat.types import Address, AuthorKey, NodeName


def make_team(settings: NodeSettings, key: Ed25519PrivateKey) -> TeamMachine | None:
    """
    Create the team state machine, or return None if the node is not in a team.

    Raises:
        StoreError: The team's state cannot be read.
        RefusedError: The settings are for a shared-key cluster.
    """
    if settings.data_dir is None:
        return None
    stored = team_files.read_team(settings.data)
    if stored is None:
        return None
    if settings.keyring is not None or settings.open:
        option = "--open" if settings.open else "--keyring"
        raise RefusedError(
            f"{option} cannot be used in a team, which manages its own keys; remove the"
            " option, or choose another data directory with --data DIR"
        )
    try:
        return TeamMachine(key, stored, random_bytes=os.urandom)
    except DecodeError:
        raise team_files.corrupt_team_error(settings.data) from None


def make_peer(
    settings: NodeSettings,
    transport: Transport,
    address: Address,
    stored: StoredState,
    team: TeamMachine | None = None,
) -> Peer:
    """
    Create the membership, replication, chat and routing state machines.

    Args:
        settings: The node's settings.
        transport: Supplies the node's identity, label and packet size limit.
        address: The address to advertise if other members can connect to it.
        stored: The state that was persisted by earlier runs.
        team: The result of ``make_team``.
    """
    rng = Random(secrets.randbits(64))
    roster = team.roster if team else None
    routing = Routing(
        key=transport.key,
        local_address=address,
        setting=settings.reachability,
        rng=rng,
        counters=stored.counters,
        has_log=not settings.no_chat,
        roster=roster,
    )
    local_node = _make_local_node(settings, transport, routing, stored)
    membership = Membership(
        local_node,
        settings.config_for("membership"),
        rng,
        label=transport.label,
        budget=transport.packets.budget,
        stored_members=stored.members,
        roster=roster,
    )
    transfer_secret = secrets.token_bytes(32)
    replication_config = settings.config_for("replication")
    if settings.no_chat:
        replication = Replication(
            transport.key,
            replication_config,
            rng,
            feeds={},
            has_log=False,
            roster=roster,
        )
        return Peer(membership, replication, None, routing, team, transfer_secret)

    # A member without chat never loads this package.
    from gossipchat.chat.machine import Chat

    author = Author(transport.identity, secrets.randbits(64), resume=stored.local_end)
    replication = Replication(
        transport.key,
        replication_config,
        rng,
        feeds=stored.feeds,
        author=author,
        roster=roster,
        received=stored.received,
    )
    introduction = AuthorIntroduction(name=local_node.name, program=__version__)
    chat = Chat(
        author,
        introduction,
        settings.config_for("chat"),
        stored,
        random_bytes=os.urandom,
        log=replication,
        encryption_key=read_encryption_key(settings.data_dir),
        roster=roster,
        person=team.person if team else None,
    )
    _name_owner(chat.people, settings, local_node.name, transport.key)
    return Peer(membership, replication, chat, routing, team, transfer_secret)


def _name_owner(
    people: People, settings: NodeSettings, name: NodeName, key: AuthorKey
) -> None:
    if settings.nick is not None:
        people.name_owner(validate_handle(settings.nick))
        return
    handle = default_handle(
        login=personal_login(),
        is_main_node=settings.is_main_node,
        node_name=name,
        is_name_chosen=settings.name is not None,
        key=key,
    )
    people.name_owner(handle, is_default=True)


def _make_local_node(
    settings: NodeSettings, transport: Transport, routing: Routing, stored: StoredState
) -> LocalNode:
    def identity_tag(name: NodeName) -> str:
        return identity.identity_tag(transport.identity, name, transport.label)

    name = NodeName(settings.name or _default_name(transport.key))
    tags = dict(settings.tags)
    tags[identity.IDENTITY_TAG] = identity_tag(name)
    if settings.no_chat:
        is_guest = settings.name is None and settings.data_dir is None
        kind = identity.GUEST_KIND if is_guest else identity.MEMBER_KIND
        tags[identity.KIND_TAG] = kind
    fallback_name = identity.fallback_name(name, transport.key)
    return LocalNode(
        name=name,
        address=routing.address,
        key=transport.key,
        tags=identity.with_route(tags, routing.route_tag),
        counters=stored.counters,
        fallback=(fallback_name, identity_tag(fallback_name)),
        started_ms=wall_ms(),
        replay_events=settings.replay,
    )


def _default_name(key: AuthorKey) -> str:
    """Return the short host name followed by the first hex digits of the key."""
    hostname = socket.gethostname().partition(".")[0]
    sanitized = re.sub("[^A-Za-z0-9]", "-", hostname).strip("-")
    return f"{sanitized or 'node'}-{key.hex()[:4]}"
