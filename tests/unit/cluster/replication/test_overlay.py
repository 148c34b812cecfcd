"""
Tests for the overlay: which links a node opens, accepts and closes.

Members are identified by the numbers of their keys. The local node is number 100.
"""

import pytest

from gossipchat.base.types import AuthorKey, relayed_address
from gossipchat.cluster.effects import (
    CloseLink,
    Count,
    KeepLinks,
    LeaveRequest,
    LinkLost,
    Notify,
    SendOverLinks,
    Stalled,
    WantLink,
)
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.events import (
    Dial,
    DialFailed,
    Drained,
    Effect,
    EndLink,
    LinkEnded,
    LinkOpened,
    LinkSilent,
)
from gossipchat.cluster.replication.overlay import (
    MAX_DIAL_BACKS,
    REPLACEMENT_DELAY,
)
from gossipchat.cluster.wire.datagrams import (
    Datagram,
    DatagramMessage,
    DialBack,
    SendDatagram,
)
from gossipchat.cluster.wire.frames import Claims, RosterStatements
from tests.unit.cluster.replication.builders import (
    LOCAL_KEY,
    MEMBER_ADDRESS,
    ReplicationHarness,
    key,
    make_batches,
)

MIN_LINK_LIFETIME = ReplicationConfig().min_link_lifetime


def node_with_members(*members: int) -> ReplicationHarness:
    node = ReplicationHarness()
    node.update_members(*members)
    return node


def dials(effects: list[Effect]) -> list[int]:
    """Return the members dialed in ``effects``, as the numbers passed to ``key``."""
    return [effect.peer[0] for effect in effects if isinstance(effect, Dial)]


def receive_datagram(
    node: ReplicationHarness, datagram: Datagram, *, sender: int
) -> list[Effect]:
    return node.handle(DatagramMessage(sender=key(sender), datagram=datagram))


# --- Dialing --------------------------------------------------------------------------


def test_node_never_dials_itself() -> None:
    """A node that changes its name reports itself as a member."""
    node = node_with_members(110)

    node.update_members(LOCAL_KEY)
    node.handle(WantLink(LOCAL_KEY, MEMBER_ADDRESS))
    node.advance(5)

    assert dials(node.effects) == [110]


def test_leaving_node_ignores_requests_for_links() -> None:
    node = ReplicationHarness()
    node.handle(LeaveRequest())

    assert dials(node.handle(WantLink(key(150), MEMBER_ADDRESS))) == []


def test_node_in_a_small_cluster_delays_dialing_members_with_smaller_keys() -> None:
    node = node_with_members(50, 60, 150, 160)
    assert dials(node.advance(0.7)) == [150, 160]

    node.open_link(50, dialed=False)
    # An update about a member that is already being dialed causes no second dial.
    node.update_members(150)
    assert dials(node.advance(1)) == [60]


@pytest.mark.parametrize(
    ("largest_key", "successor", "inbound_links"), [(110, 110, 0), (99, 10, 3)]
)
def test_node_in_a_large_cluster_dials_its_successor_and_a_few_random_members(
    largest_key: int, successor: int, inbound_links: int
) -> None:
    """The target number of links grows with the logarithm of the cluster size."""
    node = node_with_members(*range(10, 40), largest_key)
    for number in range(20, 20 + inbound_links):
        node.open_link(number, dialed=False)

    first, *others = dials(node.advance(5))

    assert first == successor
    assert len(others) == 4 - inbound_links
    first_seen = [number for number in range(10, 40) if number != successor]
    assert others != first_seen[: len(others)]


@pytest.mark.parametrize("link_opens_briefly", [False, True])
def test_redials_back_off_exponentially_until_the_member_is_updated(
    link_opens_briefly: bool,
) -> None:
    node = node_with_members(150)
    node.advance(1)

    for delays in ([0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 10, 10], [0.2]):
        node.update_members(150)
        for delay in delays:
            if link_opens_briefly:
                node.open_link(150)
                node.handle(LinkEnded(150, reason=None))
            else:
                node.handle(DialFailed(key(150), "timed out"))
            assert dials(node.advance(0.75 * delay)) == []
            assert dials(node.advance(0.5 * delay)) == [150]


def test_node_does_not_try_more_members_while_all_its_dials_are_failing() -> None:
    node = node_with_members(*range(1, 99))

    for number in dials(node.advance(5)):
        node.handle(DialFailed(key(number), "timed out"))

    assert dials(node.advance(0.15)) == []


@pytest.mark.parametrize(
    ("reason", "dialed_soon", "dialed_later"),
    [
        (None, [150], []),
        ("full", [], [150]),
        ("unknown reason", [], [150]),
        ("leaving", [], []),
    ],
)
def test_close_reason_determines_when_the_peer_is_redialed(
    reason: str | None, dialed_soon: list[int], dialed_later: list[int]
) -> None:
    node = node_with_members(150)
    node.open_link(150)
    node.advance(60)

    effects = node.handle(LinkEnded(150, reason))

    assert Notify(LinkLost(key(150), reason)) in effects
    assert dials(effects + node.advance(7)) == dialed_soon
    assert dials(node.advance(60)) == dialed_later


def test_next_member_on_the_ring_is_dialed_when_the_successor_dies() -> None:
    node = node_with_members(110, *range(10, 90), 120)
    node.advance(5)
    node.handle(DialFailed(key(110), "refused"))

    effects = node.update_members(110, is_live=False)

    assert dials(effects)[0] == 120
    assert 110 not in dials(node.advance(60))


# --- Closing links --------------------------------------------------------------------


def test_inbound_and_successor_links_are_never_closed_as_surplus() -> None:
    node = node_with_members(110, *range(10, 40))
    for number in (110, *range(10, 20)):
        node.open_link(number, dialed=number in (110, 10, 11))

    node.advance(100)

    assert set(node.effects_of(EndLink)) == {EndLink(10, "spare"), EndLink(11, "spare")}


def add_relayed_members(node: ReplicationHarness, numbers: range) -> None:
    for number in numbers:
        address = relayed_address(key(number))
        node.update_members(number, address=address)


def test_relayed_members_are_not_dialed_and_do_not_count_toward_the_link_target() -> (
    None
):
    node = node_with_members(110)
    add_relayed_members(node, range(120, 160))
    for number in range(120, 140):
        node.open_link(number, dialed=False)

    assert dials(node.advance(1)) == [110]
    assert node.effects_of(EndLink) == []


@pytest.mark.promise("relays")
def test_links_from_relayed_members_have_a_limit_of_their_own() -> None:
    node = ReplicationHarness(max_relay_links=20)
    node.update_members(*range(1, 30))
    add_relayed_members(node, range(120, 160))

    for number in (*range(120, 141), 1):
        node.open_link(number, dialed=False)

    assert node.effects_of(EndLink) == [EndLink(140, "full")]


def test_link_needed_by_routing_stays_open_until_routing_asks_to_close_it() -> None:
    node = node_with_members(110, *range(10, 40))
    for number in (110, *range(10, 20)):
        node.open_link(number, dialed=number in (110, 10, 11))

    node.handle(KeepLinks(frozenset({key(10)})))
    node.advance(100)
    node.handle(CloseLink(key(10), "silent"))

    assert node.effects_of(EndLink) == [EndLink(11, "spare"), EndLink(10, "silent")]


def test_leaving_node_closes_all_links_and_opens_no_new_ones() -> None:
    node = node_with_members(1, 150, 160)
    node.open_link(1)

    node.handle(LeaveRequest())
    node.open_link(150)

    assert node.effects_of(EndLink) == [EndLink(1, "leaving"), EndLink(150, "leaving")]
    assert dials(node.advance(60)) == []


@pytest.mark.parametrize(("lost", "replaced_at_once"), [(3, 0), (5, 1)])
def test_links_to_dead_members_are_replaced_later_unless_too_few_remain(
    lost: int, replaced_at_once: int
) -> None:
    """A node in a cluster of 81 wants seven links, and needs three."""
    node = node_with_members(*range(101, 181))
    peers = dials(node.advance(5))
    for peer in peers:
        node.open_link(peer)
    node.update_members(*peers[-lost:], is_live=False)

    effects = [each for peer in peers[-lost:] for each in node.handle(LinkSilent(peer))]

    assert len(dials([*effects, *node.advance(10)])) == replaced_at_once
    assert len(dials(node.advance(2 * REPLACEMENT_DELAY))) == lost - replaced_at_once


def test_links_that_time_out_are_not_replaced_while_many_members_die() -> None:
    """In a large partition, the links time out before their peers are declared dead."""
    node = node_with_members(*range(101, 181))
    peers = dials(node.advance(5))
    for peer in peers:
        node.open_link(peer)
    node.advance(60)
    unlinked = [number for number in range(102, 181) if number not in peers]

    effects = [
        each for peer in peers[-3:] for each in node.handle(LinkEnded(peer, None))
    ]
    for number in unlinked[:12]:
        node.update_members(number, is_live=False)
    effects += node.advance(1.4 * REPLACEMENT_DELAY)

    assert dials(effects) == []
    assert len(dials(node.advance(2 * REPLACEMENT_DELAY))) == 3


def test_silent_link_is_redialed_but_closed_only_if_its_buffer_is_full() -> None:
    node = ReplicationHarness(110, 120)
    node.update_members(110, 120)
    node.advance(60)
    # Forwarding this batch makes link 110 busy.
    node.receive_batches(120, *make_batches(1, 1))

    effects = node.handle(LinkSilent(110))
    assert EndLink(110, "silent") in effects
    assert Dial(key(110), MEMBER_ADDRESS) in effects
    assert Notify(LinkLost(key(110), "silent")) in effects

    # A dead member is redialed too, so that the end of a partition is noticed quickly.
    node.update_members(120, is_live=False)
    assert node.handle(LinkSilent(120)) == [Dial(key(120), MEMBER_ADDRESS)]
    effects = node.handle(LinkOpened(1, peer=key(120), dialed=True))
    assert EndLink(120, "replaced") in effects


def node_with_busy_neighbors(members: range) -> tuple[ReplicationHarness, list[int]]:
    """Return a node and its neighbors, each of which has just sent it a batch."""
    node = node_with_members(*members)
    peers = dials(node.advance(5))
    for peer in peers:
        node.open_link(peer)
    for peer, batch in zip(peers, make_batches(1, len(peers)), strict=True):
        node.receive_batches(peer, batch)
    for peer in peers:
        while node.handle(Drained(peer)):
            pass  # The node had more to send.
    return node, peers


def test_silent_link_in_a_large_cluster_is_redialed_once_no_other_link_works() -> None:
    node, peers = node_with_busy_neighbors(range(1, 81))

    *first, last = [dials(node.handle(LinkSilent(peer))) for peer in peers]

    assert not any(first)
    assert last == peers[-1:]


def test_member_with_one_of_the_lowest_keys_redials_any_silent_link_in_use() -> None:
    node, peers = node_with_busy_neighbors(range(101, 181))

    assert dials(node.handle(LinkSilent(peers[0]))) == peers[:1]


def test_heal_replaces_a_silent_link_to_its_partner_but_not_a_working_one() -> None:
    node, (silent, working, *_) = node_with_busy_neighbors(range(1, 81))
    node.handle(LinkSilent(silent))

    assert dials(node.handle(WantLink(key(silent), MEMBER_ADDRESS))) == [silent]
    assert dials(node.handle(WantLink(key(working), MEMBER_ADDRESS))) == []


def test_link_is_closed_if_its_peer_stops_reading() -> None:
    node = ReplicationHarness(110, 120)
    node.receive_batches(120, *make_batches(1, 1))

    for _ in range(30):
        node.advance(1)
        node.drain(120)

    assert node.effects_of(EndLink) == [EndLink(110, "stalled")]


# --- Accepting links ------------------------------------------------------------------


@pytest.mark.parametrize(
    ("members", "limit"), [((), 10), (range(101, 250), 20)], ids=["alone", "large"]
)
def test_limit_on_inbound_links_grows_with_the_cluster(
    members: range, limit: int
) -> None:
    """Non-members get links too, because they may be about to join."""
    node = node_with_members(*members)
    refused = 101 + limit

    for number in range(101, refused + 1):
        node.open_link(number, dialed=False)
    node.open_link(refused + 1, dialed=True)

    assert node.effects_of(EndLink) == [EndLink(refused, "full")]


def test_link_to_our_own_key_is_closed_immediately() -> None:
    """Such a link leads to a clone of this node, or results from a wrong address."""
    node = ReplicationHarness()

    node.handle(LinkOpened(1, peer=LOCAL_KEY, dialed=True))

    assert node.effects_of(EndLink) == [EndLink(1, "self")]


def test_members_displace_non_members_when_inbound_slots_are_full() -> None:
    members = range(1, 30)
    strangers = range(120, 220)
    node = node_with_members(*members)

    for number in (*strangers, *members):
        node.open_link(number, dialed=False)

    assert node.core.links() == tuple(key(number) for number in members[:14])


def test_link_that_a_member_displaces_is_counted_as_refused() -> None:
    node = node_with_members(*range(1, 30))
    for stranger in range(120, 220):
        node.open_link(stranger, dialed=False)

    effects = node.handle(LinkOpened(1, peer=key(1), dialed=False))

    assert key(1) in node.core.links()
    assert Count("links.refused.full") in effects


@pytest.mark.parametrize("peer", [key(3), key(200)], ids=["smaller", "larger"])
@pytest.mark.parametrize("seconds_apart", [0, MIN_LINK_LIFETIME])
@pytest.mark.parametrize("smaller_key_dialed_old", [False, True])
@pytest.mark.parametrize("smaller_key_dialed_new", [False, True])
def test_both_sides_agree_on_which_duplicate_link_to_close(
    peer: AuthorKey,
    seconds_apart: float,
    smaller_key_dialed_old: bool,
    smaller_key_dialed_new: bool,
) -> None:
    """
    The newer link is normally kept.

    The exception is when the node with the smaller key dialed just before the node with
    the larger key.
    """
    old_link, new_link = 1, 2
    we_are_smaller = peer > LOCAL_KEY
    node = ReplicationHarness()

    node.handle(LinkOpened(old_link, peer, smaller_key_dialed_old == we_are_smaller))
    node.now += seconds_apart
    node.handle(LinkOpened(new_link, peer, smaller_key_dialed_new == we_are_smaller))

    if smaller_key_dialed_old and not smaller_key_dialed_new and seconds_apart == 0:
        winner, loser = old_link, new_link
    else:
        winner, loser = new_link, old_link
    assert node.effects_of(EndLink) == [EndLink(loser, "replaced")]
    assert node.core.peer_on(winner) == peer


# --- Datagrams ------------------------------------------------------------------------


def test_failed_dial_sends_a_dial_back_request_directly_and_via_a_neighbor() -> None:
    node = ReplicationHarness(1)
    node.update_members(200)

    node.handle(DialFailed(key(200), "timed out"))

    request = DialBack(requester=LOCAL_KEY, target=key(200))
    assert node.effects_of(SendDatagram) == [
        SendDatagram(key(200), request),
        SendDatagram(key(1), request),
    ]


def test_dial_back_request_causes_one_dial_but_no_further_dial_back_request() -> None:
    """Otherwise two nodes that cannot connect would exchange requests forever."""
    node = node_with_members(3)
    request = DialBack(requester=key(3), target=LOCAL_KEY)

    assert receive_datagram(node, request, sender=5) == [Dial(key(3), MEMBER_ADDRESS)]
    assert receive_datagram(node, request, sender=5) == []

    effects = node.handle(DialFailed(key(3), "timed out"))
    assert not any(isinstance(effect, SendDatagram) for effect in effects)
    assert receive_datagram(node, request, sender=5) == []


def test_dial_back_request_with_an_unknown_or_forged_requester_is_ignored() -> None:
    """A request is relayed only if it comes directly from the requester."""
    node = node_with_members(3)
    for_stranger = DialBack(requester=key(9), target=LOCAL_KEY)
    assert receive_datagram(node, for_stranger, sender=3) == []

    request = DialBack(requester=key(3), target=key(4))
    assert receive_datagram(node, request, sender=3) == [SendDatagram(key(4), request)]
    assert receive_datagram(node, request, sender=4) == []


def test_number_of_concurrent_dial_backs_is_limited() -> None:
    """An attacker could invent the requesters and give them other hosts' addresses."""
    members = [*range(1, 100), *range(101, 200)]
    node = node_with_members(*members)
    node.effects.clear()

    for number in members:
        request = DialBack(requester=key(number), target=LOCAL_KEY)
        receive_datagram(node, request, sender=number)

    assert len(node.effects_of(Dial)) == MAX_DIAL_BACKS


# --- Links without a log --------------------------------------------------------------

EITHER_NODE = pytest.mark.parametrize("has_log", [True, False])
"""Whether the local node stores logs. Its peers in these tests do not."""

DATA = SendOverLinks(RosterStatements(()))
"""A frame of a state machine that is neither membership nor replication."""


def open_dialed_links(node: ReplicationHarness, without_log: range) -> list[int]:
    """Let the node dial for a few seconds, and open each link at once."""
    for _ in range(100):
        for peer in dials(node.advance(0.05)):
            node.open_link(peer, has_log=peer not in without_log)
    return [peer[0] for peer in node.core.links()]


def node_among_members_without_logs(
    members: range, *, has_log: bool
) -> tuple[ReplicationHarness, list[int]]:
    """Return a node and its linked peers, to which it has just sent a frame."""
    node = ReplicationHarness(has_log=has_log)
    node.update_members(*members, has_log=False)
    peers = open_dialed_links(node, without_log=members)
    node.handle(DATA)
    return node, peers


@EITHER_NODE
def test_link_without_a_log_is_closed_if_its_peer_stops_reading(has_log: bool) -> None:
    """The node keeps writing, which must not pass for progress."""
    node, _ = node_among_members_without_logs(range(110, 112), has_log=has_log)

    for _ in range(30):
        node.drain(111)
        node.handle(SendOverLinks(Claims()))
        node.advance(1)

    assert node.effects_of(EndLink) == [EndLink(110, "stalled")]


def test_link_without_a_log_is_not_blamed_for_a_local_stall() -> None:
    node, _ = node_among_members_without_logs(range(110, 112), has_log=False)

    node.now += 60
    node.handle(Stalled(60))
    node.advance(1)

    assert not node.effects_of(EndLink)


@EITHER_NODE
def test_silent_link_without_a_log_is_redialed_once_no_other_link_works(
    has_log: bool,
) -> None:
    node, peers = node_among_members_without_logs(range(1, 81), has_log=has_log)
    node.drain_all()

    *first, last = [dials(node.handle(LinkSilent(peer))) for peer in peers]

    assert not any(first)
    assert last == peers[-1:]


@EITHER_NODE
def test_member_with_one_of_the_lowest_keys_redials_a_silent_link_without_a_log(
    has_log: bool,
) -> None:
    node, peers = node_among_members_without_logs(range(101, 181), has_log=has_log)
    node.drain_all()

    assert dials(node.handle(LinkSilent(peers[0]))) == peers[:1]


def test_silent_link_that_carries_only_membership_frames_is_not_redialed() -> None:
    node, peers = node_among_members_without_logs(range(101, 181), has_log=False)
    node.drain_all()
    node.advance(60)
    node.handle(SendOverLinks(Claims()))
    node.drain_all()

    assert not dials(node.handle(LinkSilent(peers[0])))


def test_node_with_a_log_dials_back_a_member_without_one() -> None:
    node = ReplicationHarness()
    node.update_members(110, has_log=False)

    request = DialBack(requester=key(110), target=LOCAL_KEY)

    assert dials(receive_datagram(node, request, sender=110)) == [110]


def test_live_member_without_a_log_displaces_a_stranger_from_a_node_with_one() -> None:
    node = ReplicationHarness()
    node.update_members(*range(1, 30), has_log=False)
    for stranger in range(120, 220):
        node.open_link(stranger, dialed=False, has_log=False)

    node.open_link(1, dialed=False, has_log=False)

    assert key(1) in node.core.links()


@pytest.mark.parametrize("members", [range(110, 112), range(110, 140)])
def test_node_is_linking_to_members_without_logs_but_its_log_does_not_wait_for_them(
    members: range,
) -> None:
    node = ReplicationHarness()
    overlay = node.core.overlay

    node.update_members(*members, has_log=False)
    assert overlay.is_linking(overlay.whole_ring)
    assert not overlay.has_had_enough_links(overlay.whole_ring)
    assert not node.core.catch_up.is_linking

    open_dialed_links(node, without_log=members)
    assert not overlay.is_linking(overlay.whole_ring)
    assert overlay.has_had_enough_links(overlay.whole_ring)


@pytest.mark.parametrize("with_log", [range(200, 203), range(200, 215)])
def test_node_keeps_enough_links_for_its_log_among_many_members_without_one(
    with_log: range,
) -> None:
    without_log = range(101, 181)
    node = ReplicationHarness()
    node.update_members(*with_log)
    node.update_members(*without_log, has_log=False)
    open_dialed_links(node, without_log)
    needed = {neighbor.peer for neighbor in node.core.state.neighbors}
    assert len(needed) >= ReplicationConfig().links_for(len(with_log) + 1)

    for peer in without_log[-20:]:
        if key(peer) not in node.core.links():
            node.open_link(peer, dialed=False, has_log=False)
    for _ in range(300):
        node.advance(1)
        node.drain_all()

    assert {*needed, key(with_log[0]), key(without_log[0])} <= set(node.core.links())


def test_arrival_of_many_members_without_logs_does_not_delay_links_for_the_log() -> (
    None
):
    node = ReplicationHarness()
    node.open_link(1, has_log=False)

    node.update_members(*range(1, 81), has_log=False)
    node.update_members(110)

    assert 110 in dials(node.advance(0.2))
