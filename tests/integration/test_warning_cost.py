"""Check that looking for warnings costs nothing for the members that are well."""

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.membership.events import PacketReceived
from gossipchat.cluster.membership.identity import IDENTITY_TAG, identity_tag
from gossipchat.cluster.wire.memberlist import OUR_VSN, Alive
from gossipchat.cluster.wire.serf import encode_tags
from tests.integration.nodes import NodeTestCase
from tests.line_counts import count_lines


def add_members(member: RunningMember, numbers: range) -> None:
    for number in numbers:
        name = NodeName(f"member-{number}")
        key = Ed25519PrivateKey.from_private_bytes(number.to_bytes(32))
        address = Address("127.0.0.1", number)
        meta = encode_tags({IDENTITY_TAG: identity_tag(key, name, b"")})
        alive = Alive(incarnation=1, node=name, address=address, meta=meta, vsn=OUR_VSN)
        member.driver.feed(PacketReceived(address, (alive,)))


class WarningCostTests(NodeTestCase):
    async def test_check_of_the_warnings_does_not_walk_the_member_list(self) -> None:
        member = (await self.start_service("anna")).member
        add_members(member, range(1, 11))
        member.warnings.list()
        with_few = count_lines(member.warnings.list)

        add_members(member, range(11, 101))

        self.assertEqual(len(member.members.all()), 101)
        self.assertEqual(count_lines(member.warnings.list), with_few)
