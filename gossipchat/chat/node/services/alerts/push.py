"""
Notify browsers whose page is closed, through Web Push.

Each session can have one subscription. The subscription is a credential that its
session has created, so it is revoked with the session (see ``people.revocations``).
Removing or changing it revokes it too, so that a restore cannot bring it back.

There is no queue. A subscription remembers the arrival number up to which it has been
notified, and its ``Notifier`` retries from there, even after a restart.
"""

from __future__ import annotations

import secrets
from base64 import urlsafe_b64encode
from collections.abc import Callable, Iterator, Set
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, partial
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from msgspec import Struct, field, json
from msgspec.structs import replace
from twisted.internet.defer import Deferred, DeferredLock
from twisted.logger import Logger

from gossipchat.base.errors import RefusedError
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import PersonId
from gossipchat.base.warnings import Problem
from gossipchat.chat import warnings
from gossipchat.chat.data_files import PUSH_FILE
from gossipchat.chat.model.conversation import ConversationId
from gossipchat.chat.model.notification_info import NotificationInfo
from gossipchat.chat.model.notifier import Resumed
from gossipchat.chat.node.services.messaging.notifications import Recipient
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.chat.node.services.people.accounts import Accounts
from gossipchat.chat.node.services.people.revocations import Revocations
from gossipchat.chat.team.identity.people import People
from gossipchat.cluster.member.async_utils import CoalescedCall, deferred
from gossipchat.cluster.member.running import RunningMember

if TYPE_CHECKING:
    from gossipchat.chat.node.services.alerts.web_push import PushClient, Target

log = Logger()


SAVE_DELAY = 1.0
"""Seconds for which the progress of all subscriptions is collected into one write. A
crash within that time repeats a notification."""

TEST_NOTIFICATION = NotificationInfo(
    title="gossipchat",
    body="Notifications work on this device.",
    message="",
    conversation=ConversationId(""),
    count=0,
)

EXPIRED = "the push service no longer knows this browser"

_KEY_PURPOSE = b"gossipchat web push 1"


class PushSubscription(Struct, frozen=True, kw_only=True):
    """A browser's push subscription, as it is stored."""

    session: str
    person: PersonId
    endpoint: str
    p256dh: str
    auth: str
    shows_private_text: bool
    is_expired: bool = False
    """Whether the push service has dropped it. It is kept so that its person is told,
    until the browser subscribes again."""
    handled: int = 0
    """See ``Notifier.handled``."""
    id: str = field(default_factory=partial(secrets.token_hex, 16))
    """The ID of the subscription as a credential."""

    def is_like(self, other: PushSubscription) -> bool:
        """Return whether another subscription sends the same to the same browser."""
        return replace(other, id=self.id, handled=self.handled) == self


@dataclass
class _Subscriber:
    subscription: PushSubscription
    recipient: Recipient | None = None
    """None until the node has started."""

    def stop(self) -> None:
        if self.recipient is not None:
            self.recipient.stop()

    def snapshot(self) -> PushSubscription:
        if self.recipient is None:
            return self.subscription
        return replace(self.subscription, handled=self.recipient.notifier.handled or 0)


class PushSubscriptions:
    """
    The push subscriptions of this node's sessions.

    Args:
        member: The running member.
        accounts: The sessions.
        revocations: The node's revocations, which this object registers with.
        view: Returns a local person's view.
        web_url: Returns the address of the web UI, if it is on.
        allows_private: Whether a push service may have a private address.
    """

    def __init__(
        self,
        member: RunningMember,
        *,
        accounts: Accounts,
        revocations: Revocations,
        view: Callable[[PersonId], PersonView],
        web_url: Callable[[], str | None],
        allows_private: bool,
    ) -> None:
        self._member = member
        self._accounts = accounts
        self._revocations = revocations
        self._view = view
        self._web_url = web_url
        self._allows_private = allows_private
        self._save_timer = CoalescedCall(member.reactor, self._save_progress)
        self._client: PushClient | None = None
        self._client_lock = DeferredLock()
        self._errors: dict[str, str] = {}
        saved = member.files.read(PUSH_FILE, list[PushSubscription]) or []
        self._subscribers = {each.session: _Subscriber(each) for each in saved}
        revocations.add_issuer(self)

    def start(self, last_n: int) -> None:
        """Start notifying, given the highest arrival number in the database."""
        for subscriber in self._subscribers.values():
            # A higher number belongs to a database that has since been replaced.
            handled = min(subscriber.subscription.handled, last_n)
            with suppress(RefusedError):  # The person has been removed.
                recipient = self._start_recipient(subscriber, handled)
                if handled < last_n:
                    recipient.feed(Resumed(newest=last_n))

    def stop(self) -> None:
        """Stop notifying, and save the progress."""
        self._save_timer.cancel()
        for subscriber in self._subscribers.values():
            subscriber.stop()
        if self._subscribers:
            self._save_progress()

    @property
    def public_key(self) -> str:
        """The key that a browser must subscribe with, in base64url."""
        point = self._key.public_key().public_bytes(
            Encoding.X962, PublicFormat.UncompressedPoint
        )
        return urlsafe_b64encode(point).decode().rstrip("=")

    def subscription_of(self, session: str) -> PushSubscription | None:
        """Return a session's subscription, if it has one that has not expired."""
        subscriber = self._subscribers.get(session)
        if subscriber is None or subscriber.subscription.is_expired:
            return None
        return subscriber.subscription

    def error_of(self, session: str) -> str:
        """Return why the latest message to a subscription failed, if it did."""
        if session in self._subscribers and self.subscription_of(session) is None:
            return EXPIRED
        return self._errors.get(session, "")

    def failing_people(self) -> list[PersonId]:
        """Return the people whose latest notification to some browser has failed."""
        return sorted(
            {
                subscriber.subscription.person
                for session, subscriber in self._subscribers.items()
                if self.error_of(session) and self._accounts.is_valid(session)
            }
        )

    def problems(self, people: People) -> Iterator[Problem]:
        """Warn the local people whom this node or a server has failed to notify."""
        failing = set(self.failing_people())
        for id, profile in people.server_profiles().items():
            if id != people.owner and not people.get(id).is_removed:
                failing.update(profile.failing_push)
        for id in sorted(filter(people.devices.has_local_device, failing)):
            yield warnings.PUSH_FAILING.problem(
                "Mentions and alerts may not reach you there.",
                summary=warnings.PUSH_FAILING.title,
                subject=id,
                person=id,
            )

    @deferred
    async def subscribe(self, subscription: PushSubscription) -> None:
        """
        Add or replace a session's subscription.

        Raises:
            UsageError: The subscription is invalid. Nothing has changed.
            StorageError: The subscription is in effect, but could not be saved yet.
        """
        client = await self._load_client()
        await client.check(_target_of(subscription))
        latest = await self._view(subscription.person).streams.messages(None, None, 1)
        self._revocations.require_creator(subscription.session)
        subscriber = self._subscribers.setdefault(
            subscription.session, _Subscriber(subscription)
        )
        replaced = []
        if not subscription.is_like(subscriber.subscription):
            replaced.append(subscriber.subscription.id)
            subscriber.subscription = subscription
        # An existing recipient stays, along with what it has yet to deliver.
        recipient = subscriber.recipient or self._start_recipient(
            subscriber, handled=latest[0].n if latest else 0
        )
        recipient.notifier.shows_private_text = subscription.shows_private_text
        self._errors.pop(subscription.session, None)
        await self._revocations.save(self, revoking=replaced)

    def unsubscribe(self, session: str) -> Deferred[None]:
        """Remove a session's subscription, if it has one."""
        subscriber = self._subscribers.get(session)
        ids = [] if subscriber is None else [subscriber.subscription.id]
        return self._revocations.revoke(ids)

    def send_test(self, session: str) -> Deferred[None]:
        """Send a notification now, or fail with a ``RefusedError`` that says why."""
        return self._send(session, TEST_NOTIFICATION)

    # --- The Issuer protocol ----------------------------------------------------------

    def credentials(self) -> dict[str, str | None]:
        """Return the session of each subscription."""
        return {
            subscriber.subscription.id: session
            for session, subscriber in self._subscribers.items()
        }

    def discard(self, ids: Set[str]) -> None:
        """Forget the subscriptions that have been revoked."""
        for session, subscriber in list(self._subscribers.items()):
            if subscriber.subscription.id in ids:
                self._remove(session)

    def write(self) -> Deferred[None]:
        """Durably write ``push.json``."""
        saved = [subscriber.snapshot() for subscriber in self._subscribers.values()]
        return self._member.files.write(PUSH_FILE, saved)

    # --- Helpers ----------------------------------------------------------------------

    def _start_recipient(self, subscriber: _Subscriber, handled: int) -> Recipient:
        subscription = subscriber.subscription
        notifications = self._view(subscription.person).notifications
        recipient = notifications.add_recipient(
            partial(self._notify, subscription.session),
            shows_private_text=subscription.shows_private_text,
            client=subscription.session,
            handled=handled,
            on_progress=partial(self._save_timer.schedule, SAVE_DELAY),
        )
        subscriber.recipient = recipient
        return recipient

    def _remove(self, session: str) -> None:
        self._errors.pop(session, None)
        subscriber = self._subscribers.pop(session, None)
        if subscriber is not None:
            subscriber.stop()

    def _save_progress(self) -> None:
        # The status reports a failure, and the write is repeated.
        self._revocations.save(self).addErrback(lambda failure: None)

    @deferred
    async def _notify(self, session: str, notification: NotificationInfo) -> None:
        """Send a notification, and fail only if it is worth sending again."""
        await self._load_client()
        from gossipchat.chat.node.services.alerts.web_push import PushRejectedError

        if self.subscription_of(session) is not None:
            with suppress(PushRejectedError):
                await self._send(session, notification)

    @deferred
    async def _send(self, session: str, notification: NotificationInfo) -> None:
        client = await self._load_client()
        from gossipchat.chat.node.services.alerts.web_push import (
            PushError,
            SubscriptionGoneError,
        )

        subscription = self.subscription_of(session)
        if subscription is None or not self._accounts.is_valid(session):
            raise RefusedError("this browser has no push subscription")
        try:
            await client.send(
                _target_of(subscription),
                json.encode(notification),
                person=subscription.person,
                web_url=self._web_url() or "",
                now_ms=wall_ms(),
            )
        except PushError as exc:
            if self.subscription_of(session) is not subscription:
                raise  # The failure concerns a subscription that has been replaced.
            if isinstance(exc, SubscriptionGoneError):
                expired = replace(subscription, is_expired=True)
                self._subscribers[session].subscription = expired
                self._save_progress()
            self._record_error(subscription, str(exc))
            raise
        self._errors.pop(session, None)

    def _record_error(self, subscription: PushSubscription, error: str) -> None:
        if subscription.session not in self._errors:
            # The error may quote the endpoint, which is a secret.
            log.warn(
                "cannot send notifications to session {session} through {host};"
                " that browser's preferences show the reason",
                session=subscription.session,
                host=urlsplit(subscription.endpoint).hostname,
            )
        self._errors[subscription.session] = error

    async def _load_client(self) -> PushClient:
        """Create the client on first use, in a thread, because its imports are slow."""

        def load() -> PushClient:
            from gossipchat.chat.node.services.alerts.web_push import PushClient

            reactor = self._member.reactor
            return PushClient(reactor, self._key, allows_private=self._allows_private)

        async with self._client_lock:
            client = self._client or await self._member.transport.in_thread(load)
            self._client = client
        return client

    @cached_property
    def _key(self) -> ec.EllipticCurvePrivateKey:
        # Deriving the key leaves nothing to save or to lose. A number of 31 bytes is
        # always below the order of the curve.
        identity = self._member.transport.identity.private_bytes_raw()
        secret = HKDF(SHA256(), 31, salt=None, info=_KEY_PURPOSE).derive(identity)
        return ec.derive_private_key(int.from_bytes(secret), ec.SECP256R1())


def _target_of(subscription: PushSubscription) -> Target:
    from gossipchat.chat.node.services.alerts.web_push import Target

    return Target(subscription.endpoint, subscription.p256dh, subscription.auth)
