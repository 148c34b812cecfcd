"""
Set up a path to a member.

To reach a member, a node tries these *hops* in order:

1. **The member itself**, if it has an address that this node can dial.
2. **This node**, if it accepts connections. A ``TransferCall`` datagram, which routing
   delivers even to a member behind NAT, asks the member to dial us.
3. **A relay**, if both are behind NAT. We dial the relay, and the datagram asks the
   member to do the same. The relay forwards messages between the two connections.

Across a partial partition, the member's helper is the relay, and is tried first.
It takes seconds to confirm a new cut, so a slow dial does not wait for that. It reports
the member as silent, and races against the helper that membership then finds.

If all of that fails although pings pass, other members are tried (see ``blocked``).
"""

from collections.abc import Callable, Container
from math import inf
from typing import NamedTuple, Protocol

from msgspec import Struct, field

from gossipchat.base.types import Address, AuthorKey
from gossipchat.cluster.membership.events import MemberSilent
from gossipchat.cluster.transfers.blocked import BlockedMembers
from gossipchat.cluster.transfers.events import DialTransfer, Effect, PathObstacle
from gossipchat.cluster.wire.datagrams import SendDatagram, TransferCall

HOP_TIMEOUT = 4.0
"""Seconds after which an attempt to reach a member is abandoned for the next route:
direct, by callback or through a relay."""

SLOW_DIAL = 0.2
"""Seconds without a path after which a member is reported as silent. Membership allows
for the member's round-trip time, and limits the rate of its searches."""

CALL_INTERVAL = 1.0
"""Seconds between ``TransferCall`` datagrams, which can be lost."""

MAX_WAITING_MESSAGES = 256
"""Maximum number of messages that are queued for one member while this node is still
trying to connect to it."""


class Routes(Protocol):
    """A live view of the members and the ways to them, which routing provides."""

    @property
    def local(self) -> AuthorKey:
        """This node's key."""

    @property
    def is_relayed(self) -> bool:
        """Whether this node cannot accept connections."""

    def is_member(self, key: AuthorKey) -> bool:
        """Return whether a node is in the member list and, in a team, on the roster."""

    def address_of(self, key: AuthorKey, now: float) -> Address | None:
        """Return the address at which this node can dial a member, if there is one."""

    def relays_to(self, key: AuthorKey) -> list[AuthorKey]:
        """Return the members that can forward messages if there is no direct path."""

    def needs_relay(self, key: AuthorKey) -> bool:
        """Return whether this node knows of no direct way to a member."""

    def may_relay(self, relay: AuthorKey, key: AuthorKey, *, is_blocked: bool) -> bool:
        """Return whether to accept a member's messages from a relay that it chose."""

    def is_detoured(self, key: AuthorKey) -> bool:
        """Return whether a member answers probes only through a helper."""

    def likely_helper(self, key: AuthorKey) -> AuthorKey | None:
        """Return a member's helper, even if one lost ping may be all that it means."""

    def possible_helpers(self, key: AuthorKey) -> list[AuthorKey]:
        """Return the members that could relay to a member, the known helpers first."""

    def is_staying(self, key: AuthorKey) -> bool:
        """Return whether a member is alive, and is not about to leave."""

    def answers_pings(self, key: AuthorKey, since: float) -> bool:
        """Return whether a member is alive, and has shown that after some time."""


class WaitingMessage(NamedTuple):
    """An encoded message that waits for a path."""

    data: bytes
    is_bulk: bool = False


class _Search(Struct):
    hops: list[AuthorKey]
    """The nodes through which the member may be reachable. The first is being tried
    now."""
    is_detoured: bool
    started_at: float
    messages: list[WaitingMessage] = field(default_factory=list)
    deadline: float = inf
    called_at: float = -inf
    was_declined: bool = False
    helper: AuthorKey | None = None
    """The likely helper that has been put before the other hops."""
    is_for_relay: bool = False
    """Whether only other searches wait for it. It then gets no helpers of its own, or
    each failure would start further searches."""
    has_helpers: bool = False
    """Whether the hops are the helpers of a blocked member."""


class PathSearches:
    """
    The attempts to reach the members to which this node has no path.

    Args:
        routes: The ways to the members.
        connected: A live view of the members that have a connection to this node.
        blocked: The blocked members.
        effects: The list to which effects are appended.
        is_fit: Tells whether a member is a good choice as a relay.
        on_failure: Called when a search has ended without a path.
    """

    def __init__(
        self,
        routes: Routes,
        connected: Container[AuthorKey],
        blocked: BlockedMembers,
        effects: list[Effect],
        is_fit: Callable[[AuthorKey], bool],
        on_failure: Callable[[AuthorKey, PathObstacle], None],
    ) -> None:
        self._blocked = blocked
        self._routes = routes
        self._connected = connected
        self._effects = effects
        self._is_fit = is_fit
        self._on_failure = on_failure
        self._searches: dict[AuthorKey, _Search] = {}

    def __len__(self) -> int:
        return len(self._searches)

    def start(
        self, peer: AuthorKey, now: float, message: WaitingMessage | None = None
    ) -> None:
        """Look for a path unless that has begun, and keep a message until then."""
        search = self._searches.get(peer) or self._begin(peer, now, is_for_relay=False)
        search.is_for_relay = False
        if message is not None and len(search.messages) < MAX_WAITING_MESSAGES:
            search.messages.append(message)

    def restart(self, peer: AuthorKey, now: float) -> None:
        """Begin any search for a member again, because its routes have changed."""
        search = self._searches.get(peer)
        if search is not None:
            search.hops = self._hops_to(peer, now)
            search.is_detoured = self._routes.is_detoured(peer)
            search.helper = None
            search.has_helpers = False
            if self._blocked.avoids_direct(peer):
                self._use_helpers(peer, search)
            self._try_hop(peer, now)

    def finish(self, peer: AuthorKey, now: float) -> list[WaitingMessage]:
        """Note that a member has a path, and return the messages that were waiting."""
        search = self._searches.pop(peer, None)
        for target in self._waiting_for(peer):
            self._call(target, now)
        return search.messages if search else []

    def handle_failed_dial(
        self, peer: AuthorKey, now: float, *, was_declined: bool
    ) -> None:
        """Go on to the next hop, unless the member refuses transfer connections."""
        search = self._searches.get(peer)
        if search is None or search.hops[0] != peer:
            return
        if not was_declined:
            self._abandon_hop(peer, now)
        elif search.was_declined:
            self._fail(peer, PathObstacle.DECLINED, now)
        else:
            # A process that is killed during the handshake looks the same, but once.
            search.was_declined = True
            self._try_hop(peer, now)

    def tick(self, now: float) -> None:
        """Repeat the calls, and give up the hops that have timed out."""
        for peer in self._blocked.take_due(now):
            self._recheck(peer, now)
        for peer, search in list(self._searches.items()):
            if self._searches.get(peer) is not search:
                continue  # It has failed together with the search for its relay.
            waited = now - search.started_at
            is_slow = waited >= SLOW_DIAL and not search.is_detoured
            if is_slow:
                # No probe may have found the detour yet.
                self._effects.append(MemberSilent(key=peer, seconds=waited))
            helper = self._routes.likely_helper(peer)
            if not search.is_detoured and self._routes.is_detoured(peer):
                self.restart(peer, now)
            elif is_slow and helper is not None and search.helper is None:
                # The dial goes on, and a direct connection is preferred if it opens.
                search.helper = helper
                search.hops.insert(0, helper)
                self._try_hop(peer, now)
            elif now >= search.deadline or (
                helper is None and search.hops[0] == search.helper
            ):
                self._abandon_hop(peer, now)
            else:
                self._call(peer, now)

    # --- Blocked members --------------------------------------------------------------

    def handle_stall(self, peer: AuthorKey, since: float, now: float) -> None:
        """Look for a detour if a connection is stuck, although pings pass."""
        if peer not in self._searches and self._block(peer, since, now):
            search = _Search(hops=[], is_detoured=False, started_at=now)
            self._use_helpers(peer, search)
            if search.hops:
                self._searches[peer] = search
                self._try_hop(peer, now)

    def _block(self, peer: AuthorKey, since: float, now: float) -> bool:
        # An earlier ack may have been the last thing that the member did.
        is_blocked = self._routes.answers_pings(peer, since + SLOW_DIAL)
        if is_blocked:
            self._blocked.add(peer, now)
        return is_blocked

    def _use_helpers(self, peer: AuthorKey, search: _Search) -> None:
        possible = list(filter(self._is_fit, self._routes.possible_helpers(peer)))
        search.hops = self._blocked.choose_helpers(peer, possible, self._connected)
        search.has_helpers = True

    def _recheck(self, peer: AuthorKey, now: float) -> None:
        if not self._blocked.avoids_direct(peer):
            if peer in self._connected:  # It has not stalled since the last check.
                self._blocked.discard(peer)
            else:
                self.start(peer, now)
        elif peer not in self._connected:
            address = self._routes.address_of(peer, now)
            call = SendDatagram(peer, TransferCall(hop=self._routes.local))
            self._effects.append(DialTransfer(peer, address) if address else call)

    # --- Hops -------------------------------------------------------------------------

    def _begin(self, peer: AuthorKey, now: float, *, is_for_relay: bool) -> _Search:
        search = _Search(
            hops=[], is_detoured=False, started_at=now, is_for_relay=is_for_relay
        )
        self._searches[peer] = search
        self.restart(peer, now)
        return search

    def _hops_to(self, peer: AuthorKey, now: float) -> list[AuthorKey]:
        routes = self._routes
        if not routes.is_member(peer):
            return []
        hops = [peer] if routes.address_of(peer, now) is not None else []
        relays = sorted(routes.relays_to(peer), key=self._is_fit, reverse=True)
        if routes.is_relayed:
            return hops + relays
        # Here a relay is the helper of a detour, so the other hops would time out.
        return [*relays, *hops, routes.local]

    def _try_hop(self, peer: AuthorKey, now: float) -> None:
        search = self._searches[peer]
        may_detour = not (search.hops or search.has_helpers or search.is_for_relay)
        if may_detour and self._block(peer, search.started_at, now):
            self._use_helpers(peer, search)
        if not search.hops:
            if search.has_helpers:
                self._blocked.set_helper(peer, None)
            self._fail(peer, PathObstacle.UNREACHABLE, now)
            return
        hop = search.hops[0]
        # The member keeps dialing us anyway, and a detour should fit a request's time.
        is_late_call = (
            hop == self._routes.local and now > search.started_at + HOP_TIMEOUT
        )
        search.deadline = now + (HOP_TIMEOUT / 2 if is_late_call else HOP_TIMEOUT)
        search.called_at = -inf
        address = self._routes.address_of(peer, now)
        if hop == peer and address is not None:
            self._effects.append(DialTransfer(peer, address))
        elif hop == self._routes.local or hop in self._connected:
            self._call(peer, now)
        elif hop != peer and hop not in self._searches:
            self._begin(hop, now, is_for_relay=True)

    def _abandon_hop(self, peer: AuthorKey, now: float) -> None:
        del self._searches[peer].hops[0]
        self._try_hop(peer, now)

    def _fail(self, peer: AuthorKey, obstacle: PathObstacle, now: float) -> None:
        del self._searches[peer]
        self._on_failure(peer, obstacle)
        while waiting := self._waiting_for(peer):
            self._abandon_hop(waiting[0], now)

    def _waiting_for(self, relay: AuthorKey) -> list[AuthorKey]:
        searches = self._searches.items()
        return [peer for peer, search in searches if search.hops[:1] == [relay]]

    def _call(self, peer: AuthorKey, now: float) -> None:
        """
        Ask a member to open a transfer connection to this node or to a relay.

        If the connection goes through a relay, the request is not sent until this node
        has connected to the relay too.
        """
        search = self._searches[peer]
        hop = search.hops[0]
        is_ready = hop == self._routes.local or hop in self._connected
        if is_ready and now >= search.called_at + CALL_INTERVAL:
            search.called_at = now
            self._effects.append(SendDatagram(peer, TransferCall(hop=hop)))
