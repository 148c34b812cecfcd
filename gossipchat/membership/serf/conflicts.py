"""
Two nodes of one name that both lived through a split: whom do the others mean by it?

Everybody is asked (``_serf_conflict``), and answers with whom it holds for the name.
Only members that we hold alive have a vote, one each, given from their own address, and
only those that we knew before the rival: members can be made up. On a tie the smaller
key keeps the name; the other node goes on under its second one (``names``).
"""

from __future__ import annotations

from collections import Counter

from gossipchat.errors import DecodeError, UsageError
from gossipchat.membership.admission import read_credentials
from gossipchat.membership.events import Effect, PollLost, QueryReply
from gossipchat.membership.serf import queries
from gossipchat.membership.state import Collector, MembershipState
from gossipchat.types import Address, NodeName
from gossipchat.wire.memberlist import Alive
from gossipchat.wire.serf import (
    ConflictMember,
    ConflictResponse,
    Query,
    decode_serf,
    encode_serf,
)

CONFLICT = "_serf_conflict"

POLL_INTERVAL = 60.0
"""Seconds from one poll to the next, however often our name is claimed."""

KNOWN_BEFORE = 1.0
"""Seconds that a member must have been known before the rival, to have a vote: one
push/pull may bring both."""


def poll(state: MembershipState, rival: Alive, now: float) -> list[Effect]:
    """*rival* lives under our name, as we do: ask all whom they hold for it."""
    if state.said_goodbye or now - state.querying.last_poll < POLL_INTERVAL:
        return []
    state.querying.last_poll = now
    name = state.us.name.encode(errors="surrogateescape")
    try:
        return queries.ask(state, CONFLICT, name, Poll(state, rival, now), now)
    except UsageError:
        return []


def answer_poll(state: MembershipState, query: Query) -> list[Effect]:
    """Say whom we hold for the name asked about; of our own we are a party."""
    name = NodeName((query.payload or b"").decode(errors="surrogateescape"))
    if not name or name == state.us.name:
        return []
    held = None
    if entry := state.members.get(name):
        status = entry.serf_status.value
        held = ConflictMember(name, entry.address, entry.tags, status, entry.vsn)
    return queries.respond(state, query, encode_serf(ConflictResponse(held)))


class Poll(Collector):
    """The answers to one poll: the address that each member holds for the name."""

    def __init__(self, state: MembershipState, rival: Alive, now: float) -> None:
        super().__init__()
        self._state = state
        self._rival = rival
        self._since = state.names.rivals.get(rival.address, now) - KNOWN_BEFORE
        self._votes: Counter[Address] = Counter()
        self._late_votes: Counter[Address] = Counter()
        """Of those who came with the rival: where nobody else is, they decide."""

    def heard(self, reply: QueryReply, source: Address | None) -> list[Effect]:
        voter = self._state.members.get(reply.sender)
        if reply.ack or voter is None or not voter.lives or voter.address != source:
            return []
        try:
            answer = decode_serf(reply.payload or b"")
        except DecodeError:
            return []
        if isinstance(answer, ConflictResponse) and answer.member is not None:
            early = voter.met < self._since
            votes = self._votes if early else self._late_votes
            votes[answer.member.address] += 1
        return []

    def ended(self, acks: int, responses: int) -> list[Effect]:
        state, rival = self._state, self._rival
        votes = self._votes or self._late_votes
        for_us = votes.pop(state.us.address, 0)
        against = votes.total()
        if against == for_us:
            key = read_credentials(state, rival.node, rival.meta)[0].key
            lost = key is not None and state.us.key is not None and key < state.us.key
        else:
            lost = against > for_us
        return [PollLost(rival)] if lost else []
