"""A stand-in for a Serf agent. ``tests/interop`` has the real one."""

from msgspec.structs import replace

from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.core.members import LocalNode
from gossipchat.cluster.membership.machine import Membership
from gossipchat.cluster.wire import serf
from gossipchat.cluster.wire.memberlist import NO_NAME, Message, PushPull


class SerfAgent(Membership):
    """
    A member that has no identity, and passes on intents as Serf does.

    It lists a member that is leaving as if it had joined, and adds one to the time of
    every leave that it merges. Everything else is gossipchat's own behavior toward
    agents.
    """

    @classmethod
    def like(cls, membership: Membership) -> "SerfAgent":
        """Create an agent with the name, address and settings of an unstarted node."""
        state = membership.state
        local = state.local_node
        return cls(
            LocalNode(
                name=local.name,
                address=local.address,
                key=local.key,
                started_ms=local.started_ms,
            ),
            state.config,
            state.rng,
            # No identity tag is signed for this label, so everyone looks like an agent.
            label=b"agent",
        )

    def handle(self, event: events.Event, now: float) -> list[events.Effect]:
        """Process an event, translating the push/pulls that come and go."""
        if isinstance(event, events.StreamReceived | events.StreamResponseReceived):
            event = replace(event, message=_as_received(event.message))
        return [
            replace(effect, message=_as_sent(effect.message))
            if isinstance(effect, events.OpenStream | events.RespondOnStream)
            else effect
            for effect in super().handle(event, now)
        ]


def _as_received(message: Message) -> Message:
    if not isinstance(message, PushPull):
        return message
    state = _serf_state(message)
    ltimes = dict(state.status_ltimes)
    for name in state.left_members:
        ltimes[name] += 1
    state = replace(state, status_ltimes=ltimes, leaving_ltimes={}, voucher=NO_NAME)
    return replace(message, user_state=serf.encode_serf(state))


def _as_sent(message: Message) -> Message:
    if not isinstance(message, PushPull):
        return message
    state = _serf_state(message)
    state = replace(
        state,
        status_ltimes=state.status_ltimes | state.leaving_ltimes,
        leaving_ltimes={},
        is_gossipchat=False,
        voucher=NO_NAME,
    )
    return replace(message, user_state=serf.encode_serf(state))


def _serf_state(message: PushPull) -> serf.SerfState:
    state = serf.decode_as(serf.SerfState, message.user_state)
    assert state is not None
    return state
