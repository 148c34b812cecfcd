"""The table of requests: their names, their types, and who may send them."""

from enum import IntEnum
from typing import Any, get_args

from msgspec import Struct

from gossipchat.api.schema import (
    cluster,
    commands,
    conversations,
    files,
    messages,
    people,
    team,
)
from gossipchat.api.schema.base import Request, StreamRequest


class Access(IntEnum):
    """The rights of a connection. Each level includes the ones below it."""

    SIGNED_IN = 1
    """Anyone who is signed in."""
    OWNER = 2
    """The node's own person, in a browser or on the local socket."""
    LOCAL = 3
    """The local socket."""


class RequestSpec(Struct, frozen=True, kw_only=True):
    """The definition of an API request: its name, types and required access level."""

    name: str
    request_type: type[Request]
    result_type: Any
    """The class of the result, or of each item of a stream."""
    is_stream: bool
    access: Access
    needs_chat: bool
    """Whether a node that runs with ``--no-chat`` refuses the request."""


def _rows(
    access: Access, *request_types: type[Request], needs_chat: bool
) -> list[RequestSpec]:
    rows = []
    for request_type in request_types:
        row = RequestSpec(
            name=str(request_type.__struct_config__.tag),
            request_type=request_type,
            result_type=_result_type(request_type),
            is_stream=issubclass(request_type, StreamRequest),
            access=access,
            needs_chat=needs_chat,
        )
        rows.append(row)
    return rows


def _result_type(request_type: Any) -> Any:
    """Return the class of a request's result, or of each item if it is a stream."""
    (base,) = request_type.__orig_bases__
    return get_args(base)[0]


_ROWS = [
    *_rows(
        Access.SIGNED_IN,
        messages.SayRequest,
        messages.MeRequest,
        messages.NoticeRequest,
        messages.TopicRequest,
        messages.EditRequest,
        messages.ReactRequest,
        messages.ReplyRequest,
        messages.UnreactRequest,
        messages.RedactRequest,
        messages.HideRequest,
        messages.UnhideRequest,
        messages.TailRequest,
        messages.HistoryRequest,
        messages.SearchRequest,
        messages.MentionsRequest,
        messages.TypingRequest,
        messages.WatchTypingRequest,
        messages.ReceiptRequest,
        messages.ReceiptsRequest,
        messages.FileRequest,
        messages.FilesRequest,
        files.UploadRequest,
        files.SendFileRequest,
        files.CancelUploadRequest,
        files.FetchFileRequest,
        files.CancelFetchRequest,
        files.WatchFilesRequest,
        commands.CommandsRequest,
        commands.InputRequest,
        conversations.ConversationsRequest,
        conversations.JoinRequest,
        conversations.PartRequest,
        conversations.ReadRequest,
        conversations.SetNotificationsRequest,
        conversations.MuteRequest,
        conversations.UnmuteRequest,
        conversations.RoomsRequest,
        conversations.RoomRequest,
        conversations.CreateRoomRequest,
        conversations.RecreateRoomRequest,
        conversations.ContinueRoomRequest,
        conversations.LeaveRoomRequest,
        conversations.PrivateRoomsRequest,
        conversations.ModeRequest,
        conversations.KickRequest,
        conversations.InviteToRequest,
        conversations.ArchiveRequest,
        people.PeopleRequest,
        people.UsersRequest,
        people.LoginRequest,
        people.LogoutRequest,
        people.NickRequest,
        people.AwayRequest,
        people.VerifyRequest,
        people.SetPasswordRequest,
        people.SessionsRequest,
        people.RevokeSessionRequest,
        people.LinkRequest,
        people.IrcSettingsRequest,
        team.TeamRequest,
        needs_chat=True,
    ),
    *_rows(
        Access.OWNER,
        people.AccountsRequest,
        people.AddAccountRequest,
        people.RemoveAccountRequest,
        team.RemoveRequest,
        team.RoleRequest,
        team.PrimaryDeviceRequest,
        team.OwnerRequest,
        team.RepeatChangeRequest,
        team.DismissChangeRequest,
        people.WebAccessRequest,
        needs_chat=True,
    ),
    # These carry raw bytes, for which browsers use HTTP.
    *_rows(
        Access.LOCAL, files.UploadDataRequest, files.DownloadRequest, needs_chat=True
    ),
    *_rows(
        Access.SIGNED_IN,
        cluster.VersionRequest,
        cluster.StopRequest,
        cluster.StatusRequest,
        cluster.WatchStatusRequest,
        cluster.MembersRequest,
        needs_chat=False,
    ),
    *_rows(
        Access.OWNER,
        team.CreateTeamRequest,
        team.InviteRequest,
        team.InvitesRequest,
        team.RevokeInviteRequest,
        team.AcceptRequest,
        team.LeaveTeamRequest,
        needs_chat=False,
    ),
    *_rows(
        Access.LOCAL,
        cluster.InfoRequest,
        cluster.MonitorRequest,
        cluster.LeaveRequest,
        cluster.JoinClusterRequest,
        cluster.ForgetRequest,
        cluster.EventRequest,
        cluster.EventsRequest,
        cluster.QueryRequest,
        cluster.KeysRequest,
        cluster.TagsRequest,
        cluster.ReachabilityRequest,
        cluster.RttRequest,
        needs_chat=False,
    ),
]

REQUESTS = {row.name: row for row in _ROWS}
"""Every request by name. The node refuses a request that is not listed here."""


def spec_of(request: Request) -> RequestSpec:
    """Return a request's row in the table."""
    return REQUESTS[str(request.__struct_config__.tag)]
