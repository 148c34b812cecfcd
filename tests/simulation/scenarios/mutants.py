"""
Mutants: nodes with one deliberate bug each, which the invariant checks must catch.

Each mutant is a subclass or a setting that is passed to the simulator. The production
code is never patched.
"""

from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import filterfalse
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from gossipchat.base.types import AuthorKey, EntryId, FeedId
from gossipchat.chat.model.bodies import text_of
from gossipchat.chat.protocol.core import events as chat
from gossipchat.chat.protocol.delivery.incoming import messages_of
from gossipchat.chat.protocol.machine import Chat
from gossipchat.chat.team.stored import StoredTeam
from gossipchat.chat.team.sync import events as team
from gossipchat.chat.team.sync.machine import TeamMachine
from gossipchat.cluster.effects import (
    BatchesArrived,
    BatchesNotPersisted,
    BatchesPersisted,
    CloseLink,
    Moment,
    Notify,
    RequestCompleted,
)
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import Author, FeedEnd, Segment
from gossipchat.cluster.membership import events as membership
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.machine import Membership
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.replication import events as replication
from gossipchat.cluster.replication.health import (
    WARNING_DELAY,
    Blockage,
    DeliveryHealth,
)
from gossipchat.cluster.replication.machine import Replication
from gossipchat.cluster.routing import events as routing
from gossipchat.cluster.routing.machine import Routing
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    DeliveryQuestion,
    SendDatagram,
)
from gossipchat.cluster.wire.frames import (
    Batches,
    Claims,
    Digest,
    Frame,
    Have,
    RosterDigest,
    Routed,
)
from gossipchat.cluster.wire.memberlist import Ack, Dead, Ping, PushPull, Suspect
from testbed.simulator.cluster import Components
from testbed.simulator.links import SimulatedLinks
from testbed.simulator.nat_scenarios import RELAY_SCRIPT
from testbed.simulator.scenarios import (
    CLOCK_SCRIPT,
    PAUSE_SCRIPT,
    Action,
    break_clocks,
    reply,
    say,
)


@dataclass(frozen=True)
class Mutant:
    """
    A node with a deliberate bug, given as the classes and settings that it overrides.
    """

    components: Components = field(default_factory=Components)
    config: MembershipConfig | None = None
    script: Mapping[Action, int] | None = None
    """The script to use, if the default one rarely catches this mutant."""
    known_seed: int = 0
    """A seed that has caught this mutant before. It is tried first to save time."""


# --- Team -----------------------------------------------------------------------------


class KeepsLinksToRemoved(TeamMachine):
    """A faulty team state machine that keeps its links to removed devices open."""

    def handle(self, event: team.Event, now: float) -> list[team.Effect]:
        effects = super().handle(event, now)
        return [effect for effect in effects if not isinstance(effect, CloseLink)]


class ReusesItsSecret(TeamMachine):
    """
    A faulty team state machine that reuses the cluster key's secret after a removal.
    """

    def __init__(
        self, identity: Ed25519PrivateKey, stored: StoredTeam, **kwargs: Any
    ) -> None:
        super().__init__(identity, stored, random_bytes=bytes)


class NeverComparesRosters(TeamMachine):
    """
    A faulty team state machine that ignores digests, and so misses lost statements.
    """

    def handle(self, event: team.Event, now: float) -> list[team.Effect]:
        match event:
            case team.TeamFrameReceived(frame=RosterDigest()):
                return []
        return super().handle(event, now)


# --- Membership -----------------------------------------------------------------------


class NeverRefutes(Membership):
    """A mutant that never refutes reports that it is suspect or dead."""

    def handle(self, event: membership.Event, now: float) -> list[membership.Effect]:
        match event:
            case membership.PacketReceived(messages=messages):
                harmless = tuple(filterfalse(self._is_accusation, messages))
                event = replace(event, messages=harmless)
            case membership.MembershipFrameReceived(frame=Claims() as frame):
                claims = (each for each in frame.short_claims if each.name != self.name)
                event = replace(event, frame=replace(frame, short_claims=tuple(claims)))
            case (
                membership.StreamReceived(message=PushPull() as push_pull)
                | membership.StreamResponseReceived(message=PushPull() as push_pull)
            ):
                others = tuple(
                    node for node in push_pull.nodes if node.name != self.name
                )
                event = replace(event, message=replace(push_pull, nodes=others))
        return super().handle(event, now)

    def _is_accusation(self, message: object) -> bool:
        return isinstance(message, Suspect | Dead) and message.node == self.name


class DeclaresSuspectsDead(Membership):
    """A mutant that ignores TCP acks, and declares suspects dead immediately."""

    def handle(self, event: membership.Event, now: float) -> list[membership.Effect]:
        match event:
            case membership.StreamResponseReceived(message=Ack()):
                return []
        effects = super().handle(event, now)
        for effect in list(effects):
            match effect:
                case Notify(MembersChanged(updates=updates)):
                    for member in (change.member for change in updates):
                        if member.status is membership.Status.SUSPECT:
                            effects += self._inject_dead_message(member, now)
        return effects

    def _inject_dead_message(
        self, member: membership.Member, now: float
    ) -> list[membership.Effect]:
        dead = Dead(incarnation=member.incarnation, node=member.name, by=self.name)
        return super().handle(membership.PacketReceived(member.address, (dead,)), now)


class NeverSeeksDeadMembers(Membership):
    """A mutant that neither pings nor rejoins dead members."""

    def handle(self, event: membership.Event, now: float) -> list[membership.Effect]:
        contacts = (membership.SendPacket, membership.OpenStream)
        dead = {each.address for each in self.state.members if not each.is_live}
        return [
            effect
            for effect in super().handle(event, now)
            if not (isinstance(effect, contacts) and effect.to in dead)
        ]


NO_FAILURE_DETECTION = MembershipConfig(probe_interval=1e6)
"""Settings under which a node notices only the crashes that break one of its links."""


# --- Chat -----------------------------------------------------------------------------


class DeliversBeforePersisting(Chat):
    """
    A mutant that delivers incoming messages before they have been written to disk.
    """

    def handle(self, event: chat.Event, moment: Moment) -> list[chat.Effect]:
        effects: list[chat.Effect] = []
        for effect in super().handle(event, moment):
            match effect:
                case chat.Persist(is_local=False):
                    messages = tuple(
                        message
                        for stored in effect.batches
                        for message in messages_of(stored, first_n=0, arrived_ms=0)
                    )
                    effects += [chat.Deliver(messages), effect]
                case chat.Deliver() if not isinstance(event, chat.SendRequest):
                    pass
                case _:
                    effects.append(effect)
        return effects


class AcknowledgesBeforePersisting(Chat):
    """A mutant that acknowledges a message before it has been written to disk."""

    def handle(self, event: chat.Event, moment: Moment) -> list[chat.Effect]:
        effects = super().handle(event, moment)
        if not isinstance(event, chat.SendRequest):
            return effects
        for effect in list(effects):
            if isinstance(effect, chat.Persist) and effect.is_local:
                batch = effect.batches[-1].batch
                entry_id = EntryId(*batch.feed, batch.last)
                effects.append(RequestCompleted(event.request_id, entry_id))
        return effects


class IgnoresWriteErrors(Chat):
    """A mutant that treats a failed disk write as a successful one."""

    def handle(self, event: chat.Event, moment: Moment) -> list[chat.Effect]:
        if isinstance(event, chat.PersistFailed):
            event = chat.Persisted(event.number, first_n=1)
        return super().handle(event, moment)


class DeliversOnlyLocalMessages(Chat):
    """A mutant that stores the messages of other nodes, but never delivers them."""

    def handle(self, event: chat.Event, moment: Moment) -> list[chat.Effect]:
        return list(map(self._drop_remote_messages, super().handle(event, moment)))

    def _drop_remote_messages(self, effect: chat.Effect) -> chat.Effect:
        if not isinstance(effect, chat.Deliver):
            return effect
        key = self._state.local_key
        local = (message for message in effect.messages if message.id.author == key)
        return chat.Deliver(tuple(local))


class StreamsNewestFirst(Chat):
    """A mutant that reverses the messages that one write appends to live streams."""

    def handle(self, event: chat.Event, moment: Moment) -> list[chat.Effect]:
        return [
            replace(effect, messages=effect.messages[::-1])
            if isinstance(effect, chat.DeliverNews) and effect.messages
            else effect
            for effect in super().handle(event, moment)
        ]


class StreamsInOrderOfArrival(Chat):
    """A mutant whose live streams do not wait for a sender's earlier messages."""

    def handle(self, event: chat.Event, moment: Moment) -> list[chat.Effect]:
        effects: list[chat.Effect] = []
        for effect in super().handle(event, moment):
            if not isinstance(effect, chat.DeliverNews):
                effects.append(effect)
            if isinstance(effect, chat.Deliver) and effect.messages:
                effects.append(
                    chat.DeliverNews(first_number=1, messages=effect.messages)
                )
        return effects


class SendsReceiptsBeforePersisting(Chat):
    """A mutant that sends a receipt for a batch before writing the batch to disk."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._received: dict[FeedId, Segment] = {}
        super().__init__(*args, **kwargs)

    def handle(self, event: chat.Event, moment: Moment) -> list[chat.Effect]:
        effects = super().handle(event, moment)
        if isinstance(event, BatchesArrived):
            self._received |= {batch.feed: Segment.of(batch) for batch in event.batches}
            effects += self.receipts.handle_persisted(self._received)
        return effects

    def _persisted_range(self, entry: EntryId) -> Segment | None:
        received = self._received.get(entry.feed)
        return None if received is None else replace(received, first=1)


class DeduplicatesByText(Chat):
    """A mutant that treats a message as a retry if an earlier one had the same text."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._id_by_text: dict[str, EntryId] = {}
        self._text_by_request: dict[Hashable, str] = {}

    def handle(self, event: chat.Event, moment: Moment) -> list[chat.Effect]:
        if isinstance(event, chat.SendRequest):
            if text_of(event.body) in self._id_by_text:
                return [
                    RequestCompleted(
                        event.request_id, self._id_by_text[text_of(event.body)]
                    )
                ]
            self._text_by_request[event.request_id] = text_of(event.body)
        effects = super().handle(event, moment)
        for effect in effects:
            if isinstance(effect, RequestCompleted):
                text = self._text_by_request[effect.request_id]
                self._id_by_text[text] = effect.result
        return effects


class OrdersByWallClock(Chat):
    """
    A mutant that ignores the keys that it has seen, and orders by wall time.
    """

    def handle(self, event: chat.Event, moment: Moment) -> list[chat.Effect]:
        if isinstance(event, chat.SendRequest):
            self._state.clock.value = 0
        return super().handle(event, moment)


class HidesMessagesFromTheFuture(Chat):
    """A mutant that stores a message but never shows it if its time is implausible."""

    def _write(
        self, batches: Sequence[chat.StoredBatch], *, is_local: bool
    ) -> list[chat.Effect]:
        return super()._write(list(map(self._censor, batches)), is_local=is_local)

    def _censor(self, stored: chat.StoredBatch) -> chat.StoredBatch:
        plausible = (each for each in stored.messages if each.claimed_ms is None)
        return replace(stored, messages=tuple(plausible))


class IgnoresDependencies(Chat):
    """
    A mutant that delivers a reply without waiting for the message that it answers.
    """

    def handle(self, event: chat.Event, moment: Moment) -> list[chat.Effect]:
        return list(map(self._exempt_replies, super().handle(event, moment)))

    def _exempt_replies(self, effect: chat.Effect) -> chat.Effect:
        if not isinstance(effect, chat.Persist):
            return effect
        parents = frozenset(
            message.reply_to.id
            for stored in effect.batches
            for message in stored.messages
            if message.reply_to is not None
        )
        return replace(effect, discarded_parents=parents)


# --- Feeds, replication and links -----------------------------------------------------


class ReusesEpoch(Author):
    """A mutant that writes its feed from the beginning again after a restart."""

    def __init__(
        self, key: Ed25519PrivateKey, epoch: int, resume: FeedEnd | None = None
    ) -> None:
        super().__init__(key, 7)


class _FiltersFrames(Replication):
    """Base class for mutants that change or drop outgoing frames."""

    def filter_frame(self, frame: Frame) -> Frame | None:
        raise NotImplementedError

    def handle(self, event: replication.Event, now: float) -> list[replication.Effect]:
        return list(map(self._filter_effect, super().handle(event, now)))

    def _filter_effect(self, effect: replication.Effect) -> replication.Effect:
        if not isinstance(effect, replication.SendFrames):
            return effect
        filtered = map(self.filter_frame, effect.frames)
        frames = tuple(frame for frame in filtered if frame is not None)
        return replace(effect, frames=frames)


class NeverAdvertisesHistory(_FiltersFrames):
    """A mutant that announces new batches, but never advertises older ones."""

    def filter_frame(self, frame: Frame) -> Frame | None:
        if isinstance(frame, Have) and not frame.fresh:
            return None
        return frame


class NeverForwards(_FiltersFrames):
    """A mutant that sends only its own batches, and never forwards other nodes'."""

    def filter_frame(self, frame: Frame) -> Frame | None:
        if not isinstance(frame, Batches):
            return frame
        local = tuple(
            encoded
            for encoded in frame.batches
            if Batch.parse(encoded).signed.author == self.local_key
        )
        return Batches(local) if local else None


class SkipsAntiEntropy(Replication):
    """A mutant that never compares digests, so that missed batches go unnoticed."""

    def handle(self, event: replication.Event, now: float) -> list[replication.Effect]:
        return list(filterfalse(_starts_comparison, super().handle(event, now)))


def _starts_comparison(effect: replication.Effect) -> bool:
    match effect:
        case replication.SendFrames(frames=frames):
            return any(
                isinstance(frame, Digest) and frame.wants_reply for frame in frames
            )
        case SendDatagram(_, datagram):
            return isinstance(datagram, DeliveryQuestion)
    return False


class AsksOnlyAboutItsOwnEntries(Replication):
    """A mutant that ignores stuck messages unless their author asks about them."""

    def handle(self, event: replication.Event, now: float) -> list[replication.Effect]:
        if isinstance(event, DatagramMessage):
            question = event.datagram
            if isinstance(question, DeliveryQuestion):
                own = (each for each in question.offers if each.author == event.sender)
                event = replace(event, datagram=replace(question, offers=tuple(own)))
        return super().handle(event, now)


class AsksAboutUnwrittenEntries(Replication):
    """A mutant that is off by one, and so waits for entries that do not exist."""

    def handle(self, event: replication.Event, now: float) -> list[replication.Effect]:
        if isinstance(event, DatagramMessage):
            question = event.datagram
            if isinstance(question, DeliveryQuestion):
                offers = tuple(
                    replace(each, bounds=(*each.bounds[:-1], each.bounds[-1] + 1))
                    for each in question.offers
                )
                event = replace(event, datagram=replace(question, offers=offers))
        return super().handle(event, now)


class NeverWarns(DeliveryHealth):
    """A mutant that reports no blockage."""

    def blockages(self) -> list[Blockage]:
        return []


class NeverWarnsBehindNat(DeliveryHealth):
    """A mutant that reports no blockage while it is relayed."""

    def blockages(self) -> list[Blockage]:
        return [] if self._is_relayed else super().blockages()


class AlwaysWarns(DeliveryHealth):
    """A mutant that names every live member."""

    def blockages(self) -> list[Blockage]:
        return [
            Blockage(
                peer=key,
                name=history.member.name,
                is_incoming=True,
                is_outgoing=True,
                seconds=WARNING_DELAY,
                can_store=True,
                fault=replication.LinkFault.UNKNOWN,
            )
            for key, history in self._histories.items()
        ]


class NeverStopsWarning(DeliveryHealth):
    """A mutant that keeps reporting its latest blockages."""

    _latest: Sequence[Blockage] = ()

    def blockages(self) -> list[Blockage]:
        self._latest = super().blockages() or self._latest
        return list(self._latest)


def with_delivery_health(health: type[DeliveryHealth]) -> Components:
    """Return the components of a node whose ``DeliveryHealth`` is replaced."""

    class Replaced(Replication):
        def __init__(self, *args: Any, **kwargs: Any) -> None:
            super().__init__(*args, **kwargs)
            self.health = health(self.state, self.overlay)

    return Components(replication=Replaced)


class AdvertisesUnwrittenBatches(Replication):
    """A mutant that advertises batches even if it could not write them to disk."""

    def handle(self, event: replication.Event, now: float) -> list[replication.Effect]:
        if isinstance(event, BatchesNotPersisted):
            event = BatchesPersisted(event.batches)
        return super().handle(event, now)


class ClosesWithoutReason(SimulatedLinks):
    """
    A mutant that closes links without a ``Close`` frame, which looks like a crash.
    """

    def close(self, number: int, reason: str) -> None:
        end = self._ends.pop(number, None)
        if end is not None:
            end.is_open = False
            self._transmit(end, 0.0, partial(self._connection_lost, end.remote))


# --- Routing --------------------------------------------------------------------------


class UsesOneRelay(Routing):
    """A mutant that sends a relayed member's packets only through its first relay."""

    first_relay: AuthorKey | None = None

    def handle(self, event: routing.Event, now: float) -> list[routing.Effect]:
        effects = super().handle(event, now)
        state = self.state
        if not state.relays or not isinstance(event, membership.SendPacket):
            return effects
        self.first_relay = self.first_relay or state.relays[0]
        return [
            effect
            for effect in effects
            if isinstance(effect, routing.SendIfRoom)
            and state.peers_by_link[effect.link] == self.first_relay
        ]


class NeverForwardsPackets(Routing):
    """
    A mutant that accepts links from relayed members, but never relays their packets.
    """

    def handle(self, event: routing.Event, now: float) -> list[routing.Effect]:
        match event:
            case routing.RoutingFrameReceived(frame=Routed(target=target)):
                if target != self.state.key:
                    return []
        return super().handle(event, now)


class VouchesForVanishedMembers(Routing):
    """
    A mutant that answers TCP pings for a relayed member even if the member is gone.
    """

    def handle(self, event: routing.Event, now: float) -> list[routing.Effect]:
        match event:
            case membership.OpenStream(stream=stream, to=to, message=Ping() as ping):
                if to.is_relayed:
                    ack = membership.StreamResponseReceived(stream, Ack(ping.seq_no))
                    return [routing.PassUp(ack)]
        return super().handle(event, now)


ROUTING_MUTANTS = {
    "never-forwards-packets": Mutant(Components(routing=NeverForwardsPackets)),
    "uses-one-relay": Mutant(Components(routing=UsesOneRelay), script=RELAY_SCRIPT),
    "vouches-for-vanished-members": Mutant(
        Components(routing=VouchesForVanishedMembers)
    ),
}
"""Mutants that behave correctly unless some members are behind NAT."""

TEAM_MUTANTS = {
    "keeps-links-to-removed-devices": Mutant(Components(team=KeepsLinksToRemoved)),
    "reuses-its-secret": Mutant(Components(team=ReusesItsSecret)),
    "never-compares-rosters": Mutant(Components(team=NeverComparesRosters)),
}
"""Mutants that behave correctly unless the roster changes."""

MUTANTS = {
    "never-refutes": Mutant(Components(membership=NeverRefutes), script=PAUSE_SCRIPT),
    "declares-suspects-dead": Mutant(
        Components(membership=DeclaresSuspectsDead),
        config=MembershipConfig(indirect_checks=0),
    ),
    "no-failure-detection": Mutant(config=NO_FAILURE_DETECTION, known_seed=1),
    "no-active-healing": Mutant(
        Components(membership=NeverSeeksDeadMembers), known_seed=1
    ),
    "delivers-before-persisting": Mutant(Components(chat=DeliversBeforePersisting)),
    "delivers-only-local-messages": Mutant(Components(chat=DeliversOnlyLocalMessages)),
    "streams-newest-first": Mutant(Components(chat=StreamsNewestFirst)),
    "streams-in-order-of-arrival": Mutant(
        Components(chat=StreamsInOrderOfArrival), known_seed=4
    ),
    "sends-receipts-before-persisting": Mutant(
        Components(chat=SendsReceiptsBeforePersisting)
    ),
    "acknowledges-before-persisting": Mutant(
        Components(chat=AcknowledgesBeforePersisting)
    ),
    "ignores-write-errors": Mutant(Components(chat=IgnoresWriteErrors)),
    "deduplicates-by-text": Mutant(Components(chat=DeduplicatesByText)),
    "orders-by-wall-clock": Mutant(
        Components(chat=OrdersByWallClock), script={say: 2, reply: 4, break_clocks: 1}
    ),
    "hides-messages-from-the-future": Mutant(
        Components(chat=HidesMessagesFromTheFuture), script=CLOCK_SCRIPT
    ),
    "ignores-dependencies": Mutant(
        Components(chat=IgnoresDependencies), script=CLOCK_SCRIPT, known_seed=5
    ),
    "reuses-epoch": Mutant(Components(author=ReusesEpoch)),
    "never-advertises-history": Mutant(
        Components(replication=NeverAdvertisesHistory), known_seed=3
    ),
    "skips-anti-entropy": Mutant(
        Components(replication=SkipsAntiEntropy), known_seed=42
    ),
    "never-forwards": Mutant(Components(replication=NeverForwards), known_seed=1),
    "advertises-unwritten-batches": Mutant(
        Components(replication=AdvertisesUnwrittenBatches)
    ),
    "closes-without-reason": Mutant(
        Components(links=ClosesWithoutReason), known_seed=2
    ),
}
