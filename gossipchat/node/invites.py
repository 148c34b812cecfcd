"""
Create and accept invite codes, which let a node on another host join the cluster.

An invite code contains up to three seed addresses, the cluster's key and its label::

    gossipchat:10.0.0.2:7946,10.0.0.3:7946/KEY/LABEL

A node that was started without options listens on loopback and has no key. To invite or
accept, it saves new settings to ``network.json`` and ``keyring.json`` in its data
directory and restarts. The command line and the configuration file take precedence over
those settings.
"""

from base64 import b64decode, urlsafe_b64encode
from collections.abc import Callable
from contextlib import suppress
from os import urandom
from typing import Any
from urllib.parse import quote, unquote

from msgspec import Struct

from gossipchat.errors import (
    GossipChatError,
    NoReachableMemberError,
    RefusedError,
    UsageError,
)
from gossipchat.membership.events import Member, Status
from gossipchat.net.addresses import (
    canonical_ip,
    resolve_local_addresses,
    source_address_for,
)
from gossipchat.node.data_dir import read_json, replace_file, write_json
from gossipchat.node.settings import (
    ALL_INTERFACES,
    NETWORK_FILE,
    NodeSettings,
    is_loopback,
)
from gossipchat.types import DEFAULT_PORT, split_host_port
from gossipchat.wire.keyring import KeyRing, format_keyring_file

SCHEME = "gossipchat:"

MAX_ADDRESSES = 3
"""Maximum number of seeds in an invite code. There are several because the inviter's
host may be offline by the time the code is used."""

NO_REACHABLE_MEMBER = (
    "cannot invite anyone right now, because no member that accepts connections is"
    " online. Start one on a host with a public address, or forward a port to this node"
    " and restart it with --advertise HOST:PORT"
)


class InviteManager(Struct):
    """
    Create and accept invite codes on behalf of a running node.

    A method that raises ``GossipChatError`` leaves the node's settings unchanged.
    """

    settings: NodeSettings
    reload_settings: Callable[[], NodeSettings]
    """Returns the settings that the node would have if it restarted now."""
    keyring: KeyRing | None
    members: Callable[[], list[Member]]
    restart: Callable[[], None]

    @property
    def is_open(self) -> bool:
        """
        Whether the node can create invites, which requires a key and network access.
        """
        return self.keyring is not None and not is_loopback(self.settings.listen[0])

    def create(self, local_name: str) -> str:
        """
        Return an invite code whose seeds are reachable members, this node first.

        Args:
            local_name: This node's name in the member list.

        Raises:
            RefusedError: The node is not open to other hosts. See ``open``.
            NoReachableMemberError: The node is relayed, and no reachable member is
                alive.
        """
        if self.keyring is None or not self.is_open:
            raise RefusedError(
                "This node is not set up for invites yet. To invite someone, it must"
                " restart with an encryption key and listen on the network."
            )
        # Members without an identity key are Serf agents, which are not used as seeds.
        nodes = [
            member
            for member in self.members()
            if member.status is Status.ALIVE
            and member.key
            and not is_loopback(member.address.host)
            and not member.address.is_relayed
        ]
        if not nodes and any(member.address.is_relayed for member in self.members()):
            raise NoReachableMemberError(NO_REACHABLE_MEMBER)
        nodes.sort(key=lambda member: member.name != local_name)
        addresses = list(dict.fromkeys(str(member.address) for member in nodes))

        seeds = ",".join(addresses[:MAX_ADDRESSES])
        key = urlsafe_b64encode(self.keyring.primary).decode().rstrip("=")
        label = quote(self.settings.label, safe="")
        return f"{SCHEME}{seeds}/{key}/{label}".removesuffix("/")

    def open(self) -> None:
        """Restart the node so that it listens on the network and has a key."""
        self._restart_with({"label": self.settings.label}, key=urandom(32))

    def accept(self, code: str) -> None:
        """
        Restart the node so that it joins the cluster described by an invite code.

        Raises:
            UsageError: The code is malformed.
            RefusedError: The node belongs to another cluster, or was started with
                options that would override the invite, or the code points to this node.
        """
        invite = _parse_invite(code)
        if self.keyring is not None and invite.key not in self.keyring.keys:
            raise RefusedError(
                "this node has the key of another cluster; choose another directory"
                " with --data DIR, or move keyring.json aside and restart the node"
            )
        if self.keyring is None and all(map(self._is_our_address, invite.seeds)):
            # Many homes use the same private addresses. The node would join itself,
            # and report a healthy cluster of one.
            raise RefusedError(
                f"this code points to {invite.seeds[0]}, which is this node's own"
                " address, so it was created on another private network; ask for a code"
                " from a member that has a public address or a forwarded port"
            )
        network = {"seed": invite.seeds, "label": invite.label}
        self._restart_with(network, key=invite.key)

    def _is_our_address(self, seed: str) -> bool:
        host, port = split_host_port(seed)
        if port != self.settings.listen[1] or canonical_ip(host) is None:
            return False
        return source_address_for(host) == host

    def _restart_with(self, network: dict[str, Any], key: bytes) -> None:
        """Save network settings, and the key if the node has none, then restart."""
        members = [
            member for member in self.members() if member.status is not Status.LEFT
        ]
        if self.keyring is None and len(members) > 1:
            raise RefusedError(
                "this node's cluster has other members and no key; to use invites, give"
                " every node the same keyring (`gossipchat keygen --write`) and"
                " restart them all"
            )
        network = network | self._current_options()

        path = self.settings.data / NETWORK_FILE
        previous = read_json(path, dict)
        write_json(path, (previous or {}) | network, sync=True)
        try:
            self._check_not_overridden(network)
            if self.keyring is None:
                self._save_key(key)
        except GossipChatError:
            with suppress(OSError):
                if previous is None:
                    path.unlink()
                else:
                    write_json(path, previous)
            raise
        self.restart()

    def _current_options(self) -> dict[str, str]:
        """
        Return the options to save, so that the node can restart without arguments.
        """
        options = {}
        host, port = self.settings.listen
        if is_loopback(host):
            port = port or DEFAULT_PORT
            # Raises if this host has no address that other hosts could reach.
            resolve_local_addresses((ALL_INTERFACES, port), None)
            options["listen"] = f"{ALL_INTERFACES}:{port}"
        if self.settings.name:
            options["name"] = self.settings.name
        return options

    def _check_not_overridden(self, network: dict[str, Any]) -> None:
        """Check that the saved settings would take effect after a restart."""
        effective = self.reload_settings()
        seeds = {split_host_port(seed) for seed in network.get("seed", ())}
        if "listen" in network and is_loopback(effective.listen[0]):
            option = "--listen"
        elif not seeds.issubset(effective.seeds):
            option = "--seed"
        elif effective.label != network["label"]:
            option = "--label"
        else:
            return
        raise RefusedError(
            f"this node was started with {option}, which would override the invite;"
            " restart it without that option and try again"
        )

    def _save_key(self, key: bytes) -> None:
        content = format_keyring_file((key,)).encode()
        try:
            replace_file(self.settings.data / "keyring.json", content, sync=True)
        except OSError as exc:
            raise RefusedError(f"cannot save the key: {exc.strerror}") from None


class _Invite(Struct, frozen=True):
    seeds: list[str]
    key: bytes
    label: str


def _parse_invite(code: str) -> _Invite:
    # A pasted code may have been wrapped across lines.
    text = "".join(code.split())
    seed_list, _, rest = text.removeprefix(SCHEME).partition("/")
    encoded_key, _, encoded_label = rest.partition("/")
    seeds = seed_list.split(",")
    padding = "=" * (-len(encoded_key) % 4)
    try:
        if not text.startswith(SCHEME):
            raise ValueError("missing scheme")
        for seed in seeds:
            split_host_port(seed)
        key = b64decode(encoded_key + padding, altchars=b"-_", validate=True)
        KeyRing([key])  # Validates the key's length.
        label = unquote(encoded_label, errors="strict")
    except (ValueError, UsageError):
        raise UsageError(
            "invalid invite code; paste the whole code printed by `gossipchat invite`,"
            " starting with 'gossipchat:'"
        ) from None
    return _Invite(seeds=seeds, key=key, label=label)
