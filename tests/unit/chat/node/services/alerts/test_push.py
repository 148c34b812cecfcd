"""Tests for push subscriptions whose push service never answers."""

from base64 import urlsafe_b64encode
from collections.abc import Callable
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from twisted.internet.defer import Deferred, execute
from twisted.internet.testing import MemoryReactorClock

from gossipchat.base.errors import RefusedError
from gossipchat.chat.node.services.alerts.push import EXPIRED, PushSubscription
from gossipchat.chat.node.services.alerts.web_push import (
    REQUEST_TIMEOUT,
    PushClient,
    PushError,
    SubscriptionGoneError,
)
from gossipchat.chat.node.services.messaging.attention import LastInput
from testbed.deferreds import result_of
from testbed.inline import InlineReactor
from tests.fakes import FakeNode
from tests.unit.chat.node.builders import outcome


class SilentNetwork(InlineReactor, MemoryReactorClock):
    """A reactor whose connection attempts never finish."""


class Browser:
    """A session of a node's owner."""

    def __init__(self) -> None:
        reactor = SilentNetwork()  # type: ignore[no-untyped-call]
        self.node = FakeNode(reactor=reactor)
        self.push = self.node.push
        result_of(self.node.accounts.create_browser_token(self.node.owner.id, "phone"))
        (session,) = self.node.accounts.sessions()
        self.session = session.id

    def subscribe(self, path: str) -> None:
        key = ec.derive_private_key(1, ec.SECP256R1()).public_key()
        point = key.public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
        subscription = PushSubscription(
            session=self.session,
            person=self.node.owner.id,
            endpoint=f"https://1.2.3.4/{path}",
            p256dh=urlsafe_b64encode(point).decode(),
            auth=urlsafe_b64encode(bytes(16)).decode(),
            shows_private_text=False,
        )
        result_of(self.push.subscribe(subscription))


def test_browser_that_has_unsubscribed_is_sent_nothing() -> None:
    browser = Browser()
    browser.subscribe("old")
    result_of(browser.push.unsubscribe(browser.session))

    with pytest.raises(RefusedError, match="no push subscription"):
        result_of(browser.push.send_test(browser.session))


@pytest.mark.parametrize("is_replaced", [False, True])
def test_failure_is_recorded_unless_its_subscription_has_been_replaced(
    is_replaced: bool,
) -> None:
    browser = Browser()
    browser.subscribe("old")
    results = outcome(browser.push.send_test(browser.session))

    if is_replaced:
        browser.subscribe("new")
    browser.node.clock.advance(REQUEST_TIMEOUT)

    (error,) = results
    assert isinstance(error, PushError)
    assert browser.push.error_of(browser.session) == ("" if is_replaced else str(error))


class ForgetfulClient:
    """A ``PushClient`` whose push service no longer knows any subscription."""

    async def check(self, target: object) -> None:
        pass

    async def send(self, target: object, text: bytes, **options: object) -> None:
        raise SubscriptionGoneError("gone")


def test_subscription_that_its_push_service_has_forgotten_is_not_used_again() -> None:
    def in_thread(function: Callable[..., Any], *args: object) -> Deferred[Any]:
        return execute(function, *args).addCallback(
            lambda made: ForgetfulClient() if isinstance(made, PushClient) else made
        )

    browser = Browser()
    transport: Any = browser.node.member.transport
    transport.in_thread = in_thread
    browser.subscribe("old")

    with pytest.raises(SubscriptionGoneError):
        result_of(browser.push.send_test(browser.session))

    assert browser.push.error_of(browser.session) == EXPIRED
    with pytest.raises(RefusedError, match="no push subscription"):
        result_of(browser.push.send_test(browser.session))


@pytest.mark.parametrize(
    ("screen", "waits"),
    [("locked", False), ("locked later", False), ("open", True), ("elsewhere", True)],
)
def test_push_waits_for_its_own_browsers_input_only_while_that_shows_the_message(
    screen: str, waits: bool
) -> None:
    browser = Browser()
    browser.subscribe("phone")
    node = browser.node
    attention = node.owner.attention
    client = "desk" if screen == "elsewhere" else browser.session
    result_of(attention.report(node.owner.names.resolve("#lobby"), client))

    message = node.receive_message("lobby", "bob", "@alice look")
    if screen != "locked":
        earlier = LastInput(newest=0)
        result_of(attention.report(message.conversation, client, [message.n], earlier))
    node.clock.pump([1] * 4)
    if screen != "open":
        attention.handle_hidden(client)
    node.clock.pump([1] * 4)

    assert isinstance(node.clock, SilentNetwork)
    assert bool(node.clock.tcpClients) != waits
