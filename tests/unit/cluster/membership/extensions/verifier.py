"""A node that is chosen to verify suspicions."""

from collections.abc import Sequence

from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.events import (
    OpenStream,
    StreamFailed,
    StreamResponseReceived,
)
from gossipchat.cluster.wire.memberlist import Ack
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import BOB, EVE, Harness, suspect

VERIFIER_CONFIG = b.quiet_config(probe_interval=900.0)
"""The default settings, with probes so rare that they do not interfere."""

OTHERS = (EVE, "ann", "joe")
"""With the node under test, these make four members, so all of them are verifiers."""


class Verifier(Harness):
    """
    A test node that has just learned that Bob is suspected and cannot reach him.

    Args:
        accuser: The member that suspects Bob.
        others: The other members of the cluster.
        unresponsive: The members that, like Bob, do not ack pings.
        config: The membership settings.
    """

    def __init__(
        self,
        accuser: str = EVE,
        others: Sequence[str] = OTHERS,
        unresponsive: Sequence[str] = (),
        config: MembershipConfig = VERIFIER_CONFIG,
    ) -> None:
        super().__init__(config, auto_ack=True)
        self.tcp_pings_succeed = False
        self.start().add_nodes(BOB, *others)
        self.unresponsive = {b.address_of(name) for name in (BOB, *unresponsive)}
        self.receive(suspect(BOB, by=accuser))

    def handle(self, event: events.Event) -> b.Effects:
        effects = super().handle(event)
        for opened in effects.of(OpenStream):
            if self.tcp_pings_succeed:
                self.handle(StreamResponseReceived(opened.stream, Ack(1)))
            else:
                self.handle(StreamFailed(opened.stream, "timed out"))
        return effects
