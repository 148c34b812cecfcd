"""Handle the requests about notifications and Web Push."""

from collections.abc import Callable

from gossipchat.api import schema
from gossipchat.base.errors import RefusedError
from gossipchat.chat.node.services.alerts.push import PushSubscription
from gossipchat.cluster.member.async_utils import Unsubscribe
from gossipchat.server.api.caller import Caller
from gossipchat.server.api.dispatch import Handlers
from gossipchat.server.api.streams import ItemStream, Listing, no_items

HANDLERS = Handlers()


@HANDLERS.register
def _notifications(caller: Caller, request: schema.NotificationsRequest) -> ItemStream:
    notifications = caller.view.notifications

    def watch(queue: Callable[[schema.NotificationInfo], None]) -> Unsubscribe:
        recipient = notifications.add_recipient(
            queue, shows_private_text=request.private_text, client=caller.client_id
        )
        return recipient.stop

    # A client that was asleep needs only the latest one for each conversation.
    return Listing(
        no_items,
        lambda each: each,
        watch=watch,
        key=lambda each: each.outage or each.conversation,
    )


@HANDLERS.register
def _push(caller: Caller, request: schema.PushRequest) -> schema.PushInfo:
    push = caller.node.push
    session = _session_of(caller)
    subscription = push.subscription_of(session)
    if subscription is None:
        return schema.PushInfo(key=push.public_key, error=push.error_of(session))
    return schema.PushInfo(
        key=push.public_key,
        endpoint=subscription.endpoint,
        private_text=subscription.shows_private_text,
        error=push.error_of(session),
    )


@HANDLERS.register
async def _subscribe_push(
    caller: Caller, request: schema.SubscribePushRequest
) -> schema.Done:
    subscription = PushSubscription(
        session=_session_of(caller),
        person=caller.person.id,
        endpoint=request.endpoint,
        p256dh=request.p256dh,
        auth=request.auth,
        shows_private_text=request.private_text,
    )
    await caller.node.push.subscribe(subscription)
    return schema.Done()


@HANDLERS.register
async def _unsubscribe_push(
    caller: Caller, request: schema.UnsubscribePushRequest
) -> schema.Done:
    await caller.node.push.unsubscribe(_session_of(caller))
    return schema.Done()


@HANDLERS.register
async def _send_test_push(
    caller: Caller, request: schema.SendTestPushRequest
) -> schema.Done:
    await caller.node.push.send_test(_session_of(caller))
    return schema.Done()


def _session_of(caller: Caller) -> str:
    if caller.session is None:
        raise RefusedError("only a browser can have a push subscription")
    return caller.session
