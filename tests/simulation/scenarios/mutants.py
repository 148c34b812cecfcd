"""
Nodes with one rule broken each: whoever checks the promises must notice.

They are handed to the simulator as a ``Species`` or a setting; nothing that ships
knows of them.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from gossipchat.chat import events as chat
from gossipchat.chat.incoming import messages_of
from gossipchat.chat.machine import Chat
from gossipchat.chat.state import LogView
from gossipchat.effects import (
    BatchesArrived,
    BatchesNotPersisted,
    BatchesPersisted,
    Moment,
    Notify,
    RequestCompleted,
)
from gossipchat.log.batch import Batch
from gossipchat.log.feed import Author
from gossipchat.membership import events as membership
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.machine import Membership
from gossipchat.replication import events as replication
from gossipchat.replication.machine import Replication
from gossipchat.types import AuthorKey, EntryId, FeedId
from gossipchat.wire.datagrams import DigestDatagram, SendDatagram
from gossipchat.wire.frames import Batches, Digest, Frame, Have
from gossipchat.wire.memberlist import Ack, Dead, PushPull, Suspect
from simulator.cluster import Components
from simulator.links import SimulatedLinks


@dataclass(frozen=True)
class Mutant:
    """How a disaster's nodes differ from those that ship."""

    species: Components = field(default_factory=Components)
    config: MembershipConfig | None = None
    caught: int = 0
    """A seed that was the first to catch it once: tried before all others."""


# --- membership -------------------------------------------------------------------


class NeverRefutes(Membership):
    """Is deaf to what others say of it."""

    def handle(self, event: membership.Event, now: float) -> list[membership.Effect]:
        match event:
            case membership.PacketReceived(source, messages):
                kept = tuple(each for each in messages if not self._accused_by(each))
                event = membership.PacketReceived(source, kept)
            case (
                membership.StreamReceived(message=PushPull() as told)
                | membership.StreamResponseReceived(message=PushPull() as told)
            ):
                others = tuple(one for one in told.nodes if one.name != self.name)
                event = replace(event, message=replace(told, nodes=others))
        return super().handle(event, now)

    def _accused_by(self, message: object) -> bool:
        return isinstance(message, Suspect | Dead) and message.node == self.name


class BuriesWhomItSuspects(Membership):
    """One lost packet is enough: asks nobody, tries nothing else, waits for nothing."""

    def handle(self, event: membership.Event, now: float) -> list[membership.Effect]:
        match event:
            case membership.StreamResponseReceived(_, Ack()):
                return []
        effects = super().handle(event, now)
        for effect in list(effects):
            match effect:
                case Notify(membership.MemberChanged(member)):
                    if member.status is membership.Status.SUSPECT:
                        effects += self._bury(member, now)
        return effects

    def _bury(self, member: membership.Member, now: float) -> list[membership.Effect]:
        dead = Dead(member.incarnation, member.name, self.name)
        packet = membership.PacketReceived(member.address, (dead,))
        return super().handle(packet, now)


# --- chat -------------------------------------------------------------------


class ShowsBeforeDisk(Chat):
    """Shows what others say while it is on its way to the disk."""

    def handle(self, event: chat.Event, moment: Moment) -> list[chat.Effect]:
        effects: list[chat.Effect] = []
        for effect in super().handle(event, moment):
            match effect:
                case chat.Persist(is_local=False):
                    shown = [
                        x for each in effect.batches for x in messages_of(each, 0, 0)
                    ]
                    effects += [chat.Deliver(tuple(shown)), effect]
                case chat.Deliver() if not isinstance(event, chat.SayRequest):
                    pass
                case _:
                    effects.append(effect)
        return effects


class AnswersBeforeDisk(Chat):
    """Says that a line is said when it goes to the disk."""

    def handle(self, event: chat.Event, moment: Moment) -> list[chat.Effect]:
        effects = super().handle(event, moment)
        going = [each for each in effects if isinstance(each, chat.Persist)]
        for batch in going:
            if batch.is_local and isinstance(event, chat.SayRequest):
                run = batch.batches[-1].batch
                effects.append(
                    RequestCompleted(event.request_id, EntryId(*run.feed, run.last))
                )
        return effects


class TrustsAFullDisk(Chat):
    """Takes a failed write for a good one."""

    def handle(self, event: chat.Event, moment: Moment) -> list[chat.Effect]:
        if isinstance(event, chat.PersistFailed):
            event = chat.Persisted(event.number, 1)
        return super().handle(event, moment)


class ShowsItsOwnAlone(Chat):
    """Keeps what others say, and shows none of it."""

    def __init__(self, author: Author, *args: Any, **named: Any) -> None:
        super().__init__(author, *args, **named)
        self._me = author.feed.author

    def handle(self, event: chat.Event, moment: Moment) -> list[chat.Effect]:
        effects = super().handle(event, moment)
        return [_of_author(each, self._me) for each in effects]


def _of_author(effect: chat.Effect, me: AuthorKey) -> chat.Effect:
    if not isinstance(effect, chat.Deliver):
        return effect
    return chat.Deliver(tuple(line for line in effect.messages if line.id.author == me))


class ReceiptsBeforeDisk(Chat):
    """Tells authors that it has what is only on its way to the disk."""

    def __init__(self, *args: Any, **named: Any) -> None:
        self._come: dict[FeedId, int] = {}
        super().__init__(*args, **named)

    def handle(self, event: chat.Event, moment: Moment) -> list[chat.Effect]:
        effects = super().handle(event, moment)
        if isinstance(event, BatchesArrived):
            self._come |= {run.feed: run.last for run in event.batches}
            effects += self.receipts.handle_persisted(self._come)
        return effects

    def _persisted_up_to(self, feed: FeedId) -> int:
        return max(super()._persisted_up_to(feed), self._come.get(feed, 0))


class SaysNothingTwice(Chat):
    """Takes "ok" for a repetition when it has said "ok" before."""

    def __init__(self, *args: Any, **named: Any) -> None:
        super().__init__(*args, **named)
        self._ids: dict[str, EntryId] = {}
        self._texts: dict[object, str] = {}

    def handle(self, event: chat.Event, moment: Moment) -> list[chat.Effect]:
        if isinstance(event, chat.SayRequest):
            if event.text in self._ids:
                return [RequestCompleted(event.request_id, self._ids[event.text])]
            self._texts[event.request_id] = event.text
        effects = super().handle(event, moment)
        for effect in effects:
            if isinstance(effect, RequestCompleted):
                self._ids[self._texts[effect.request_id]] = effect.result
        return effects


class OrdersByWallClock(Chat):
    """Its clock does not follow what it reads."""

    def handle(self, event: chat.Event, moment: Moment) -> list[chat.Effect]:
        if isinstance(event, chat.SayRequest):
            self._state.clock.value = 0
        return super().handle(event, moment)


class WaitsForNoQuestion(Chat):
    """Believes that it has whatever an answer names."""

    def __init__(self, *values: Any, log: Any, **more: Any) -> None:
        super().__init__(*values, log=HoldsAll(log), **more)


class HoldsAll:
    """A log that says of every entry that it is held."""

    def __init__(self, log: LogView) -> None:
        self.contiguous_end, self.with_current_feed = (
            log.contiguous_end,
            log.with_current_feed,
        )
        self.registers_of, self.feeds_of = log.registers_of, log.feeds_of

    def holds(self, entry: EntryId) -> bool:
        return True


# --- feeds and broadcast ----------------------------------------------------


class UsesOneEpoch(Author):
    """Draws no epoch of its own for each start."""

    def __init__(self, key: Ed25519PrivateKey, epoch: int) -> None:
        super().__init__(key, 7)


Change = Callable[[Replication, Frame], Frame | None]


def sending(change: Change) -> type[Replication]:
    """A broadcast whose frames go through *change* (None: are not sent)."""

    class Changed(Replication):
        def handle(
            self, event: replication.Event, now: float
        ) -> list[replication.Effect]:
            return [self._changed(each) for each in super().handle(event, now)]

        def _changed(self, effect: replication.Effect) -> replication.Effect:
            if not isinstance(effect, replication.SendFrames):
                return effect
            changed = [change(self, frame) for frame in effect.frames]
            kept = tuple(frame for frame in changed if frame is not None)
            return replace(effect, frames=kept)

    return Changed


def not_the_past(node: Replication, frame: Frame) -> Frame | None:
    """Tells nobody what it has."""
    return None if isinstance(frame, Have) and not frame.fresh else frame


def no_runs_of_others(node: Replication, frame: Frame) -> Frame | None:
    """Passes on nothing."""
    if not isinstance(frame, Batches):
        return frame
    runs = [
        each
        for each in frame.batches
        if Batch.parse(each).signed.author == node.local_key
    ]
    return Batches(tuple(runs)) if runs else None


class ComparesNoDigests(Replication):
    """What was missed once is missed: nobody looks for it later."""

    def handle(self, event: replication.Event, now: float) -> list[replication.Effect]:
        effects = super().handle(event, now)
        return [each for each in effects if not self._compares(each)]

    def _compares(self, effect: replication.Effect) -> bool:
        match effect:
            case replication.SendFrames(_, frames):
                return any(
                    isinstance(one, Digest) and one.wants_reply for one in frames
                )
            case SendDatagram(_, datagram):
                return isinstance(datagram, DigestDatagram)
        return False


class ClaimsMoreThanItHas(Replication):
    """Counts as held what could not be written, and tells others so."""

    def handle(self, event: replication.Event, now: float) -> list[replication.Effect]:
        if isinstance(event, BatchesNotPersisted):
            event = BatchesPersisted(event.batches)
        return super().handle(event, now)


class EndsWithoutAWord(SimulatedLinks):
    """Closes links as if it had died."""

    def close(self, number: int, reason: str) -> None:
        """Close; the other side is not told why."""
        end = self._ends.pop(number, None)
        if end is not None:
            end.is_open = False
            self._transmit(end, 0.0, lambda: self._connection_lost(end.remote))


ASLEEP = MembershipConfig(probe_interval=1e6, confirm_crashes=False)

MUTANTS = {
    "never refutes": Mutant(Components(membership=NeverRefutes), caught=23),
    "buries whom it suspects": Mutant(
        Components(membership=BuriesWhomItSuspects), MembershipConfig(indirect_checks=0)
    ),
    "looks after nobody": Mutant(config=ASLEEP, caught=1),
    "waits to be asked after a cut": Mutant(
        config=MembershipConfig(reconnect_pings=0.0, heal=False), caught=14
    ),
    "shows before it is on disk": Mutant(Components(chat=ShowsBeforeDisk)),
    "shows its own alone": Mutant(Components(chat=ShowsItsOwnAlone)),
    "receipts before it is on disk": Mutant(Components(chat=ReceiptsBeforeDisk)),
    "answers before it is on disk": Mutant(Components(chat=AnswersBeforeDisk)),
    "trusts a full disk": Mutant(Components(chat=TrustsAFullDisk)),
    "says nothing twice": Mutant(Components(chat=SaysNothingTwice)),
    "orders by wall clock": Mutant(Components(chat=OrdersByWallClock), caught=51),
    "waits for no question": Mutant(Components(chat=WaitsForNoQuestion)),
    "uses an epoch again": Mutant(Components(author=UsesOneEpoch)),
    "tells nobody of the past": Mutant(Components(replication=sending(not_the_past))),
    "compares no digests": Mutant(Components(replication=ComparesNoDigests), caught=25),
    "passes on nothing": Mutant(
        Components(replication=sending(no_runs_of_others)), caught=1
    ),
    "claims more than it has": Mutant(Components(replication=ClaimsMoreThanItHas)),
    "ends links without a word": Mutant(Components(links=EndsWithoutAWord), caught=2),
}
