"""
The ``Peer`` of a device in a team, which has two more state machines.

The team state machine maintains the roster and the cluster key. The others follow the
roster through ``RosterChanged``. Admission holds back each new link until its peer is
known to be on the roster.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, get_args

from gossipchat.chat.node.machines import CHAT, FILES, TEAM
from gossipchat.chat.team.admission import events as admission
from gossipchat.chat.team.admission.machine import EvidenceOffer, LinkAdmission
from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.chat.team.sync import events as team_events
from gossipchat.chat.team.sync.machine import TeamMachine
from gossipchat.cluster import effects
from gossipchat.cluster.effects import Moment, Notify
from gossipchat.cluster.member.peer import (
    MEMBERSHIP,
    REPLICATION,
    ROUTING,
    TRANSFERS,
    Effect,
    Event,
    Part,
    Peer,
    without_wall_time,
)
from gossipchat.cluster.membership.events import SendPacket
from gossipchat.cluster.membership.machine import Membership
from gossipchat.cluster.replication.events import FrameReceived
from gossipchat.cluster.replication.machine import Replication
from gossipchat.cluster.routing.machine import Routing
from gossipchat.cluster.wire.frames import AdmissionFrame, InviteFrame, TeamFrame

ADMISSION = "admission"

ROSTER_FOLLOWERS = (CHAT, REPLICATION, MEMBERSHIP, ROUTING, ADMISSION, TRANSFERS, FILES)
"""The state machines that handle ``RosterChanged``, in the order of delivery. Chat must
know the new roster before replication reports which of a removed device's entries are
still valid."""

INTERCEPTED = frozenset(get_args(admission.Intercepted))


class TeamPeer(Peer):
    """The complete protocol logic of a team's device. See ``Peer`` for the rest."""

    def __init__(
        self,
        team: TeamMachine,
        membership: Membership,
        replication: Replication,
        routing: Routing | None = None,
        parts: Sequence[Part] = (),
    ) -> None:
        super().__init__(membership, replication, routing, parts)
        self._team = team
        self.add(
            Part(
                name=TEAM,
                machine=team,
                handle=without_wall_time(team.handle),
                receives=get_args(team_events.TeamEvent),
                observes=(effects.Started, effects.LinkMade, effects.LinkLost),
                memory_usage=team.memory_usage,
            )
        )
        links = LinkAdmission(team)
        handle = without_wall_time(links.handle)
        self.add(Part(name=ADMISSION, machine=links, handle=handle))

    def handle(self, event: Event, moment: Moment) -> list[Effect]:
        """Handle an event, and return the resulting effects in execution order."""
        if type(event) in INTERCEPTED:
            return self._deliver(event, moment, ADMISSION)
        return super().handle(event, moment)

    def _route(self, source: str, effect: Any, moment: Moment) -> list[Effect]:
        match effect:
            case SendPacket() if self._team.is_removed:
                return []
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
