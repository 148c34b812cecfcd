"""Build a node's state machines from its settings and its stored state."""

from __future__ import annotations

import re
import secrets
import socket
from pathlib import Path
from random import Random

from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.member.config.settings import MemberSettings
from gossipchat.cluster.member.net.transport import Transport
from gossipchat.cluster.member.peer import Peer, requests_part, transfers_part
from gossipchat.cluster.member.saved_state import MemberStorage, Remembered
from gossipchat.cluster.member.team import TeamMembership
from gossipchat.cluster.membership import identity
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.core.members import LocalNode
from gossipchat.cluster.membership.machine import Membership
from gossipchat.cluster.requests.machine import Requests
from gossipchat.cluster.routing.directory import site_of
from gossipchat.cluster.routing.machine import Routing
from gossipchat.cluster.routing.state import ThisHost
from gossipchat.cluster.routing.transfers import TransferRoutes
from gossipchat.cluster.transfers.machine import Transfers
from gossipchat.cluster.wire.serf import encode_tags


def make_peer(
    settings: MemberSettings,
    transport: Transport,
    address: Address,
    storage: MemberStorage,
    stored: Remembered,
    team: TeamMembership | None,
) -> Peer:
    """
    Create a node's state machines, and combine them.

    Args:
        settings: The node's settings.
        transport: Supplies the node's identity, label and packet size limit.
        address: The address to advertise if other members can connect to it.
        storage: Supplies the state machines that depend on the log.
        stored: The state that was persisted by earlier runs.
        team: The team of a node that is in one.
    """
    rng = Random(secrets.randbits(64))
    roster = team.roster if team else None
    routing = Routing(
        key=transport.key,
        local_address=address,
        setting=settings.reachability,
        rng=rng,
        counters=stored.counters,
        has_log=storage.has_log,
        roster=roster,
        host=ThisHost(
            site=site_of(_host_id()),
            has_address=transport.trust.is_own,
            is_loopback_only=transport.bound.is_loopback and address.is_loopback,
        ),
    )
    local_node = _make_local_node(settings, transport, routing, stored)
    membership = Membership(
        local_node,
        settings.config_for(MembershipConfig),
        rng,
        label=transport.label,
        budget=transport.packets.budget,
        stored_members=stored.members,
        roster=roster,
    )
    members = membership.view
    transfers = Transfers(TransferRoutes(routing.state), secrets.token_bytes(32))
    replication, others = storage.make_machines(members, rng, routing, transfers, team)
    requests = Requests(members, transfers, rng, membership.earliest_arrival)
    # Requests go first, so that they know a failure's cause before their path closes.
    parts = (requests_part(requests), transfers_part(transfers), *others)
    combine = team.make_peer if team else Peer
    return combine(membership, replication, routing, parts)


def _make_local_node(
    settings: MemberSettings,
    transport: Transport,
    routing: Routing,
    stored: Remembered,
) -> LocalNode:
    def identity_tag(name: NodeName) -> str:
        return identity.identity_tag(transport.identity, name, transport.label)

    name = NodeName(settings.name or _default_name(transport.key))
    tags = settings.all_tags
    tags[identity.IDENTITY_TAG] = identity_tag(name)
    tags[identity.RUN_TAG] = identity.run_tag(secrets.randbits(identity.RUN_BITS))
    if not transport.has_log:
        is_ephemeral = settings.data_dir is None
        kind = identity.EPHEMERAL_KIND if is_ephemeral else identity.MEMBER_KIND
        tags[identity.KIND_TAG] = kind
    # A checked tag starts withheld, but must fit.
    encode_tags(tags)
    admits_any_user = settings.open or not transport.bound.is_loopback
    is_evident = routing.address.is_on_network
    if transport.keyring is None and admits_any_user and not is_evident:
        tags = identity.with_tag_if_room(tags, identity.OPEN_TAG, "")
    tags = identity.with_route(tags, routing.route_tag)
    fallback_name = identity.fallback_name(name, transport.key)
    return LocalNode(
        name=name,
        address=routing.address,
        key=transport.key,
        tags={
            key: value
            for key, value in tags.items()
            if key not in settings.checked_tags
        },
        counters=stored.counters,
        fallback=(fallback_name, identity_tag(fallback_name)),
        started_ms=wall_ms(),
        replay_events=settings.replay,
    )


def _host_id() -> str:
    """Return a string that only the processes with the same loopback share."""
    try:
        boot_id = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii")
        return f"{boot_id} {Path('/proc/self/ns/net').readlink()}"
    except OSError:  # Only Linux has these, and several loopbacks for one host name.
        return socket.gethostname()


def key_suffix(key: AuthorKey) -> str:
    """Return the ending that keeps a member's default name unique."""
    return f"-{key.hex()[:4]}"


def _default_name(key: AuthorKey) -> str:
    """Return the short host name followed by the first hex digits of the key."""
    hostname = socket.gethostname().partition(".")[0]
    sanitized = re.sub("[^A-Za-z0-9]", "-", hostname).strip("-")
    return (sanitized or "node") + key_suffix(key)
