"""Send and receive Serf's user events and queries, which are spread by gossip."""

from collections import deque
from collections.abc import Callable, Mapping, Sequence

from twisted.internet.defer import Deferred

from gossipchat.base.errors import UsageError
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import NodeName
from gossipchat.cluster.member.async_utils import Unsubscribe, Watchers
from gossipchat.cluster.member.changes import UserEvent
from gossipchat.cluster.member.driver import Driver
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.events import QueryReply
from gossipchat.cluster.membership.machine import Membership
from gossipchat.cluster.wire.serf import QueryResponse, encode_serf

MAX_EVENTS = 128
"""Number of recent user events that are retained. Each fits in one packet."""


class QueryService:
    """An open member's user events and queries. ``report`` gets each event last."""

    def __init__(
        self,
        membership: Membership,
        driver: Driver,
        report: Callable[[UserEvent], None],
    ) -> None:
        self._membership = membership
        self._driver = driver
        self._report = report
        self._event_watchers: Watchers[UserEvent] = Watchers()
        self._recent_events: deque[UserEvent] = deque(maxlen=MAX_EVENTS)

    def send_event(
        self, name: str, payload: bytes, coalesce: bool = True
    ) -> Deferred[UserEvent]:
        """
        Broadcast a user event to all members.

        Args:
            name: The event's name.
            payload: The event's content.
            coalesce: Whether a Serf agent may skip this event in favor of a newer one
                with the same name.

        Returns:
            A Deferred that fires with the event once it has been queued for gossip. In
            a burst, that waits until the cluster has spread the earlier events.
        """
        request = events.UserEventRequest(
            request_id=object(), name=name, payload=payload, coalesce=coalesce
        )
        return self._driver.request(request).addCallback(
            lambda ltime: UserEvent(
                ltime=ltime,
                name=name,
                payload=payload,
                received_ms=wall_ms(),
                coalesce=coalesce,
            )
        )

    def recent_events(self) -> list[UserEvent]:
        """Return the most recently received user events, oldest first."""
        return list(self._recent_events)

    def watch_events(self, watcher: Callable[[UserEvent], None]) -> Unsubscribe:
        """Call a watcher with each user event, including those sent by this member."""
        return self._event_watchers.add(watcher)

    def receive_event(self, received: events.UserEventReceived) -> None:
        """Retain a user event, and report it."""
        event = UserEvent(
            ltime=received.ltime,
            name=received.name,
            payload=received.payload,
            received_ms=wall_ms(),
            coalesce=received.coalesce,
        )
        self._recent_events.append(event)
        self._event_watchers.notify(event)
        self._report(event)

    def send_query(
        self,
        name: str,
        payload: bytes,
        timeout: float | None,
        on_reply: Callable[[QueryReply], None],
        names: Sequence[str] = (),
        tags: Mapping[str, str] | None = None,
        *,
        acks: bool = True,
        relay_factor: int = 0,
    ) -> Deferred[events.QueryResult]:
        """
        Send a Serf query and collect the replies.

        Args:
            name: The query's name.
            payload: The query's content.
            timeout: Seconds to wait, or None for Serf's default for this cluster size.
            on_reply: Called with each ack and each response.
            names: If not empty, only the members with these names are queried.
            tags: If given, only members whose tags match all of these regular
                expressions (in Go's syntax) are queried.
            acks: Whether members acknowledge the query as soon as they receive it.
            relay_factor: The number of other members that also relay each reply.

        Returns:
            A Deferred that fires when every member in ``names`` has responded, or else
            when the timeout has passed.
        """
        request = events.QueryRequest(
            request_id=object(),
            name=name,
            payload=payload,
            timeout=timeout,
            names=tuple(NodeName(member_name) for member_name in names),
            tags=tuple((tags or {}).items()),
            acks=acks,
            relay_factor=relay_factor,
        )
        return self._driver.request(request, on_reply)

    def respond(self, query: events.QueryReceived, payload: bytes) -> None:
        """Respond to a query, or raise ``UsageError`` if the payload is too large."""
        config = self._membership.state.config
        limit = config.query_response_size_limit - _response_overhead(
            query, self._membership.name
        )
        if len(payload) > limit:
            raise UsageError(f"a query response can be at most {limit} bytes")
        self._driver.feed(events.LocalQueryResponse(query=query.query, payload=payload))


def _response_overhead(query: events.QueryReceived, sender: NodeName) -> int:
    """Return the bytes that a response to the given query needs beside its payload."""
    # The sample is long enough to need the same length prefix as the largest payload.
    sample_payload = bytes(256)
    ltime, query_id = query.query
    sample = QueryResponse(
        ltime=ltime, id=query_id, sender=sender, flags=0, payload=sample_payload
    )
    return len(encode_serf(sample)) - len(sample_payload)
