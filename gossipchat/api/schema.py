"""
All requests and results of the client API, in one namespace.

They are defined in ``gossipchat.api.requests``. Their names follow the names on the
wire, so use them with this module's name: ``schema.SayRequest``.

A topic is loaded when one of its names is first used (PEP 562), because defining every
struct would take a fifth of a short command's time.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from gossipchat.api.requests.base import Request as Request

_MODULES = (
    "api.requests.base",
    "api.requests.cluster",
    "base.outages",
    "base.status",
    "api.requests.key_value",
    "api.requests.files",
    "api.requests.messages",
    "api.requests.reading",
    "api.requests.commands",
    "api.requests.conversations",
    "api.requests.export",
    "api.requests.invites",
    "api.requests.notifications",
    "api.requests.people",
    "api.requests.remote_calls",
    "api.requests.team",
    "api.requests.webhooks",
    "chat.model.bodies",
    "chat.model.conversation",
    "chat.model.conversation_info",
    "chat.model.do_not_disturb_info",
    "chat.model.file_status",
    "chat.model.notification_info",
    "chat.team.admission_mode",
    "chat.team.person",
)
"""Where the names come from. Those that short commands need come first."""

REQUESTS: dict[str, type[Request]]
"""Every type of request, by name."""

if TYPE_CHECKING:
    from gossipchat.api.requests.base import *
    from gossipchat.api.requests.cluster import *
    from gossipchat.api.requests.commands import *
    from gossipchat.api.requests.conversations import *
    from gossipchat.api.requests.export import *
    from gossipchat.api.requests.files import *
    from gossipchat.api.requests.invites import *
    from gossipchat.api.requests.key_value import *
    from gossipchat.api.requests.messages import *
    from gossipchat.api.requests.notifications import *
    from gossipchat.api.requests.people import *
    from gossipchat.api.requests.reading import *
    from gossipchat.api.requests.remote_calls import *
    from gossipchat.api.requests.team import *
    from gossipchat.api.requests.webhooks import *
    from gossipchat.base.outages import *
    from gossipchat.base.status import *
    from gossipchat.base.types import PersonId as PersonId
    from gossipchat.chat.model.bodies import MessageKind as MessageKind
    from gossipchat.chat.model.conversation import ConversationId as ConversationId
    from gossipchat.chat.model.conversation_info import (
        ConversationInfo as ConversationInfo,
    )
    from gossipchat.chat.model.conversation_info import (
        ConversationKind as ConversationKind,
    )
    from gossipchat.chat.model.do_not_disturb_info import (
        DoNotDisturbInfo as DoNotDisturbInfo,
    )
    from gossipchat.chat.model.file_status import Availability as Availability
    from gossipchat.chat.model.file_status import FileStatusInfo as FileStatusInfo
    from gossipchat.chat.model.notification_info import (
        NotificationInfo as NotificationInfo,
    )
    from gossipchat.chat.team.admission_mode import AdmissionMode as AdmissionMode
    from gossipchat.chat.team.person import PersonKind as PersonKind
else:

    def __getattr__(name: str) -> object:
        if name == "__all__":
            return [*_public_names(), "REQUESTS"]
        if name == "REQUESTS":
            _public_names()
            value = {request.wire_name(): request for request in Request.subtypes()}
        else:
            value = _find(name)
        globals()[name] = value
        return value

    def __dir__() -> list[str]:
        return __getattr__("__all__")


def _find(name: str) -> object:
    # Python itself asks for names such as `__path__`, which must not load anything.
    for module in () if name.startswith("_") else _MODULES:
        names = vars(import_module(f"gossipchat.{module}"))
        if name in names:
            return names[name]
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def _public_names() -> set[str]:
    """Load every topic, and return the names in them."""
    modules = [import_module(f"gossipchat.{module}") for module in _MODULES]
    return {name for each in modules for name in vars(each) if name[0] != "_"}
