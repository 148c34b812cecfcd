"""An example of testing with real cluster members in a single process."""

import asyncio

from gossipchat import ChangeKind, Cluster


async def join_and_crash() -> None:
    """
    Join a second member to the first, crash it, and wait until it is seen to fail.
    """
    tags = {"web": "10.0.0.1"}
    async with Cluster(name="web-1", tags=tags, profile="local") as first:
        changes = first.changes()
        second = Cluster(seeds=[str(first.address)], name="web-2", profile="local")
        await second.start()
        await second.joined()
        assert [member.name for member in second.members()] == ["web-1", "web-2"]
        assert second.members()[0].tags["web"] == "10.0.0.1"

        # To the other members, this looks as if the process had been killed.
        await second.abort()
        change = await anext(changes)
        while change.kind is not ChangeKind.FAILED:
            change = await anext(changes)
        assert change.member.name == "web-2"


def test_crashed_member_is_reported_as_failed() -> None:
    """The scenario runs with a timeout, so a missed failure cannot hang the test."""
    asyncio.run(asyncio.wait_for(join_and_crash(), timeout=20))
