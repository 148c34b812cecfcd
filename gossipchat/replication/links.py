"""
Which links there are: how one opens, is replaced, and ends, and why.

Whom to dial is decided in ``overlay``. Of two links to one peer one stays; there is a
bound on what others dial; and links that break the rules, or over which nothing moves,
are ended, for another neighbour may do better.
"""

from __future__ import annotations

from gossipchat.effects import Count, LinkLost, LinkMade, Notify, SendOverLinks
from gossipchat.replication import pull, push
from gossipchat.replication.digests import DigestExchange
from gossipchat.replication.events import Effect, EndLink, LinkOpened, SendFrames
from gossipchat.replication.neighbours import Neighbour
from gossipchat.replication.outbox import Outbox
from gossipchat.replication.state import ReplicationState


def link_opened(state: ReplicationState, event: LinkOpened, now: float) -> list[Effect]:
    """It is refused, or is its peer's link from now on."""
    new = Neighbour(
        event.link,
        event.peer,
        event.dialled,
        event.has_log and state.has_log,
        now,
        Outbox(state.holdings.cache, state.config.batch_bytes),
        DigestExchange(state.holdings.buckets),
    )
    old = state.link_to(new.peer)
    refusal = _refusal(state, new, old)
    effects = _make_room(state, new, now) if refusal == "full" else []
    if refusal and not effects:
        if new.dialled:
            state.overlay.refused(new.peer)
        return [EndLink(new.link, refusal), Count(f"links.refused.{refusal}")]
    if old:
        _forget(state, old)
        effects.append(EndLink(old.link, "replaced"))
    state.links[new.link] = new
    if new.has_log:
        state.neighbours.append(new)
        push.link_opened(state, new)
    if new.has_log == state.has_log:
        state.overlay.linked(new.peer, new.dialled)
    else:  # it has links with us, we don't seek any with it
        state.overlay.refused(new.peer)
    return [*effects, Notify(LinkMade(new.peer))]


def _refusal(
    state: ReplicationState, new: Neighbour, old: Neighbour | None
) -> str | None:
    """
    Why the link *new* ends at once, if it does. *old*: the one that its peer has.

    When both sides dialled at once, the smaller key keeps the one it dialled: both
    come to the same. Otherwise the newer stays. Nobody dials whom it is linked with,
    so the other side has lost the older one; or another process has its key, and each
    must have its turn.
    """
    if new.peer == state.me:
        return "self"
    if state.overlay.leaving:
        return "leaving"
    if old is not None:
        at_once = new.since - old.since < state.config.settled_after
        crossed = at_once and old.dialled != new.dialled
        smaller_dialled = new.dialled == (state.me < new.peer)
        return "replaced" if crossed and not smaller_dialled else None
    if new.dialled:
        return None
    inbound = _inbound(state, new.has_log)
    unheard = 0
    if new.has_log and not state.holdings.has_author(new.peer):
        unheard = sum(not state.holdings.has_author(near.peer) for near in inbound)
    fits = state.overlay.has_room_for(new.peer, len(inbound), unheard)
    return None if fits else "full"


def _make_room(state: ReplicationState, new: Neighbour, now: float) -> list[Effect]:
    """
    End a link that others dialled, if *new* comes from somebody known for longer.

    Members go before those who are none, and of members who has spoken here first:
    whoever has the cluster key could else take all places under names made up.
    """
    heard = {author: place for place, author in enumerate(state.holdings.authors())}

    def rank(near: Neighbour) -> tuple[bool, int]:
        return not state.overlay.knows(near.peer), heard.get(near.peer, len(heard))

    last = max(_inbound(state, new.has_log), key=rank, default=new)
    if rank(last) <= rank(new):
        return []
    return [*end_link(state, last, "full", now), Count("links.refused.full")]


def _inbound(state: ReplicationState, has_log: bool) -> list[Neighbour]:
    links = state.links.values()
    return [near for near in links if near.has_log == has_log and not near.dialled]


def end_link(
    state: ReplicationState, near: Neighbour, reason: str, now: float
) -> list[Effect]:
    """End it ourselves."""
    return [EndLink(near.link, reason), *link_ended(state, near, reason, now)]


def link_ended(
    state: ReplicationState, near: Neighbour, reason: str | None, now: float
) -> list[Effect]:
    """It has ended, by whomever. *reason*: of a CLOSE frame; None: it just broke."""
    _forget(state, near)
    redials = state.overlay.unlinked(near.peer, reason, now - near.since)
    return [Notify(LinkLost(near.peer, reason)), *redials]


def _forget(state: ReplicationState, near: Neighbour) -> None:
    """What *near* was asked for, or brought by itself, others shall bring."""
    del state.links[near.link]
    if near.has_log:
        state.neighbours.remove(near)
        push.link_ended(state, near)
        pull.ask_again(state)


def link_silent(state: ReplicationState, near: Neighbour, now: float) -> list[Effect]:
    """
    The network takes nothing from us. With full buffers the link is cut: when the
    network is back they would come beside what others were asked for by then.
    With little in them it stays until it has been replaced, or goes on.
    """
    if near.busy:
        return [*end_link(state, near, "silent", now), Count("links.cut")]
    return [*state.overlay.renew(near.peer)]


def end_stalled(state: ReplicationState, now: float) -> list[Effect]:
    """End links over which nothing has moved for too long, though it should."""
    stalled = [
        near
        for near in state.neighbours
        if now - near.moved >= state.config.stall_after and (near.busy or near.requests)
    ]
    effects: list[Effect] = []
    for near in stalled:
        effects += [*end_link(state, near, "stalled", now), Count("links.stalled")]
    return effects


def end_spare(state: ReplicationState, now: float) -> list[Effect]:
    """End one link of too many, while nothing is fetched over it."""
    near = state.link_to(state.overlay.spare())
    if near is None or near.outbox or any(one.requests for one in state.neighbours):
        return []
    return end_link(state, near, "spare", now)


def leave(state: ReplicationState, now: float) -> list[Effect]:
    """End all links, and dial and take no more."""
    state.overlay.leaving = True
    effects: list[Effect] = []
    for near in list(state.links.values()):
        effects += end_link(state, near, "leaving", now)
    return effects


def send_over_links(state: ReplicationState, wish: SendOverLinks) -> list[Effect]:
    """Membership's frames go at once, whatever is under way on a link."""
    return [
        SendFrames(near.link, (wish.frame,))
        for near in state.links.values()
        if near.peer != wish.but and (not wish.to or near.peer in wish.to)
    ]
