"""The hostile member, which joins a cluster under many identities and floods a node."""

from collections.abc import Iterable
from contextlib import suppress
from random import Random

from gossipchat.cluster.membership.identity import IDENTITY_TAG, identity_tag
from gossipchat.cluster.wire import frames
from gossipchat.cluster.wire.keyring import KeyRing
from gossipchat.cluster.wire.memberlist import OUR_VSN
from gossipchat.cluster.wire.packets import PacketCodec
from gossipchat.cluster.wire.serf import encode_tags
from testbed.lab import NodeProcess
from testbed.lab.fake_member import FakeMember
from tests.e2e.hostile import frames as hostile_frames
from tests.e2e.hostile.entries import Attacker, Target
from tests.e2e.hostile.link import LinkClosedError, RawLink

PACKETS_PER_TYPE = 10
"""Number of datagrams and Serf messages of each type that each identity sends."""


class HostileMember(FakeMember):
    """
    Many identities that share one socket, which acks pings for all of them.

    Args:
        node: The node to attack.
        target: What the attackers know about that node.
        cluster_key: The cluster's key.
        identities: The number of identities.
        seed: Determines everything that is sent, apart from timestamps.
    """

    def __init__(
        self,
        node: NodeProcess,
        target: Target,
        *,
        cluster_key: bytes,
        identities: int,
        seed: int,
    ) -> None:
        super().__init__(KeyRing([cluster_key]))
        self.attackers = [
            Attacker(number, target, Random(f"{seed}/{number}"))
            for number in range(identities)
        ]
        self._node = node
        self._cluster_key = cluster_key

    def join(self) -> None:
        """Make every identity a member of the cluster."""
        states = []
        for attacker in self.attackers:
            tag = identity_tag(attacker.signing_key, attacker.name, b"")
            meta = encode_tags({IDENTITY_TAG: tag})
            states.append(self.node_state(attacker.name, OUR_VSN, meta))
        self.push_pull(self._node.address, *states)

    def send_batches(self, attacker: Attacker, batches: Iterable[bytes]) -> None:
        """
        Send batches over an attacker's link, and wait until the node has handled them.

        The batches can be by any author. If the node closes the link, they are all sent
        again on a new link.
        """
        encoded = b"".join(
            frames.encode_frame(frames.Batches((batch,))) for batch in batches
        )
        self._node.lab.wait_for(lambda: self._deliver(attacker, encoded), timeout=300)

    def send_every_other_message(self, attacker: Attacker) -> None:
        """Send every type of frame and datagram, and Serf's events and queries."""
        frame_types = list(hostile_frames.FRAME_TYPES)
        attacker.rng.shuffle(frame_types)
        for cls in frame_types:
            # Each frame gets its own link, because some make the node close it.
            frame = hostile_frames.encoded_frame(attacker, cls, self.address)
            if cls is frames.Clock:
                with suppress(LinkClosedError), self._open_link(attacker) as link:
                    link.send(frame * 1000)
            else:
                self._deliver(attacker, frame)

        codec = PacketCodec(self._keyring)
        for _ in range(PACKETS_PER_TYPE):
            messages = [*hostile_frames.encoded_serf_messages(attacker, self.address)]
            for cls in hostile_frames.DATAGRAM_TYPES:
                messages.append(
                    hostile_frames.encoded_datagram(attacker, cls, self.address)
                )
            for message in messages:
                self.send_packet(self._node.address, codec.pack([message]))

    def _deliver(self, attacker: Attacker, encoded: bytes) -> bool:
        """Send frames on a new link, and return whether it stayed open."""
        try:
            with self._open_link(attacker) as link:
                link.send(encoded)
                link.wait_until_processed()
        except LinkClosedError:
            return False
        return True

    def _open_link(self, attacker: Attacker) -> RawLink:
        return RawLink(
            self._node.socket_address,
            identity=attacker.signing_key,
            name=attacker.name,
            cluster_key=self._cluster_key,
        )
