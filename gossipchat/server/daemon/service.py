"""
The Twisted service that runs a node and its frontends.

twistd may fork between creating the service and starting it, so the node opens its
database and sockets only in ``startService``.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import fields, replace
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING, Any, Self, TypeVar

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from twisted.application.service import IService, Service
from twisted.internet.defer import maybeDeferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import ILogObserver, Logger

from gossipchat.api.warnings import PORT_CHANGED, UNENCRYPTED
from gossipchat.base import warnings
from gossipchat.base.errors import (
    AddressUnavailableError,
    GossipChatError,
    NotMountedError,
    RefusedError,
    StorageError,
    UsageError,
)
from gossipchat.base.system.data_files import KEYRING_FILE, DataFile, is_switch_pending
from gossipchat.base.system.locks import DATA_DIR_LOCK
from gossipchat.base.types import DEFAULT_PORT, Address
from gossipchat.base.warnings import Problem
from gossipchat.cluster.member.async_utils import CoalescedCall, deferred
from gossipchat.cluster.member.changes import Change, ChangeKind
from gossipchat.cluster.member.config.settings import (
    ALL_INTERFACES,
    MemberSettings,
    is_in_team,
    is_loopback,
)
from gossipchat.cluster.member.data_dir import create_keyring, read_keyring
from gossipchat.cluster.member.local_address import guess_address
from gossipchat.cluster.member.monitoring.log_events import LogOutput, log_details
from gossipchat.cluster.member.net.addresses import resolve_local_addresses
from gossipchat.cluster.member.net.config import ProxyConfig
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.member.saved_state import MemberFileStorage, MemberStorage
from gossipchat.cluster.member.state_files import write_file
from gossipchat.cluster.member.team import TeamMembership
from gossipchat.server.config.settings import NodeSettings, settings_of
from gossipchat.server.daemon.auto_listen import (
    ListenPlan,
    local_seed_advice,
    plan_listen_address,
    save_listen_address,
    track_advertise_option,
)
from gossipchat.server.daemon.checks import Checks
from gossipchat.server.daemon.event_handlers import EventHandlers
from gossipchat.server.daemon.installation import Installation
from gossipchat.server.daemon.next_steps import next_steps
from gossipchat.server.daemon.process import ProcessControl, notify_systemd
from gossipchat.server.data_files import (
    ENCRYPT_KEY_FILE,
    LISTEN_FILE,
    SAVED_OPTIONS_FILE,
    all_data_files,
)

if TYPE_CHECKING:
    from gossipchat.chat.node.services.team.services import TeamServices

log = Logger()

T = TypeVar("T")

BOOT_TIMEOUT = 60.0
"""Maximum seconds that startup waits for the network, or for the data directory."""

BOOT_POLL_INTERVAL = 0.5
"""Seconds between checks during that wait."""

FIRST_JOIN_TIMEOUT = 5.0
"""Maximum seconds to wait for a seed to respond before the node says what to do next,
and ``twistd gossipchat`` returns to the shell. The node keeps trying afterward."""

EXIT_DELAY = 0.05
"""Seconds from leaving the cluster until shutdown, so that the client that requested
the leave still gets its response."""


class MemberService(Service):
    """
    Run a member and its frontends. ``ChatService`` adds chat.

    Args:
        settings: The node's settings.
        reactor: The reactor to run on.
        process: Handles signals, startup reports and exiting.
        make_frontends: Given this service, creates the frontends once the node is open.
            They are stopped before the node is closed.
        reload_settings: Reads the settings again. It may raise ``UsageError``.
        twistd_options: twistd's own options, which select the log's destination. With
            None, the log goes to standard output.
    """

    def __init__(
        self,
        settings: NodeSettings,
        reactor: INodeReactor,
        process: ProcessControl,
        make_frontends: Callable[[Self], Iterable[IService]],
        reload_settings: Callable[[], NodeSettings],
        twistd_options: Mapping[str, Any] | None = None,
    ) -> None:
        self.member = RunningMember(
            settings,
            reactor,
            self._make_storage(settings),
            _open_team,
            on_crash=self._handle_crash,
        )
        self.member.log = LogOutput(reactor, settings.log_level, settings.log_format)
        self.member.observers.add(self._handle_event)
        self._configured = settings
        self._reactor = reactor
        self._process = process
        self._make_frontends: Callable[[Any], Iterable[IService]] = make_frontends
        self._reload_settings = reload_settings
        self._twistd_options = twistd_options or {}
        self._event_handlers = EventHandlers(reactor, self.member)
        self._checks = Checks(self.member)
        self._frontends: list[IService] = []
        self._startup_warnings: list[str] = []
        self._should_save_address = False
        self._team_services: TeamServices | None = None
        self._delayed_exit = CoalescedCall(reactor, self._exit)
        self._has_started = False
        self._is_stopping = False

    @property
    def settings(self) -> NodeSettings:
        """The settings in effect, including any address that the node has chosen."""
        return settings_of(self.member)

    # --- Starting ---------------------------------------------------------------------

    def setServiceParent(self, parent: Any) -> None:  # noqa: N802
        """Attach to twistd's application, and make the node's log its log observer."""
        super().setServiceParent(parent)  # type: ignore[no-untyped-call]
        try:
            self.member.log.open(self._twistd_options)
        except OSError as exc:
            raise self._process.startup_failed(
                f"cannot write the log to {exc.filename}: {exc.strerror}; choose"
                " another file with twistd's --logfile option"
            ) from None
        parent.setComponent(ILogObserver, self.member.log)

    def privilegedStartService(self) -> None:
        """Install signal handlers and lock the PID file, right after twistd forks."""
        self._process.take_over()

    def startService(self) -> None:
        """Open the node and its frontends, or report the error and exit."""
        super().startService()  # type: ignore[no-untyped-call]
        try:
            self._open_node()
            self._start_frontends()
            # An option that prevents the start must not prevent the next one too.
            if self._configured.server:
                self._save_server_options()
        except GossipChatError as exc:
            hint = f" (see --{exc.option})" if exc.option else ""
            raise self._process.startup_failed(f"{exc}{hint}") from None
        self._reactor.callWhenRunning(self._start_node)

    def _open_node(self) -> None:
        member = self.member
        configured = self.settings
        self._prepare_data_dir()
        self._warn_of_ignored_settings(configured)
        is_waiting = self._process.awaits_team and not _has_cluster(configured)
        if is_waiting:
            member.settings = _without_network(configured)
        self.settings.require_key()
        self._open_member(is_waiting=is_waiting)
        self._warn_if_open_to_local_users()
        self._warn_if_advertise_is_missing(configured)
        self._open_services()
        member.left.wait().addCallback(self._exit_soon)

    def _prepare_data_dir(self) -> None:
        member = self.member
        settings = self.settings
        self._wait_for_data_dir()
        # The lock tells clients that the node is starting, so take it before waiting.
        member.lock_data_dir()
        if member.lock_descriptor is not None:
            # The log may be in the directory, and is written after the node has closed.
            self._process.keep_lock_until_exit(member.lock_descriptor)
        if is_switch_pending(settings.data):
            from gossipchat.chat.node.datadir.data_switch import finish_switch

            finish_switch(settings.data, all_data_files())
        if settings.server:
            self._prepare_server()
        elif not is_in_team(settings.data):
            self._save_initial_key()

    def _open_member(self, *, is_waiting: bool) -> None:
        """Open the member, which may be waiting for a team, at the right address."""
        member = self.member
        settings = self.settings
        address = Address(*settings.listen)
        plan = plan_listen_address(settings, member.files)
        if plan is None and is_waiting and settings.auto_listen:
            plan = ListenPlan(address=address, allow_other_port=True)
        is_wildcard = address.host in (ALL_INTERFACES, "::")
        if plan is not None:
            self._open_with_plan(plan)
        elif is_in_team(settings.data) and is_wildcard and settings.advertise is None:
            # This is often a laptop, whose user expects to read and write offline.
            member.open(address, advertise=None, allow_offline=True)
        else:
            listen, advertise = self._wait_for_addresses()
            member.open(listen, advertise)

    def _prepare_server(self) -> None:
        # Only a server or the device of a team needs the code for rosters.
        from gossipchat.server.daemon.server_mode import prepare_server

        self.member.keyring = prepare_server(self.settings)

    def _save_server_options(self) -> None:
        from gossipchat.server.daemon.server_mode import save_server_options

        save_server_options(self._configured)

    def _save_initial_key(self) -> None:
        """
        Create the keyring file from a Serf configuration's ``encrypt_key``.

        An existing keyring takes precedence, because a rotation may have changed it,
        unless ``encrypt_key`` has itself changed to a key that the keyring lacks. That
        is how the operator of an agent revokes a key.
        """
        settings = self.settings
        key = settings.initial_key
        if key is None:
            return
        digest = sha256(key).hexdigest()
        previous = self.member.files.read(ENCRYPT_KEY_FILE, str)
        has_changed = previous not in (None, digest) and settings.keyring is None
        path = settings.keyring_file
        is_known = path is not None and key in read_keyring(path, is_ours=False).keys
        if path is None or (has_changed and not is_known):
            create_keyring(settings.data / KEYRING_FILE, key)
        elif not is_known:
            self._warn_at_startup(
                f"encrypt_key is ignored, because {path} has other keys; delete that"
                " file to use encrypt_key instead"
            )
        if previous != digest:
            # The member is not open yet, so it cannot write in the background.
            try:
                write_file(settings.data, ENCRYPT_KEY_FILE, digest)
            except StorageError as exc:
                self._warn_at_startup(f"{exc}; a new encrypt_key would be ignored")

    def _warn_of_ignored_settings(self, settings: NodeSettings) -> None:
        for text in settings.ignored_settings():
            self._warn_at_startup(text)
        if settings.proxy is None and ProxyConfig.is_environment_unusable(os.environ):
            self._warn_at_startup(
                "HTTPS_PROXY has no effect, because it is not of the form"
                " http://[USER:PASSWORD@]HOST:PORT"
            )
        if settings.unsupported_keys:
            self._warn_at_startup(
                "these keys of the Serf configuration are not supported, and have no"
                f" effect: {', '.join(settings.unsupported_keys)}"
            )

    def _make_storage(self, settings: NodeSettings) -> MemberStorage:
        return MemberFileStorage(settings)

    def _open_services(self) -> None:
        if self.member.team_device is not None:
            self.team_services()  # Any device of a team relays join requests.

    def team_services(self) -> TeamServices:
        """
        Return the node's invites and enrollment.

        A node without chat that is not in a team loads them only if it is asked to
        create or join one.
        """
        if self._team_services is None:
            from gossipchat.chat.node.services.team import services

            self._team_services = services.TeamServices(
                self.member,
                None,
                self._configured,
                self._restart,
                self._team_startup_files,
            )
        return self._team_services

    def _team_startup_files(self, *, needs_ipv6: bool) -> dict[DataFile, object]:
        """Return the files with which a node can run in a team without any options."""
        configured = self._configured
        contents: dict[DataFile, object] = {}
        if configured.name is not None:
            contents[SAVED_OPTIONS_FILE] = {"name": configured.name}
        host, port = configured.listen
        if configured.auto_listen or not is_loopback(host):
            wildcard = "::" if needs_ipv6 or ":" in host else ALL_INTERFACES
            contents[LISTEN_FILE] = {"host": wildcard, "port": port or DEFAULT_PORT}
        return contents

    def _open_with_plan(self, plan: ListenPlan) -> None:
        """
        Open the node at the address that was chosen in the absence of ``--listen``.
        """
        member = self.member
        member.settings = replace(self.settings, listen=plan.address)
        advertise = None
        if self.settings.advertise is not None:
            _, advertise = self._wait_for_addresses()
        member.open(
            plan.address,
            advertise,
            # The seeds are retried until the network is available.
            allow_offline=True,
            allow_other_port=plan.allow_other_port,
            seed_ips=plan.seed_ips,
        )
        member.settings = replace(self.settings, listen=member.bound)
        member.joining.seeds.advice = local_seed_advice(self.settings, plan)
        is_fallback = member.bound.port != plan.address.port
        self._should_save_address = not (is_fallback and plan.is_established)
        if self._should_save_address and member.team_device is not None:
            # Invite codes contain the port, even before there is another member.
            save_listen_address(member.files, member.bound)

        if is_fallback:
            text = (
                f"port {plan.address.port} is in use, so this node listens on port"
                f" {member.bound.port} instead"
            )
            if plan.is_established:
                self._add_warning(PORT_CHANGED.problem(text))
            else:
                self._warn_at_startup(text)
        if self.settings.lacks_key:
            text = (
                f"listening on {member.bound} without an encryption key, so anyone on"
                " this host's private network can join the cluster, read and write its"
                " public rooms, and change or delete the values in its key-value store"
            )
            member.warnings.add(UNENCRYPTED.problem(text))
            self._startup_warnings.append(f"{text}. {UNENCRYPTED.advice}")

    def _warn_if_open_to_local_users(self) -> None:
        trust = self.member.transport.trust
        is_unguarded = not trust.trusts_everyone and trust.users is None
        # A node that is open to the whole network has already given a stronger warning.
        if is_unguarded and not self.settings.lacks_key:
            self._warn_at_startup(
                "other users of this computer can join this node until it has a team"
                " or a key"
            )

    def _warn_if_advertise_is_missing(self, configured: NodeSettings) -> None:
        text = track_advertise_option(configured, self.member.files)
        if text is not None:
            self._add_warning(warnings.NETWORK_SETUP.problem(text))

    def _add_warning(self, problem: Problem) -> None:
        self.member.warnings.add(problem)
        self._startup_warnings.append(problem.detail)

    def _warn_at_startup(self, text: str) -> None:
        log.warn("{text}", text=text)
        self._startup_warnings.append(text)

    def _wait_for_data_dir(self) -> None:
        data_dir = self.settings.data
        if not os.path.exists(data_dir / DATA_DIR_LOCK):
            # Only a node's first start needs this module.
            from gossipchat.server.autostart import require_mounted

            self._wait_for("the data directory", lambda: require_mounted(data_dir))

    def _wait_for_addresses(self) -> tuple[Address, Address | None]:
        """Resolve the listen and advertise addresses, once the host has them."""
        settings = self.settings
        guess = partial(guess_address, settings)
        return self._wait_for(
            "the network",
            lambda: resolve_local_addresses(settings.listen, settings.advertise, guess),
        )

    def _wait_for(self, what: str, attempt: Callable[[], T]) -> T:
        """
        Block until an attempt succeeds, and return its result.

        At boot, the node may start before the network or a disk does. If a user or a
        client is waiting for the node to start, that is an immediate error instead.
        """
        deadline = time.monotonic() + BOOT_TIMEOUT
        has_logged = False
        while True:
            try:
                return attempt()
            except (AddressUnavailableError, NotMountedError) as exc:
                if self._process.is_attended or time.monotonic() > deadline:
                    raise
                if not has_logged:
                    has_logged = True
                    log.warn("waiting for {what}: {error}", what=what, error=str(exc))
                    notify_systemd(f"STATUS=waiting for {what}: {exc}")
            time.sleep(BOOT_POLL_INTERVAL)
            if self._process.is_stop_requested:
                raise self._process.startup_canceled()

    def _start_frontends(self) -> None:
        for frontend in self._make_frontends(self):
            frontend.startService()
            self._frontends.append(frontend)

    def _start_node(self) -> None:
        member = self.member
        self._process.handle_signals(stop=self._exit, reload=self.reload)
        if self._process.is_stop_requested:
            # Do not join the cluster, or run any handler, only to leave again.
            return
        self._has_started = True
        idle_timeout = self._process.idle_timeout
        if idle_timeout is not None:
            idle = wait_until_idle(self._reactor, self._is_in_use, idle_timeout)
            idle.addCallback(lambda _: self._exit())
        member.warnings.add_source(Installation().warnings)
        self._event_handlers.serve_requests()
        self._checks.start()
        self._start_services()
        endpoints = (
            f"api={self.settings.socket} irc={member.frontends['irc']}"
            f" web={self._web_url_to_show()}"
        )
        self._process.ready(f"{member.name} {member.address}", endpoints)
        if self._process.is_daemon or self._process.prints_to_terminal:
            self._report_first_join()
        else:
            self._show_next_step()

    def _start_services(self) -> None:
        self.member.start()

    def _web_url_to_show(self) -> str:
        return self.member.frontends["web"]

    def _show_next_step(self) -> None:
        """Tell a person at a terminal what to type next."""
        if self._process.prints_to_terminal:
            for line in next_steps(self.member, is_daemon=self._process.is_daemon):
                self._process.show(line)

    @deferred
    async def _report_first_join(self) -> None:
        """Wait for the first join attempt, because the advice depends on its result."""
        try:
            problems = await self.member.health.first_join_problems(FIRST_JOIN_TIMEOUT)
            if self.member.joining.seeds.unreached:
                self._process.show_failed_join(problems)
            else:
                self._startup_warnings += problems
            if not self._is_stopping:
                self._show_next_step()
        finally:
            self._process.release_parent(self._startup_warnings)

    # --- Running ----------------------------------------------------------------------

    @deferred
    async def reload(self) -> None:
        """
        Read the configuration again, and apply its tags, checks, handlers and logging.

        Only what has changed in the configuration is applied, so a tag that was set at
        runtime keeps its value. If the configuration is invalid, nothing changes.
        Changes to other settings are logged as requiring a restart.
        """
        member = self.member
        if self._is_stopping or member.is_leaving:
            return
        try:
            new = self._reload_settings()
            await self._checks.reconfigure(new)
        except (RefusedError, UsageError) as exc:
            log.error("configuration not reloaded: {error}", error=str(exc))
            return

        if new.auto_listen and self.settings.auto_listen:
            new = replace(new, listen=self.settings.listen)
        member.log.level = new.log_level
        member.settings = replace(
            self.settings,
            tags=new.tags,
            checks=new.checks,
            event_handlers=new.event_handlers,
            log_level=new.log_level,
        )
        log.info("configuration reloaded")

        unapplied = [
            setting.name
            for setting in fields(new)
            if setting.compare
            and getattr(new, setting.name) != getattr(self.settings, setting.name)
        ]
        if unapplied:
            log.warn(
                "restart the node to apply changes to: {names}",
                names=", ".join(unapplied),
            )

    def _handle_event(self, event: object) -> None:
        log_details(event, self.member.peer.name_of)
        if self._should_save_address and self._is_other_member_joining(event):
            self._should_save_address = False
            save_listen_address(self.member.files, self.member.bound)
        if self.settings.event_handlers:
            self._event_handlers.handle_event(event)

    def _is_other_member_joining(self, event: object) -> bool:
        return (
            isinstance(event, Change)
            and event.kind is ChangeKind.JOINED
            and event.member.name != self.member.name
        )

    # --- Stopping ---------------------------------------------------------------------

    @deferred
    async def stopService(self) -> None:
        """Leave the cluster, then stop the frontends and close the node."""
        super().stopService()  # type: ignore[no-untyped-call]
        self._is_stopping = True
        self._delayed_exit.cancel()
        self._checks.stop()
        if self._has_started:
            self._process.release_parent(self._startup_warnings)
            self.member.drain()
            await self._finish_writing()
            await self.member.leave()
        # Start no more event handlers. Do not wait for a running one either, because it
        # may be the one that requested this shutdown.
        self.member.settings = replace(self.settings, event_handlers=())
        for frontend in reversed(self._frontends):
            with log.failuresHandled("error while stopping a frontend"):
                await maybeDeferred(frontend.stopService)
        await self.member.close()

    async def _finish_writing(self) -> None:
        """Wait for the writes that should reach other members before the leave."""

    def _is_in_use(self) -> bool:
        # Only a node that stops when it is idle needs this module.
        from gossipchat.server.autostart import login_item

        if os.path.exists(login_item(self.settings.data).path):
            return True
        return self._team_services is not None and self._team_services.is_in_use

    def _exit(self) -> None:
        if not self._is_stopping:
            self._is_stopping = True
            self._process.exit()

    def _exit_soon(self, _: None) -> None:
        if not self._is_stopping:
            self._delayed_exit.schedule(EXIT_DELAY)

    def _restart(self, *, is_alone: bool) -> None:
        self._process.restart_on_exit(awaits_team=is_alone)
        self.member.leave()

    def _handle_crash(self) -> None:
        self._process.fail_on_exit()
        self._exit()


def _has_cluster(settings: NodeSettings) -> bool:
    """Return whether the settings or the files say which kind of cluster to be in."""
    has_key = settings.keyring_file is not None
    return is_in_team(settings.data) or has_key or settings.open or settings.server


def _without_network(settings: NodeSettings) -> NodeSettings:
    """
    Return a copy of the settings that confines the node to loopback, without seeds.
    """
    listen = settings.listen if is_loopback(settings.listen[0]) else ("127.0.0.1", 0)
    return replace(settings, listen=listen, advertise=None, seeds=(), discover=None)


@deferred
async def wait_until_idle(
    reactor: IReactorTime, is_in_use: Callable[[], bool], seconds: int
) -> None:
    """Wait until the node has been unused for the given number of seconds."""
    idle_seconds = 0
    while idle_seconds < max(1, seconds):
        await deferLater(reactor, 1)
        idle_seconds = 0 if is_in_use() else idle_seconds + 1


def _open_team(settings: MemberSettings, key: Ed25519PrivateKey) -> TeamMembership:
    # Only the device of a team needs the code for rosters and admission.
    from gossipchat.chat.node.team_device import TeamDevice

    return TeamDevice(settings, key)
