"""Tests for the tags that a node has, but does not advertise."""

from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.identity import ROUTE_TAG
from tests.unit.cluster.membership import builders as b


def test_route_tag_does_not_take_the_room_of_a_withheld_tag() -> None:
    node = b.idle_node()
    local = node.membership.state.local
    value = "x" * 300
    node.handle(events.TagsRequest(1, put={"web": value}, withheld=frozenset({"web"})))

    node.handle(events.AddressChanged(local.address, route="r" * 250))
    assert not {"web", ROUTE_TAG} & local.tags.keys()

    node.handle(events.TagsRequest(2, put={}, withheld=frozenset()))
    assert local.tags["web"] == value
