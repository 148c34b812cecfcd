"""
How a second machine comes in: one line with an address and the cluster's key, which is
made here and taken there.

A node that was started without options listens on loopback and has no key. So what is
agreed is kept in its folder, ``network.json`` and ``keyring.json``, and the node starts
again. What its command line or configuration file says still comes first.
"""

from base64 import b64decode, urlsafe_b64encode
from collections.abc import Callable
from contextlib import suppress
from os import urandom
from typing import Any
from urllib.parse import quote, unquote

from msgspec import Struct

from gossipchat.errors import GossipChatError, RefusedError, UsageError
from gossipchat.membership.events import Member, Status
from gossipchat.net.addresses import resolve_local_addresses
from gossipchat.node.data_dir import read_json, replace_file, write_json
from gossipchat.node.settings import (
    DEFAULT_PORT,
    NETWORK_FILE,
    NodeSettings,
    is_loopback,
)
from gossipchat.types import split_host_port
from gossipchat.wire.keyring import KeyRing, format_keyring_file

SCHEME = "gossipchat:"
ALL_INTERFACES = "0.0.0.0"  # noqa: S104
MAX_ADDRESSES = 3
"""In an invitation: the first one's machine may be off tomorrow."""


class InviteManager(Struct):
    """
    Makes and takes lines such as ``gossipchat:10.0.0.2:7946,10.0.0.3:7946/KEY/LABEL``.
    What raises GossipChatError has changed nothing.
    """

    settings: NodeSettings
    reload_settings: Callable[[], NodeSettings]
    """Gives the settings as they would be at a start now."""
    keyring: KeyRing | None
    members: Callable[[], list[Member]]
    restart: Callable[[], None]

    @property
    def is_open(self) -> bool:
        """Whether other machines can be invited. If not, see ``open``."""
        return self.keyring is not None and not is_loopback(self.settings.listen[0])

    def create(self, local_name: str) -> str:
        if self.keyring is None or not self.is_open:
            raise RefusedError(
                "This node talks with this machine alone. To let others in it must"
                " listen to the network, with a key that keeps strangers out, and start"
                " again."
            )
        living = [m for m in self.members() if m.status is Status.ALIVE and m.key]
        living.sort(key=lambda one: one.name != local_name)
        places = [str(m.address) for m in living if not is_loopback(m.address.host)]
        first = ",".join(list(dict.fromkeys(places))[:MAX_ADDRESSES])
        key = urlsafe_b64encode(self.keyring.primary).decode().rstrip("=")
        label = quote(self.settings.label, safe="")
        return f"{SCHEME}{first}/{key}/{label}".removesuffix("/")

    def open(self) -> None:
        """Listen to the network from now on, with a key: starts the node again."""
        self._restart_with({"label": self.settings.label}, urandom(32))

    def accept(self, code: str) -> None:
        """Join the cluster that *line* invites to: starts the node again."""
        text = "".join(code.split())  # as it was pasted, over two rows perhaps
        places, _, rest = text.removeprefix(SCHEME).partition("/")
        secret, _, label = rest.partition("/")
        network: dict[str, Any] = {"seed": places.split(",")}
        try:
            if not text.startswith(SCHEME):
                raise ValueError
            for address in network["seed"]:
                split_host_port(address)
            padded = secret + "=" * (-len(secret) % 4)
            key = KeyRing([b64decode(padded, b"-_", validate=True)]).primary
            network["label"] = unquote(label, errors="strict")
        except (ValueError, UsageError):
            raise UsageError(
                "that is no invitation: paste the whole line that `gossipchat invite`"
                " prints, from gossipchat: to its end"
            ) from None
        if self.keyring is not None and key not in self.keyring.keys:
            raise RefusedError(
                "this node has the key of another cluster: choose another directory"
                " with --data DIR, or move its keyring.json away and start it again"
            )
        self._restart_with(network, key)

    def _restart_with(self, network: dict[str, Any], key: bytes) -> None:
        """Keep *network* for the next start, and *key* unless there is one."""
        known = [one for one in self.members() if one.status is not Status.LEFT]
        if self.keyring is None and len(known) > 1:
            raise RefusedError(
                "this node's cluster has other members and no key: to let machines in,"
                " give every node one key ring (`gossipchat keygen --write`), and"
                " restart them all"
            )
        host, port = self.settings.listen
        if is_loopback(host):
            resolve_local_addresses((ALL_INTERFACES, port or DEFAULT_PORT), None)
            network["listen"] = f"{ALL_INTERFACES}:{port or DEFAULT_PORT}"
        network["nick"] = self.settings.nick  # tomorrow no option shall be needed
        if self.settings.name:
            network["name"] = self.settings.name
        path = self.settings.data / NETWORK_FILE
        before = read_json(path, dict)
        write_json(path, {**(before or {}), **network}, sync=True)
        try:
            then = self.reload_settings()
            seeds = set(map(split_host_port, network.get("seed", ())))
            for option, is_overruled in (
                ("listen", "listen" in network and is_loopback(then.listen[0])),
                ("seed", not seeds.issubset(then.seeds)),
                ("label", then.label != network["label"]),
            ):
                if is_overruled:
                    raise RefusedError(
                        f"this node was started with --{option}, which comes first:"
                        " start it again without that, and repeat this"
                    )
            if self.keyring is None:
                ring = format_keyring_file((key,)).encode()
                replace_file(path.with_name("keyring.json"), ring, sync=True)
        except (GossipChatError, OSError) as problem:
            with suppress(OSError):
                path.unlink() if before is None else write_json(path, before)
            if isinstance(problem, OSError):
                raise RefusedError(f"can't write the key: {problem.strerror}") from None
            raise
        self.restart()
