"""Tests for library members that use relays, over real sockets on loopback."""

from gossipchat import Status, UserEvent
from tests.integration.support import IntegrationTestCase, alive_names, wait_until


class RelayedMemberTests(IntegrationTestCase):
    async def test_relayed_members_exchange_queries_and_events_and_leave(self) -> None:
        relay = await self.start_member("relay")
        alice = await self.start_member("alice", relay, reachable="no")
        bob = await self.start_member("bob", relay, reachable="no")
        await wait_until(lambda: len(alive_names(alice)) == 3)

        relayed = [member.address.is_relayed for member in relay.members()]
        self.assertEqual(relayed, [True, True, False])
        self.assertEqual((await alice.status()).relays, ("relay",))
        self.assertEqual((await relay.status()).relay_clients, 2)

        reachability = await alice.reachability()
        self.assertEqual(reachability.acked, ("alice", "bob", "relay"))
        self.assertTrue((await relay.status()).counts["routing.forwarded"])

        events: list[UserEvent] = []
        bob.subscribe_events(events.append)
        await alice.event("deploy", b"v2")
        await wait_until(lambda: [event.payload for event in events] == [b"v2"])

        await bob.leave()
        await wait_until(lambda: alice.members()[1].status is Status.LEFT)
