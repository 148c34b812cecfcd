"""Find the cluster: through seeds, remembered members and LAN discovery."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from msgspec.structs import replace
from twisted.internet.task import deferLater

from gossipchat.base.errors import AddressUnavailableError, RefusedError
from gossipchat.base.types import Address, NodeName, split_host_port
from gossipchat.cluster.effects import WarningCleared, WarningRaised
from gossipchat.cluster.member.admission import Admission
from gossipchat.cluster.member.async_utils import Signal, deferred
from gossipchat.cluster.member.config.settings import MemberSettings, is_loopback
from gossipchat.cluster.member.driver import Driver
from gossipchat.cluster.member.local_address import LocalAddress
from gossipchat.cluster.member.net.addresses import resolve
from gossipchat.cluster.member.net.connections import (
    NO_ANSWER_PHRASES,
    TIMEOUT_PHRASES,
    team_key,
)
from gossipchat.cluster.member.net.discovery import Discovery
from gossipchat.cluster.member.net.transport import Transport
from gossipchat.cluster.member.peer import Peer
from gossipchat.cluster.member.resources import Resources
from gossipchat.cluster.member.seeds import TIMEOUT_ADVICE, Seeds, watch_bound_address
from gossipchat.cluster.member.state_files import StateFiles
from gossipchat.cluster.member.team import TeamMembership
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.wire.keyring import KeyRing
from gossipchat.cluster.wire.memberlist import BUSY, NO_NAME
from gossipchat.cluster.wire.streams import KEY_REQUIRED

MEMBER_LIST_WAIT = 1.0
"""Seconds that a member with a peer's member list waits for a seed to start sending its
own. The seed's host may be down, which takes much longer to find out."""

MEMBER_LIST_POLL_INTERVAL = 0.02
"""Seconds between checks of whether a member that has a live peer has joined."""

FOUNDING_DELAY = 10.0
"""Seconds after which a seed that cannot reach the other seeds starts the cluster.
Seeds that are started together find each other sooner."""


class Joining:
    """
    Keeps a member in contact with its cluster, with jobs that start when it does.

    Args:
        settings: The member's settings.
        transport: The member's transport.
        peer: The member's state machines.
        driver: Runs those state machines.
        local: The member's addresses.
        has_company: Returns whether any other member is alive or suspect.
        resources: Runs the jobs.
        on_warning: Called when a problem with the member's address begins or ends.
        joined: The signal to fire when the member has joined.

    Attributes:
        seeds: Starts and retries the joins.
        discovery: Finds members on the LAN. It is None if that is turned off.
        is_name_reused: Whether a seed knew another node by this member's name.
    """

    def __init__(
        self,
        *,
        settings: MemberSettings,
        transport: Transport,
        peer: Peer,
        driver: Driver,
        local: LocalAddress,
        has_company: Callable[[], bool],
        resources: Resources,
        on_warning: Callable[[WarningRaised | WarningCleared], None],
        joined: Signal[None],
    ) -> None:
        self._settings = settings
        self._transport = transport
        self._trust = transport.trust
        self._trust.trusts_everyone |= settings.open
        self._admission: Admission | None = None
        self._reactor = transport.reactor
        self._peer = peer
        self._driver = driver
        self._local = local
        self._has_company = has_company
        self._advertised = local.advertised
        self._resources = resources
        self._on_warning = on_warning
        self._joined = joined
        self._other_seeds = set(settings.seeds)
        self._departed: set[Address] = set()
        self._rejected_by: set[Address] = set()
        """The addresses at which a node answered the latest join, but refused it."""
        self._has_seed_list = False
        self._has_found_peer = False
        self.discovery: Discovery | None = None
        self.is_name_reused = False
        self.seeds = Seeds(
            reactor=self._reactor,
            resolve=self._resolve_seed,
            request_join=self._request_join,
            is_live_at=self._has_live_member_at,
            has_peers=self._has_company,
            is_own_address=local.is_own,
            on_own_seed=self._own_seed_found,
            is_our_turn=peer.membership.is_our_turn_to_retry,
            is_receiving_list=self.is_receiving_list,
        )
        resources.on_close(self.seeds.stop)

    def restrict_admission(
        self, files: StateFiles, known: Sequence[events.PersistMember]
    ) -> None:
        """Keep strangers out of a member that has neither a key nor ``--open``."""
        if self._trust.trusts_everyone:
            return
        self._admission = Admission(
            transport=self._transport,
            files=files,
            members=self._peer.membership.view,
            remembered=known,
            seeds=self.seeds,
        )
        self._resources.on_close(self._admission.close)

    def schedule_joins(
        self, known: Sequence[events.PersistMember], team: TeamMembership | None
    ) -> None:
        """Keep trying the seeds, and the members that earlier runs have known."""
        for host, port in self._settings.seeds:
            self._resources.add_job(self.seeds.keep_trying, host, port)
        self._resources.add_job(self._found_cluster_if_alone)
        self._departed = {each.address for each in known if not each.is_expected}
        others = [each for each in known if each.name != self._peer.membership.name]
        remembered: dict[Address, NodeName] = {}
        for member in others:
            if not member.address.is_relayed:
                remembered.setdefault(member.address, member.name)
        if team is not None:
            # Only a team has first contacts, and its roster keeps strangers out.
            for address in team.first_contacts:
                remembered.setdefault(address, NO_NAME)
        self._resources.add_job(self.seeds.try_remembered, remembered)

    def schedule_discovery(
        self, keyring: KeyRing | None, team: TeamMembership | None
    ) -> None:
        """
        Look for members on the LAN, if the settings ask for that.

        Raises:
            RefusedError: Discovery was requested, but there is no key.
        """
        if keyring is not None and self._settings.uses_discovery:
            join: Callable[[Address], object] = self.seeds.join
            if team is not None:
                # Derive the beacon key from the team's ID, because a device that has
                # been offline may not have the current cluster key.
                keyring = KeyRing([team_key(team.id, b"beacon")])
                join = partial(self._respond_to_beacon, team)
            self.discovery = Discovery(
                net=self._transport,
                keyring=keyring,
                bound=self._local.bound,
                advertise=self._advertised.address
                if self._advertised.is_settled
                else None,
                has_peers=self._has_company,
                live_keys=self._peer.membership.live_keys,
                join=join,
            )
            self._resources.add_job(self.discovery.run)
        elif self._settings.discover:
            raise RefusedError(
                "members cannot discover each other without a shared key; create one"
                " with `gossipchat keygen --write` and copy it to every node"
            )

    def schedule_address_checks(self) -> None:
        """Follow changes of this host's address, or warn if that is impossible."""
        bound = self._local.bound
        if not self._advertised.is_settled:
            self._resources.add_job(
                self._advertised.watch, self._reactor, self._local.guess
            )
        elif not is_loopback(bound.host):
            self._resources.add_job(
                watch_bound_address,
                self._reactor,
                self._peer.membership.name,
                bound,
                self._on_warning,
            )

    @deferred
    async def join_any(self, seeds: Sequence[str]) -> int:
        """
        Make one attempt to join through each of the given ``HOST:PORT`` seeds.

        Returns:
            The number of addresses at which the join succeeded.

        Raises:
            UsageError: A seed is not a valid address.
            RefusedError: No join succeeded.
        """
        parsed_seeds = [split_host_port(seed) for seed in seeds]
        addresses: list[Address] = []
        errors = []
        for host, port in parsed_seeds:
            try:
                addresses += await self._resolve_seed(host, port)
            except AddressUnavailableError as exc:
                errors.append(str(exc))

        joins = [self.seeds.request(address) for address in dict.fromkeys(addresses)]
        joined_count = 0
        for join in joins:
            error = await join
            if error is None:
                joined_count += 1
            else:
                errors.append(error)
        if not joined_count:
            raise RefusedError(f"could not join the cluster: {'; '.join(errors)}")
        return joined_count

    def handle_event(self, event: object) -> None:
        """Take note of the result of a join, or of a member that is alive."""
        if self._admission is not None:
            self._admission.handle_event(event)
        match event:
            case MembersChanged():
                self._members_changed(event)
            case events.Joined(address):
                self._advertised.member_contacted(address.host)
                self.seeds.join_finished(address, None)
                self._has_seed_list |= self._has_company()
                self.is_name_reused |= event.is_name_reused
                self.check_joined(at_once=True)
            case events.JoinFailed(address, reason):
                if _is_unanswered(event):
                    self._rejected_by.discard(address)
                else:
                    self._rejected_by.add(address)
                self.seeds.join_finished(address, reason)
                self.check_joined()

    def _members_changed(self, report: MembersChanged) -> None:
        local_name = self._peer.membership.name
        addresses = [
            change.member.address
            for change in report.updates
            if change.member.status is Status.ALIVE and change.member.name != local_name
        ]
        for address in addresses:
            self.seeds.member_seen(address)
        if addresses:
            self.check_joined()

    def check_joined(self, *, at_once: bool = False) -> None:
        """
        Fire ``joined`` if this node has found a peer or has no seed to join.

        While a join is in progress, the signal waits for the seed's member list.
        With ``at_once``, a wait that has already begun is checked ahead of its turn.
        """
        if self._joined.has_fired:
            return
        if not self._other_seeds:
            self._joined.fire(None)
        elif (at_once or not self._has_found_peer) and self._has_company():
            self._has_found_peer = True
            deadline = self._reactor.seconds() + MEMBER_LIST_WAIT
            # Let the owner receive the remaining events of this turn first.
            self._transport.call_later(0, self._fire_when_complete, deadline)

    def explain_failure(self, failure: events.JoinFailed) -> events.JoinFailed:
        """Add advice to the error of a join that timed out, or that needs a key."""
        if any(phrase in failure.reason for phrase in TIMEOUT_PHRASES):
            return replace(failure, reason=f"{failure.reason}; {TIMEOUT_ADVICE}")
        if KEY_REQUIRED not in failure.reason:
            return failure
        if self._settings.data_dir is None:
            advice = (
                "if the cluster has a shared key, pass it as keyring=. A team has none:"
                " to join one, accept an invite in a data directory, and pass that as"
                " data="
            )
        else:
            advice = (
                "copy keyring.json from a member to"
                f" {self._settings.data / 'keyring.json'}, then restart this node. For"
                " a Serf cluster, the file must contain the agents' -encrypt key as"
                ' ["KEY"]. To join a team, ask for an invite instead'
            )
        reason = f"the cluster is encrypted and this node has no key; {advice}"
        return replace(failure, reason=reason)

    def is_expected_failure(self, event: object) -> bool:
        """
        Return whether a failed join is not worth a warning.

        It may only show that a member that left has not returned, or that a second
        seed's list came while the first was being merged. Any other rejection, or a
        failure to reach a configured seed, is never expected.
        """
        if not isinstance(event, events.JoinFailed):
            return False
        if BUSY in event.reason and self.is_receiving_list():
            return True
        if not _is_unanswered(event) or self.seeds.is_seed(event.address):
            return False
        members = self._peer.membership.view.all_at(event.address)
        statuses = {each.status for each in members}
        if statuses:
            return statuses == {Status.LEFT}
        # A member is remembered for longer than it is listed.
        return event.address in self._departed

    @property
    def has_other_seeds(self) -> bool:
        """Whether this node has a seed that is not known to be its own address."""
        return bool(self._other_seeds)

    def is_receiving_list(self) -> bool:
        """Return whether a member list is arriving, or is being decoded or merged."""
        merges = self._peer.membership.state.work.jobs
        return bool(self._transport.arriving_lists or merges)

    def _fire_when_complete(self, deadline: float) -> None:
        if self.is_receiving_list() or self._expects_list(deadline):
            self._transport.call_later(
                MEMBER_LIST_POLL_INTERVAL, self._fire_when_complete, deadline
            )
        else:
            self._joined.fire(None)

    def _expects_list(self, deadline: float) -> bool:
        """Return whether to wait for a member list that has not begun to arrive."""
        if self._has_seed_list or not (self.seeds.is_joining or self.seeds.busy):
            return False
        # Gossip names only a few members. Membership asks one of those for its list.
        has_any_list = self._peer.membership.state.serf.events.is_synced
        return not has_any_list or self._reactor.seconds() < deadline

    async def _found_cluster_if_alone(self) -> None:
        """
        Count as joined if this node is one of the seeds, and the others are down.

        Otherwise a cluster whose members all have the same list could not restart
        without its other seeds. A seed that refuses this node is not down. A refusal at
        a remembered address says nothing, because a stranger may have that address now.
        """
        while not self._joined.has_fired:
            await deferLater(self._reactor, FOUNDING_DELAY)
            if self.is_receiving_list():
                continue
            is_refused = any(map(self.seeds.is_seed, self._rejected_by))
            if self.seeds.includes_own_address and not is_refused:
                self._joined.fire(None)

    def _has_live_member_at(self, address: Address) -> bool:
        if self._peer.membership.has_live_member_at(address):
            return True
        return self._peer.routing.has_live_member_at(address, self._reactor.seconds())

    def _own_seed_found(self, seed: tuple[str, int]) -> None:
        self._other_seeds.discard(seed)
        self.check_joined()

    async def _resolve_seed(self, host: str, port: int) -> Sequence[Address]:
        addresses = await resolve(self._reactor, host, port)
        if self._transport.proxy is not None:
            self._transport.proxy.record_name(host, addresses)
        is_configured = (host, port) in self._settings.seeds
        is_own = is_configured and any(map(self._local.is_own, addresses))
        if is_own and self._admission is not None:
            self._admission.own_seed_resolved(host)
        # If none is usable, the attempt to join fails and gives the reason.
        usable = [each for each in addresses if self._trust.is_in_range(each.host)]
        return usable or addresses

    def _request_join(self, request: events.JoinClusterRequest) -> None:
        if self._trust.is_in_range(request.address.host):
            self._advertised.before_join(request.address.host)
        self._driver.feed(request)

    def _respond_to_beacon(self, team: TeamMembership, address: Address) -> None:
        self._advertised.before_join(address.host)
        team.handle_beacon(address)


def _is_unanswered(failure: events.JoinFailed) -> bool:
    return any(phrase in failure.reason for phrase in NO_ANSWER_PHRASES)
