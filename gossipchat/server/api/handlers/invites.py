"""Handle the API requests that manage invites, or create, join or leave a team."""

from collections import deque
from functools import partial

from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure

from gossipchat.api.requests import invites as schema
from gossipchat.api.requests.base import Done, Result
from gossipchat.base.errors import RefusedError
from gossipchat.base.system.iso_times import iso_time
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.chat.node.datadir.recovery_key import recovery_key_path
from gossipchat.chat.node.services.team.enrollment import Enrollment, InviteEffect
from gossipchat.chat.team.joining.inviter import IssuedInvite
from gossipchat.chat.team.joining.join_code import JoinCode
from gossipchat.server.api.cluster_caller import ClusterCaller
from gossipchat.server.api.dispatch import Handlers
from gossipchat.server.api.qr import qr_rows
from gossipchat.server.api.streams import ItemStream, Listing
from gossipchat.server.config.settings import settings_of

HANDLERS = Handlers()

MAX_QUEUED_UPDATES = 16


@HANDLERS.register
async def _create_team(
    caller: ClusterCaller, request: schema.CreateTeamRequest
) -> schema.TeamCreated:
    name = await caller.invite_services().enrollment.create_team(request.name)
    path = recovery_key_path(caller.member.settings.data)
    return schema.TeamCreated(name=name, recovery_key_path=str(path))


@HANDLERS.register
async def _invite(
    caller: ClusterCaller, request: schema.InviteRequest
) -> schema.InviteCode:
    if request.device and caller.is_remote:
        # A linked device could read all of its person's history, and would outlast the
        # session of a stolen phone.
        raise RefusedError(
            "you can link a device only from the computer that runs gossipchat; use the"
            " web UI there (or `gossipchat invite --device`)"
        )
    invite, code = await caller.invite_services().invites.create(
        seconds=request.expires,
        is_for_device=request.device,
        creator=caller.session,
        out_of_date=request.out_of_date,
    )
    return describe_code(caller, invite, code)


def describe_code(
    caller: ClusterCaller, invite: IssuedInvite, code: JoinCode
) -> schema.InviteCode:
    """Describe a new invite to its creator."""
    text = code.format()
    return schema.InviteCode(
        id=invite.id.hex(),
        code=text,
        expires=iso_time(invite.expires_ms),
        qr=tuple(qr_rows(text)),
        addresses=tuple(map(str, code.addresses)),
        is_local=all(item.is_private or item.is_loopback for item in code.addresses),
        is_loopback=all(item.is_loopback for item in code.addresses),
        ends_at_restart=settings_of(caller.member).no_chat,
    )


@HANDLERS.register
def _invites(caller: ClusterCaller, request: schema.InvitesRequest) -> ItemStream:
    invites = caller.invite_services().invites
    fetch = invites.all_invites if request.closed else invites.open_invites
    return Listing(fetch, _invite_info)


@HANDLERS.register
async def _revoke_invite(
    caller: ClusterCaller, request: schema.RevokeInviteRequest
) -> Done:
    await caller.invite_services().invites.revoke(request.invite)
    return Done()


@HANDLERS.register
def _accept(caller: ClusterCaller, request: schema.AcceptRequest) -> ItemStream:
    return _JoinStream(caller.invite_services().enrollment, request)


@HANDLERS.register
async def _leave_team(
    caller: ClusterCaller, request: schema.LeaveTeamRequest
) -> schema.TeamLeft:
    departure = await caller.invite_services().enrollment.leave_team()
    return schema.TeamLeft(
        needs_removal=departure.needs_removal, former_data=str(departure.former_data)
    )


class _JoinStream(ItemStream):
    """
    The response stream that reports the progress of joining a team.

    Stopping the stream cancels the attempt to join.
    """

    follows = True

    def __init__(self, enrollment: Enrollment, request: schema.AcceptRequest) -> None:
        self._enrollment = enrollment
        self._request = request
        self._updates: deque[schema.JoinProgress] = deque(maxlen=MAX_QUEUED_UPDATES)
        self._last_text = ""

    def take(self) -> Result | None:
        return self._updates.popleft() if self._updates else None

    def _start(self) -> None:
        request = self._request
        on_waiting = partial(self._report, schema.JoinStage.WAITING)
        if request.preview:
            preview = self._enrollment.preview(request.code, on_waiting=on_waiting)
            attempt = preview.addCallback(self._handle_previewed)
        else:
            joining = self._enrollment.join(
                request.code,
                handle=request.nick,
                may_leave=request.leave_team,
                on_waiting=on_waiting,
                expected=request.expect,
            )
            attempt = joining.addCallback(self._handle_joined)
        self._unsubscribe = attempt.cancel
        attempt.addErrback(self._handle_failure)
        if not self.finished and not self._last_text:
            self._report(schema.JoinStage.CONNECTING, "Contacting the inviter.")

    def _report(self, stage: schema.JoinStage, text: str) -> None:
        if text != self._last_text:
            self._last_text = text
            self._updates.append(schema.JoinProgress(stage=stage, text=text))
            self._wake()

    def _handle_previewed(self, effect: InviteEffect) -> None:
        self.finished = True
        self._updates.append(
            schema.JoinProgress(
                stage=schema.JoinStage.PREVIEW,
                text=effect.description,
                is_for_device=effect.is_for_device,
            )
        )
        self._wake()

    def _handle_joined(self, text: str) -> None:
        self.finished = True
        self._report(schema.JoinStage.JOINED, text)

    def _handle_failure(self, failure: Failure) -> None:
        if not failure.check(CancelledError):
            self._fail(failure)


def _state_of(invite: IssuedInvite) -> schema.InviteState:
    if invite.used_by is not None:
        return schema.InviteState.USED
    if invite.is_revoked:
        return schema.InviteState.REVOKED
    if invite.is_expired(wall_ms()):
        return schema.InviteState.EXPIRED
    return schema.InviteState.OPEN


def _invite_info(invite: IssuedInvite) -> schema.InviteInfo:
    return schema.InviteInfo(
        id=invite.id.hex(),
        state=_state_of(invite),
        is_for_device=invite.is_for_device,
        created=iso_time(invite.created_ms),
        expires=iso_time(invite.expires_ms),
    )
