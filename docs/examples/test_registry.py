"""A test of a service that uses the library: real members, in one process."""

import asyncio

from gossipchat import ChangeKind, Cluster


async def two_members() -> None:
    async with Cluster(name="web-1", tags={"web": "10.0.0.1"}, profile="local") as one:
        changes = one.changes()
        two = Cluster(seeds=[str(one.address)], name="web-2", profile="local")
        await two.start()
        await two.joined()
        assert [member.name for member in two.members()] == ["web-1", "web-2"]
        assert two.members()[0].tags["web"] == "10.0.0.1"

        await two.stop()  # as if its process were killed
        while (change := await anext(changes)).kind is not ChangeKind.FAILED:
            pass
        assert change.member.name == "web-2"


def test_a_failed_member_is_told_of() -> None:
    asyncio.run(asyncio.wait_for(two_members(), 20))
