"""Roster statements that only a team device with modified software would sign."""

from collections.abc import Iterable, Sequence

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.base.types import NodeName
from gossipchat.chat.team.roster.statements import (
    DeviceList,
    FormerDevice,
    RosterStatement,
    endorse_device,
    public_key_of,
    sign_consent,
)
from gossipchat.cluster.log.chains import CutoffTip
from gossipchat.cluster.member.net.connections import team_key
from gossipchat.cluster.wire import frames
from testbed.lab import NodeProcess
from testbed.simulator.encryption import encryption_key_for
from testbed.team_builder import TeamBuilder
from tests.e2e.hostile.link import RawLink


class HostileSigner:
    """An attacker who signs roster statements with a team member's primary device."""

    def __init__(self, team: TeamBuilder, name: str) -> None:
        self._team = team
        self._name = name
        self._key = team.identities[name]
        self._proof = team.proofs[name]
        self._grant = team.roster.people[self._proof.person].grant
        self._number = 0

    def invent_former_device(self, tips: Iterable[tuple[int, int]]) -> FormerDevice:
        """
        Build the record of a fake device that has been removed.

        ``tips`` holds the epoch and last valid sequence number of each of its feeds.
        """
        team = self._team.team
        key = Ed25519PrivateKey.generate()
        consent = sign_consent(team, key, encryption_key_for(key), self._proof.person)
        return FormerDevice(
            proof=endorse_device(
                team, self._key, self._proof, public_key_of(key), consent
            ),
            is_removed=True,
            tips=tuple(CutoffTip(epoch, seq, hash=bytes(32)) for epoch, seq in tips),
        )

    def device_list(
        self, former: Sequence[FormerDevice] = (), *, is_leaving: bool = False
    ) -> RosterStatement:
        """Sign a list of this person's devices that supersedes the previous list."""
        self._number += 1
        body = DeviceList(
            authority=self._grant,
            person=self._proof.person,
            number=self._number,
            devices=(self._proof,),
            former=tuple(former),
            leaving=() if is_leaving else None,
        )
        return RosterStatement.sign(self._team.team, self._key, body)

    def link_to(self, node: NodeProcess) -> RawLink:
        """Open a link, and wait until the node accepts it and sends the cluster key."""
        received: list[frames.Frame] = []
        link = RawLink(
            node.socket_address,
            identity=self._key,
            name=NodeName(self._name),
            cluster_key=team_key(self._team.team.id, b"link"),
            is_team=True,
            on_frame=received.append,
        )
        link.send(frames.encode_frame(frames.Verdict(is_admitted=True)))
        link.wait_until(
            lambda: any(isinstance(frame, frames.SignedKey) for frame in received)
        )
        return link
