"""
The ``Peer`` of a device in a team, which has two more state machines.

The team state machine maintains the roster and the cluster key. The others follow the
roster through ``RosterChanged``. Admission holds back each new link until its peer is
known to be on the roster.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, get_args

from gossipchat.base.memory import MemoryUsage
from gossipchat.gossip import effects
from gossipchat.gossip.effects import Moment, Notify
from gossipchat.gossip.membership.events import SendPacket
from gossipchat.gossip.membership.machine import Membership
from gossipchat.gossip.replication.events import FrameReceived
from gossipchat.gossip.replication.machine import Replication
from gossipchat.gossip.routing.machine import Routing
from gossipchat.gossip.wire.frames import AdmissionFrame, InviteFrame, TeamFrame
from gossipchat.member.peer import (
    CHAT,
    FILES,
    MEMBERSHIP,
    REPLICATION,
    ROUTING,
    TEAM,
    Effect,
    Event,
    Peer,
)
from gossipchat.team.admission import events as admission
from gossipchat.team.admission.machine import EvidenceOffer, LinkAdmission
from gossipchat.team.roster.events import RosterChanged
from gossipchat.team.sync import events as team_events
from gossipchat.team.sync.machine import TeamMachine

if TYPE_CHECKING:
    from gossipchat.chat.files.machine import FileTransfers
    from gossipchat.chat.machine import Chat

ADMISSION = "admission"

ROSTER_FOLLOWERS = (CHAT, REPLICATION, MEMBERSHIP, ROUTING, ADMISSION, FILES)
"""The state machines that handle ``RosterChanged``, in the order of delivery. Chat must
know the new roster before replication reports which of a removed device's entries are
still valid."""

INTERCEPTED = frozenset(get_args(admission.Intercepted))


class TeamPeer(Peer):
    """The complete protocol logic of a team's device. See ``Peer`` for the rest."""

    team: TeamMachine

    def __init__(
        self,
        team: TeamMachine,
        membership: Membership,
        replication: Replication,
        chat: Chat | None,
        routing: Routing | None = None,
        files: FileTransfers | None = None,
    ) -> None:
        super().__init__(membership, replication, chat, routing, files)
        self.team = team
        self._admission = LinkAdmission(team)

    def memory_usage(self) -> list[MemoryUsage]:
        """Return the memory usage of every table of the state machines."""
        return [*super().memory_usage(), *self.team.memory_usage()]

    def handle(self, event: Event, moment: Moment) -> list[Effect]:
        """Handle an event, and return the resulting effects in execution order."""
        if type(event) in INTERCEPTED:
            return self._deliver(event, moment, ADMISSION)
        return super().handle(event, moment)

    def _owner_of(self, event: object) -> str:
        if isinstance(event, team_events.TeamEvent):
            return TEAM
        return super()._owner_of(event)

    def _run(self, machine: str, event: Any, moment: Moment) -> Sequence[object]:
        if machine == TEAM:
            return self.team.handle(event, moment.now)
        if machine == ADMISSION:
            return self._admission.handle(event, moment.now)
        return super()._run(machine, event, moment)

    def _route(self, source: str, effect: Any, moment: Moment) -> list[Effect]:
        match effect:
            case SendPacket() if self.team.is_removed:
                return []
            case team_events.OfferStatementsRequest():
                return self._deliver(effect, moment, TEAM)
            case RosterChanged():
                followed = self._deliver(effect, moment, *ROSTER_FOLLOWERS)
                return [*followed, Notify(effect)]
            case admission.Release(event):
                return super().handle(event, moment)
            case effects.RequestCompleted(EvidenceOffer()) | effects.RequestRejected(
                EvidenceOffer()
            ):
                return self._deliver(effect, moment, ADMISSION)
        return super()._route(source, effect, moment)

    def _receive_frame(self, event: FrameReceived, moment: Moment) -> list[Effect]:
        frame = event.frame
        if isinstance(frame, AdmissionFrame):
            return self._deliver(event, moment, ADMISSION)
        if not isinstance(frame, InviteFrame | TeamFrame):
            return super()._receive_frame(event, moment)
        peer = self.replication.peer_on(event.link)
        if peer is None:
            # The link closed after the frame was read, or has not been admitted.
            return []
        if isinstance(frame, InviteFrame):
            return [Notify(effects.InviteFrameReceived(peer=peer, frame=frame))]
        for_team = team_events.TeamFrameReceived(peer=peer, frame=frame)
        return self._deliver(for_team, moment, TEAM)
