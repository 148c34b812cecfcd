"""
All requests and results of the client API, in one namespace.

They are defined in ``gossipchat.api.requests``. Their names follow the names on the
wire, so use them with this module's name: ``schema.SayRequest``.
"""

from gossipchat.api.requests.base import *
from gossipchat.api.requests.base import Request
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
from gossipchat.api.requests.team import *
from gossipchat.api.requests.webhooks import *
from gossipchat.base.status import *
from gossipchat.chat.model.bodies import MessageKind as MessageKind
from gossipchat.chat.model.conversation import ConversationId as ConversationId
from gossipchat.chat.model.conversation_info import ConversationInfo as ConversationInfo
from gossipchat.chat.model.conversation_info import ConversationKind as ConversationKind
from gossipchat.chat.model.do_not_disturb_info import (
    DoNotDisturbInfo as DoNotDisturbInfo,
)
from gossipchat.chat.model.file_status import Availability as Availability
from gossipchat.chat.model.file_status import FileStatusInfo as FileStatusInfo
from gossipchat.chat.model.notification_info import NotificationInfo as NotificationInfo
from gossipchat.team.admission_mode import AdmissionMode as AdmissionMode
from gossipchat.team.person import PersonId as PersonId
from gossipchat.team.person import PersonKind as PersonKind

REQUESTS = {request.wire_name(): request for request in Request.subtypes()}
"""Every type of request, by name."""
