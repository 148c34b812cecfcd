"""The handlers of a node that has chat."""

from gossipchat.server.api.dispatch import Handlers
from gossipchat.server.api.handlers import (
    cluster,
    conversations,
    export,
    files,
    invites,
    key_value,
    messages,
    notifications,
    people,
    reading,
    remote_calls,
    team,
    webhooks,
)
from gossipchat.server.api.slash import typed_input

HANDLERS = Handlers(
    cluster.HANDLERS,
    conversations.HANDLERS,
    export.HANDLERS,
    files.HANDLERS,
    invites.HANDLERS,
    key_value.HANDLERS,
    messages.HANDLERS,
    notifications.HANDLERS,
    people.HANDLERS,
    reading.HANDLERS,
    remote_calls.HANDLERS,
    team.HANDLERS,
    typed_input.HANDLERS,
    webhooks.HANDLERS,
)
