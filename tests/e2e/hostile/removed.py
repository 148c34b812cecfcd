"""A modified program that runs on a copy of a removed device's data directory."""

from contextlib import suppress
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.base.types import NodeName
from gossipchat.chat.node.datadir.team_files import read_team
from gossipchat.chat.team.roster.statements import Team
from gossipchat.chat.team.sync.keys import ClusterKey
from gossipchat.cluster.member.data_dir import read_identity
from gossipchat.cluster.member.net.connections import team_key
from gossipchat.cluster.membership.identity import IDENTITY_TAG, identity_tag
from gossipchat.cluster.wire import frames
from gossipchat.cluster.wire.keyring import KeyRing
from gossipchat.cluster.wire.memberlist import OUR_VSN, Alive, Dead, encode
from gossipchat.cluster.wire.serf import encode_tags
from testbed.lab import NodeProcess
from testbed.lab.fake_member import FakeMember
from tests.e2e.hostile.link import LinkClosedError, RawLink


class RemovedDevice(FakeMember):
    """An attacker who has all the keys and state that a removed device had."""

    def __init__(self, name: str, data: Path) -> None:
        stored = read_team(data)
        assert stored is not None
        self.name = NodeName(name)
        self.identity = read_identity(data)
        self.statements = stored.statements
        self._team = Team.from_recovery_key(stored.recovery_public_key)
        secrets = [ClusterKey.parse(self._team, key).secret for key in stored.keys]
        super().__init__(KeyRing(secrets))

    def force_link(
        self, node: NodeProcess, identity: Ed25519PrivateKey
    ) -> list[frames.Frame]:
        """
        Open a link as if still in the team, request data, and return the node's frames.
        """
        demands: list[frames.Frame] = [
            frames.Verdict(is_admitted=True),
            frames.RosterDigest(digest=bytes(32)),
            frames.RosterQuery(after=bytes(32), through=b"\xff" * 32, held=b""),
            frames.Digest(hashes=bytes(frames.BUCKET_HASH_BYTES), wants_reply=True),
            frames.Claims(messages=(encode(self._alive()),)),
            frames.Evidence(statements=self.statements),
        ]
        received: list[frames.Frame] = []
        with RawLink(
            node.socket_address,
            identity=identity,
            name=self.name,
            cluster_key=team_key(self._team.id, b"link"),
            is_team=True,
            on_frame=received.append,
        ) as link:
            with suppress(LinkClosedError):
                link.send(b"".join(map(frames.encode_frame, demands)))
            link.wait_until_closed()
        return received

    def gossip_lies(self, node: NodeProcess, victim: str) -> None:
        """Gossip that this device is alive, and that another member has left."""
        name = NodeName(victim)
        self.send_packet(node.address, self._alive())
        self.send_packet(node.address, Dead(incarnation=100, node=name, by=name))

    def _alive(self) -> Alive:
        meta = encode_tags({IDENTITY_TAG: identity_tag(self.identity, self.name, b"")})
        return Alive(100, self.name, self.address, meta, OUR_VSN)
