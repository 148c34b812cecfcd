"""
Choose the listen address of a node that was started without ``--listen``.

Such a node normally stays on loopback, where no other host can reach it. A seed on
another host shows that the user wants more, so the node then listens on all interfaces.
Every host can be given the same seed: the host that it names listens on its port.
Without a key, ``member.net.trust`` keeps the internet out.

Once the node has met another member, its address is saved in the data directory. The
members expect it there after a restart, and the node rejoins them even without a seed.
Creating or joining a team saves an address too.

``--advertise`` is never reused, because a router's public address can change and a data
directory can move to another host. It is recorded only to warn if it is left out.
"""

import socket
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Annotated, Literal

from msgspec import Meta, Struct

from gossipchat.base.system.processes import shell_command
from gossipchat.base.types import DEFAULT_PORT, Address
from gossipchat.cluster.member.config.options import HostPort
from gossipchat.cluster.member.config.settings import ALL_INTERFACES, is_loopback
from gossipchat.cluster.member.local_address import private_host
from gossipchat.cluster.member.net.addresses import (
    Resolver,
    canonical_ip,
    is_ipv6_only,
    leads_to_this_host,
    resolve_blocking,
    resolve_seeds,
    udp_socket,
)
from gossipchat.cluster.member.net.trust import is_private
from gossipchat.cluster.member.protection import require_trusted_seed
from gossipchat.cluster.member.state_files import StateFiles
from gossipchat.server.config.settings import NodeSettings
from gossipchat.server.data_files import ADVERTISE_FILE, LISTEN_FILE

LOOPBACK_NAMES = ("localhost", "localhost.localdomain", "ip6-localhost")


class ListenPlan(Struct, frozen=True):
    """An automatically chosen listen address."""

    address: Address
    allow_other_port: bool
    """Whether the node may use any free port if the chosen one is taken."""
    seed_ips: tuple[str, ...] = ()
    """The known addresses of the remote seeds. The node advertises the local address
    that routes to the first reachable one."""
    is_established: bool = False
    """Whether members or invite codes have this port, so no fallback may replace it."""
    local_seeds: tuple[HostPort, ...] = ()
    """The seeds that are on this host, including those on loopback."""


class _SavedAddress(Struct, frozen=True):
    host: Literal["0.0.0.0", "::", "127.0.0.1", "::1"]  # noqa: S104
    port: Annotated[int, Meta(ge=1, le=65535)]
    is_established: bool = False


def plan_listen_address(
    settings: NodeSettings, files: StateFiles, resolve: Resolver = resolve_blocking
) -> ListenPlan | None:
    """
    Choose a listen address from the seeds and the previous run.

    This blocks while the seeds' names are resolved.

    Returns:
        The chosen address, or None if the node should use ``settings.listen``. That is
        the case if the user gave ``--listen``, or if the node has neither a seed nor a
        saved address.

    Raises:
        RefusedError: The node needs a key for its seeds.
    """
    if not settings.auto_listen:
        if settings.is_keyless:
            require_trusted_seed(settings, resolve_seeds(settings.seeds, resolve))
        return None
    saved = files.read(LISTEN_FILE, _SavedAddress)
    if saved is None and not settings.seeds:
        return None

    remote_seeds = [seed for seed in settings.seeds if may_be_remote(seed[0])]
    resolved = resolve_seeds(remote_seeds, resolve)
    loopback_seeds = [seed for seed in settings.seeds if seed not in remote_seeds]
    if not loopback_seeds:
        require_trusted_seed(settings, resolved)
    own_seeds = [
        seed
        for seed, ips in zip(remote_seeds, resolved, strict=True)
        if any(map(leads_to_this_host, ips))
    ]
    if settings.is_keyless:
        resolved = [[*filter(is_private, ips)] or ips for ips in resolved]
    host = _choose_host(settings, resolved, saved)
    seed_ips = [ip for ips in resolved for ip in ips]
    if settings.is_keyless:
        seed_ips = _private_first(seed_ips, host)
    # A node in another directory is an additional one. It must leave the port to the
    # seed, which may only be starting later.
    seed_port = own_seeds[0][1] if own_seeds and settings.is_main_node else None

    # An advertised port is normally forwarded to the default port or the seed's, so the
    # node cannot use any other.
    has_fixed_port = settings.advertise is not None and settings.advertise[1] != 0
    port = _choose_port(host, seed_port, saved, has_fixed_port=has_fixed_port)
    return ListenPlan(
        address=Address(host, port),
        allow_other_port=not has_fixed_port,
        seed_ips=tuple(seed_ips),
        is_established=saved is not None and saved.is_established,
        local_seeds=(*own_seeds, *loopback_seeds),
    )


def local_seed_advice(settings: NodeSettings, plan: ListenPlan) -> dict[str, str]:
    """For each seed on this host, name the options that make this node that seed."""
    if any(port == plan.address.port for _, port in plan.local_seeds):
        return {}  # The node is a seed already, or another process has that port.
    advice = {}
    for host, port in plan.local_seeds:
        listen = Address(plan.address.host, port)
        options = ["--listen", str(listen)]
        if replace(settings, listen=listen).lacks_key:
            options.append("--open")
        advice[str(Address(host, port))] = (
            "if this node is meant to be that seed, restart it with"
            f" `{shell_command(options)}`"
        )
    return advice


def save_listen_address(files: StateFiles, address: Address) -> None:
    """Save the bound address, so that the node uses it again after a restart."""
    content = {"host": address.host, "port": address.port, "is_established": True}
    files.mirror(LISTEN_FILE, lambda: content).changed()


def track_advertise_option(settings: NodeSettings, files: StateFiles) -> str | None:
    """
    Save ``--advertise``, or return a warning if it used to be set and is now missing.

    Without the option, a node behind a forwarded port advertises its private address,
    and the members that depend on it as their relay may lose contact with each other.
    """
    path = settings.data / ADVERTISE_FILE
    previous = files.read(ADVERTISE_FILE, str)
    if settings.advertise is not None:
        host, port = settings.advertise
        option = str(Address(host, port)) if port else host
        if option != previous:
            files.mirror(ADVERTISE_FILE, lambda: option).changed()
        return None
    if previous is None:
        return None
    return (
        f"this node used to run with --advertise {previous}, but was started without"
        " it, so members on other networks may be unable to connect; restart it with"
        f" that option, or delete {path} and restart it if the option is not needed"
    )


def may_be_remote(host: str) -> bool:
    """
    Return whether a seed may be on another host.

    This deliberately ignores what a name resolves to. The name may not exist yet, and
    on Debian a host's own name resolves to 127.0.1.1 even though other hosts use it
    too, as when a whole fleet is started with the same ``--seed``.
    """
    name = (canonical_ip(host) or host).lower().removesuffix(".")
    is_loopback_name = name in LOOPBACK_NAMES or name.endswith(".localhost")
    return not (is_loopback_name or is_loopback(name))


def _private_first(seed_ips: Sequence[str], listen_host: str) -> list[str]:
    """Return ``seed_ips`` for a node that should advertise a private address."""
    private = [ip for ip in seed_ips if is_private(ip)]
    own_public = [ip for ip in seed_ips if ip not in private and leads_to_this_host(ip)]
    own_private = private_host(listen_host)
    # The route to one of this host's own addresses starts at that address.
    return [*private, *([own_private] if own_private else own_public)]


def _choose_host(
    settings: NodeSettings,
    remote_seed_ips: Sequence[Sequence[str]],
    saved: _SavedAddress | None,
) -> str:
    if remote_seed_ips:
        host = _wildcard_host(remote_seed_ips, saved)
    elif saved is not None:
        host = saved.host
    else:
        host = _loopback_host(settings)
    return "::" if host == ALL_INTERFACES and is_ipv6_only() else host


def _choose_port(
    host: str,
    seed_port: int | None,
    saved: _SavedAddress | None,
    *,
    has_fixed_port: bool,
) -> int:
    """Prefer the saved port, and then the port of the seed that this node is."""
    if saved is None and seed_port and _is_free(Address(host, seed_port)):
        return seed_port
    if saved is not None and (saved.port == seed_port or not has_fixed_port):
        return saved.port
    return DEFAULT_PORT


def _is_free(address: Address) -> bool:
    """Return whether this process could listen on an address, with UDP and TCP."""
    with suppress(OSError), udp_socket(address.host) as udp:
        udp.bind(address)
        socket.create_server(address, family=udp.family).close()
        return True
    return False


def _loopback_host(settings: NodeSettings) -> str:
    """Return the loopback address from which seeds on this host can be reached."""
    seed_hosts = [host for host, _ in settings.seeds]
    return "::1" if _are_all_ipv6(seed_hosts) else "127.0.0.1"


def _wildcard_host(
    seed_ips: Sequence[Sequence[str]], saved: _SavedAddress | None
) -> str:
    """Return the wildcard address to listen on, which is IPv6 only if necessary."""
    # An IPv6 socket also handles IPv4, but not every host supports IPv6.
    has_ipv6_only_seed = any(_are_all_ipv6(ips) for ips in seed_ips)
    used_ipv6 = saved is not None and saved.host == "::"
    return "::" if has_ipv6_only_seed or used_ipv6 else ALL_INTERFACES


def _are_all_ipv6(hosts: Sequence[str]) -> bool:
    return bool(hosts) and all(":" in (canonical_ip(host) or "") for host in hosts)
