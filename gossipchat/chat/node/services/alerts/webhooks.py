"""
Incoming webhooks: secret URLs at which other programs post alerts to a room.

A webhook belongs to one node, and posts as a bot of that node, so it needs no network.
Only the hash of its secret is stored. An admin manages the webhooks of their own node
and of other nodes with the same requests (see ``services.team.host_requests``), and can
leave an order for a node that is unreachable (see ``team_webhooks``).

A webhook outlasts the browser session that created it, because alerts must not stop
when someone signs out. It works only while its creator and the device that they used
are in the team and, for a private room, while the creator is in that room, because
whoever added the webhook knows the secret.

A node announces its webhooks in its bots' name statements, which other members return
after a restore. That is how it notices a *missing* webhook, whose secret it has lost.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection, Set
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Literal

from msgspec import Struct
from twisted.internet.defer import Deferred, DeferredLock
from twisted.python.failure import Failure

from gossipchat.base.errors import (
    GossipChatError,
    RefusedError,
    StorageError,
    short_repr,
)
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.base.warnings import RESTART_SECONDS, Problem
from gossipchat.chat.data_files import WEBHOOKS_FILE
from gossipchat.chat.model.bodies import Notice
from gossipchat.chat.model.conversation import PublicRoom, Room
from gossipchat.chat.model.room_view import PrivateRoomView, RoomState
from gossipchat.chat.node.services.alerts.team_webhooks import (
    TeamWebhooks,
    removal_order,
)
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.chat.node.services.people.directory import PeopleService
from gossipchat.chat.node.services.people.revocations import Revocations
from gossipchat.chat.node.services.team.host_requests import (
    Asker,
    Done,
    HostRequest,
    HostRequests,
)
from gossipchat.chat.room_names import room_name
from gossipchat.chat.team.identity.statements import (
    MAX_WEBHOOKS_PER_BOT,
    AnnouncedWebhook,
)
from gossipchat.chat.team.person import PersonKind
from gossipchat.chat.warnings import WEBHOOK_REFUSED, WEBHOOK_REFUSING
from gossipchat.cluster.member.async_utils import CoalescedCall, deferred
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.member.state_files import read_file

URL_PATH = "hooks/"
"""The path before the secret. It is Mattermost's, which some senders insist on."""

MAX_WEBHOOKS = 200
"""Maximum number of webhooks on one node. Their list has to fit into one response."""

REFUSAL_UNHEALTHY_DURATION = 15 * 60.0
"""Seconds for which a refused alert makes the node unhealthy. This is long enough for
monitoring to notice, and one bad request does not fail the checks for a whole day."""

REFUSAL_WARNING_DURATION = 24 * 3600.0
"""Seconds for which admins are warned that an alert was refused."""

REFUSAL_NOTICE_INTERVAL = 60.0
"""Minimum seconds between a webhook's notices about refused alerts."""

IS_MISSING = "refuses alerts, because its node has lost it; replace it with a new one"

REFUSAL_NOTICE_START = "⚠️ This webhook refused"


class Destination(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The room that a webhook posts to. Exactly one of the fields is set."""

    name: str = ""
    """The name of a public room."""
    private_id: bytes = b""
    """The ID of a private room, whose name can differ between nodes."""


class Webhook(Struct, frozen=True, kw_only=True):
    """A webhook, without its secret."""

    id: str
    destination: Destination
    bot: PersonId
    creator: PersonId
    created_ms: int
    creator_device: AuthorKey | None = None


class MissingWebhook(Struct, frozen=True, kw_only=True):
    """A webhook that this node has announced, but does not have."""

    id: str
    room: str
    """The name of its room, or an empty string if that is private."""
    bot: PersonId


class WebhookAdded(Struct, frozen=True, kw_only=True):
    """A new webhook, with the only copy of its secret."""

    webhook: Webhook
    secret: str
    local_url: str
    """The address of the node's web UI, for programs on its own host."""


class WebhookList(Struct, frozen=True, kw_only=True):
    """The webhooks of one node."""

    webhooks: tuple[Webhook, ...]
    problems: dict[str, str]
    """Why a webhook refuses alerts or has recently refused one, by its ID."""
    refused: dict[str, int] = {}
    """The number of alerts that a webhook has refused, by its ID."""
    missing: tuple[MissingWebhook, ...] = ()
    unsaved: str = ""
    """If a removed webhook could return after a restart, the reason."""


class AddWebhook(
    HostRequest[WebhookAdded], frozen=True, kw_only=True, tag="add_webhook"
):
    """Create a webhook. For a private room, the asker must then invite its bot."""

    destination: Destination
    nick: str


class ListWebhooks(HostRequest[WebhookList], frozen=True, kw_only=True, tag="webhooks"):
    """List a node's webhooks."""


class RemoveWebhook(HostRequest[Done], frozen=True, kw_only=True, tag="remove_webhook"):
    """Revoke a webhook, and make its bot leave the room if that is private."""

    id: str


class _Refusals(Struct, kw_only=True):
    """The alerts that one webhook has refused, and the latest reason and time."""

    count: int = 0
    reported: int = 0
    """How many of them its room has been told about."""
    reason: str = ""
    at: float = 0.0


class _StoredWebhook(Struct, frozen=True, kw_only=True):
    webhook: Webhook
    secret_hash: bytes
    refusals: _Refusals | None = None


class _WebhooksFile(Struct, kw_only=True):
    version: Literal[1]
    webhooks: list[_StoredWebhook]


class Webhooks:
    """
    The webhooks of this node.

    Args:
        member: The open member.
        people: The node's people.
        revocations: The node's revocations, which this object registers with.
        view: Returns the view of a local person.

    Attributes:
        team: The webhooks of all nodes.

    Raises:
        StorageError: The file exists, but cannot be read.
    """

    def __init__(
        self,
        member: RunningMember,
        people: PeopleService,
        revocations: Revocations,
        view: Callable[[PersonId], PersonView],
    ) -> None:
        self._member = member
        self._people = people
        self._revocations = revocations
        self._view = view
        self.team = TeamWebhooks(people.table, revocations)
        self._admin_devices: frozenset[AuthorKey] = frozenset()
        stored = _read(member.settings.data)
        self._by_hash = {each.secret_hash: each.webhook for each in stored}
        self._refusals = {
            each.webhook.id: each.refusals for each in stored if each.refusals
        }
        self._withdrawn: set[str] = set()
        """The IDs of the webhooks that have been removed since the node started."""
        self._report_timer = CoalescedCall(member.reactor, self._report_refusals)
        self._is_reporting = False
        """Whether the next report of refusals is under way, or waits for its turn."""
        self._join_lock = DeferredLock()
        self._invitation_check = CoalescedCall(member.reactor, self.accept_invitations)
        self._is_started = False
        self._announcement = CoalescedCall(member.reactor, self._announce)
        revocations.add_issuer(self)
        member.warnings.add_source(self.warnings)
        member.resources.on_close(
            self._invitation_check.cancel,
            self._announcement.cancel,
            self._report_timer.cancel,
        )

    def start(self) -> None:
        """Announce any change to the webhooks that a crash or a restore has caused."""
        self._is_started = True
        self.handle_roster_changed()
        self._report_soon()
        self._announce()

    def serve(self, requests: HostRequests) -> None:
        """Answer the requests that manage webhooks."""
        requests.register(AddWebhook, self._add)
        requests.register(ListWebhooks, self._list)
        requests.register(RemoveWebhook, self._remove)

    # --- Posting ----------------------------------------------------------------------

    def find(self, secret: bytes) -> Webhook | None:
        """Return the webhook that has a secret, if there is one."""
        return self._by_hash.get(sha256(secret).digest())

    async def post(self, webhook: Webhook, alert: Notice) -> None:
        """
        Post an alert, and wait until it is on disk.

        Raises:
            RateLimitError: The webhook's bot has posted too many alerts.
            RefusedError: The webhook may not post to its room.
            StorageError: The alert cannot be stored now, but may be later.
        """
        await self._join_if_invited(webhook)
        if webhook not in self._by_hash.values():
            raise RefusedError("the webhook was removed while the alert was waiting")
        room = self._require_room(webhook)
        await self._view(webhook.bot).sending.send(room, alert)

    # --- Refusals ---------------------------------------------------------------------

    def record_refusal(self, webhook: Webhook, reason: str) -> None:
        """
        Count a refused alert, tell its room if possible, and warn admins for a day.

        Most senders only log the answer, so the team would take the silence for peace.
        """
        refusals = self._refusals.setdefault(webhook.id, _Refusals())
        refusals.count += 1
        refusals.reason = reason
        refusals.at = self._member.reactor.seconds()
        self._report_soon()

    def warnings(self) -> list[Problem]:
        """Return a warning for each webhook that refuses alerts, or recently did."""
        # These leave out the count and the latest reason, because a server publishes
        # each change of a warning.
        problems = self._problems(with_reason=False)
        missing = [
            WEBHOOK_REFUSING.problem(
                f"the webhook {each.id} for {each.room or 'a private room'}"
                f" {IS_MISSING}",
                subject=each.id,
                rooms=(each.room,) if each.room else (),
                delay=RESTART_SECONDS,
            )
            for each in self._missing()
        ]
        return missing + [
            (WEBHOOK_REFUSING if self._is_refusing(each) else WEBHOOK_REFUSED).problem(
                f"the webhook {each.id} for {each.destination.name or 'a private room'}"
                f" {problems[each.id]}",
                subject=each.id,
            )
            for each in self._by_hash.values()
            if each.id in problems
        ]

    def rooms_on(self, node: AuthorKey, view: PersonView | None) -> tuple[str, ...]:
        """Return the rooms of a node's webhooks that a person can see."""
        webhooks = self.team.active_on(node)
        bots = {each.bot for each in webhooks}
        rooms = {each.room for each in webhooks if each.room}
        if bots and view is not None:
            for each in filter(
                None, map(view.rooms.describe_private, view.access.private_rooms())
            ):
                if any(member.person in bots for member in each.members):
                    rooms.add(each.room.name)
        return tuple(sorted(rooms)[:MAX_WEBHOOKS])

    def _report_soon(self) -> None:
        if not self._is_reporting and self._unreported():
            self._is_reporting = True
            self._report_timer.schedule(0)

    def _unreported(self) -> list[tuple[Webhook, _Refusals]]:
        return [
            (webhook, refusals)
            for webhook in self._by_hash.values()
            if (refusals := self._recent_refusals(webhook))
            and refusals.count > refusals.reported
        ]

    @deferred
    async def _report_refusals(self) -> None:
        unreported = self._unreported()
        self._is_reporting = bool(unreported)
        if not unreported:
            return
        self._report_timer.schedule(REFUSAL_NOTICE_INTERVAL)
        for webhook, refusals in unreported:
            await self._post_refusal_notice(webhook, refusals)
        with suppress(
            StorageError
        ):  # The status reports it, and the write is repeated.
            await self._revocations.save(self)

    async def _post_refusal_notice(self, webhook: Webhook, refusals: _Refusals) -> None:
        count = refusals.count - refusals.reported
        alerts = "an alert" if count == 1 else f"{count} alerts"
        text = (
            f"{REFUSAL_NOTICE_START} {alerts}: {refusals.reason}. Check the sender for"
            " what is missing here."
        )
        refusals.reported += count
        try:
            # This is not an alert, so it is posted even if alerts are over their limit.
            await self.post(webhook, Notice(text=text))
        except GossipChatError:
            refusals.reported -= count  # The disk or the room may accept it later.

    # --- Private rooms ----------------------------------------------------------------

    def handle_rooms_changed(self) -> None:
        """Check soon whether a webhook's bot has been invited to its room."""
        if self._by_hash:
            self._invitation_check.schedule(0)

    @deferred
    async def accept_invitations(self) -> None:
        """Make each webhook's bot join its private room, if it has been invited."""
        for webhook in list(self._by_hash.values()):
            with suppress(
                GossipChatError
            ):  # The next alert tries again, and reports it.
                await self._join_if_invited(webhook)

    async def _join_if_invited(self, webhook: Webhook) -> None:
        if not webhook.destination.private_id:
            return
        async with self._join_lock:
            room = self._private_room(webhook)
            if room is not None and room.state is RoomState.INVITED:
                await self._view(webhook.bot).rooms.join_private(room.room)

    def _private_room(self, webhook: Webhook) -> PrivateRoomView | None:
        if self._people.table.devices.local_account(webhook.bot) is None:
            return None
        return find_private_room(self._view(webhook.bot), webhook.destination)

    def _require_room(self, webhook: Webhook) -> Room:
        """Return the room that a webhook posts to, or raise ``RefusedError``."""
        if self._people.table.devices.local_account(webhook.bot) is None:
            raise RefusedError("the webhook's bot has been removed")
        if self._people.table.get(webhook.creator).is_removed:
            raise RefusedError("the webhook's creator is no longer in the team")
        if not webhook.destination.private_id:
            return PublicRoom(room_name(webhook.destination.name))
        room = self._private_room(webhook)
        if room is None or not room.members:
            raise RefusedError("the webhook is not a member of its private room")
        # Without this, an admin could reuse a bot to post where they are not a member.
        if all(member.person != webhook.creator for member in room.members):
            raise RefusedError("the webhook's creator is not in its private room")
        return room.room

    def _obstacle(self, webhook: Webhook) -> str | None:
        """Return why a webhook would refuse any alert, if it would."""
        try:
            self._require_room(webhook)
        except RefusedError as exc:
            return str(exc)
        return None if self._local_url() else "the web UI is off"

    def _is_refusing(self, webhook: Webhook) -> bool:
        refusals = self._refusals.get(webhook.id)
        earliest = self._member.reactor.seconds() - REFUSAL_UNHEALTHY_DURATION
        return bool(self._obstacle(webhook) or (refusals and refusals.at > earliest))

    def _problems(self, *, with_reason: bool) -> dict[str, str]:
        problems = {}
        for webhook in self._by_hash.values():
            if obstacle := self._obstacle(webhook):
                problems[webhook.id] = f"refuses alerts, because {obstacle}"
            elif refusals := self._recent_refusals(webhook):
                reason = f": {refusals.reason}" if with_reason else ""
                problems[webhook.id] = f"refused an alert in the last day{reason}"
        return problems

    def _recent_refusals(self, webhook: Webhook) -> _Refusals | None:
        refusals = self._refusals.get(webhook.id)
        earliest = self._member.reactor.seconds() - REFUSAL_WARNING_DURATION
        return refusals if refusals and refusals.at > earliest else None

    # --- Orders from admins -----------------------------------------------------------

    def handle_revocations(self, author: AuthorKey, ids: Collection[str]) -> None:
        """Carry out any orders among the revocations that have just arrived."""
        self.team.note_orders(author, ids)
        if author in self._admin_devices:
            key = self._member.key
            self._obey({id for id in self._public() if removal_order(key, id) in ids})

    def handle_roster_changed(self) -> None:
        """Carry out the stored orders of the devices that did not count until now."""
        previous = self._admin_devices
        self._admin_devices = self.team.admin_devices()
        added = self._admin_devices - previous
        with suppress(StorageError):  # The status reports it.
            self._obey(self.team.find_ordered(self._member.key, self._public(), added))

    def _public(self) -> list[str]:
        announced = self._announcements().values()
        return [each.id for of_bot in announced for each in of_bot if each.room]

    def _obey(self, ids: Set[str]) -> None:
        if ids:
            # The status reports a failing disk, and the write is repeated.
            self._revocations.revoke(ids).addErrback(Failure.trap, StorageError)

    # --- Managing ---------------------------------------------------------------------

    async def _add(self, asker: Asker, request: AddWebhook) -> WebhookAdded:
        asker.require_admin("add webhooks")
        destination = request.destination
        if not destination.private_id:
            destination = Destination(name=room_name(destination.name))
        if len(self._by_hash) >= MAX_WEBHOOKS:
            raise RefusedError(
                f"a node can have at most {MAX_WEBHOOKS} webhooks; remove one first"
            )
        local_url = self._local_url()
        if local_url is None:
            raise RefusedError(
                f"{self._member.name} cannot receive alerts, because its web UI is off;"
                " restart it with --web tcp:8080"
            )
        bot = self._people.bot(request.nick)
        if bot.kind is not PersonKind.BOT:
            raise RefusedError(
                f"a webhook cannot post as {bot.nick}, who is a person; choose a"
                " different nick"
            )
        if len(self._announcements().get(bot.id, ())) >= MAX_WEBHOOKS_PER_BOT:
            raise RefusedError(
                f"{bot.nick} already has {MAX_WEBHOOKS_PER_BOT} webhooks, which is the"
                " limit; choose a different nick"
            )
        webhook = Webhook(
            id=secrets.token_hex(6),
            destination=destination,
            bot=bot.id,
            creator=asker.person,
            creator_device=asker.device,
            created_ms=wall_ms(),
        )
        secret = secrets.token_hex(20)
        self._by_hash[sha256(secret.encode()).digest()] = webhook
        try:
            await self._people.save(bot.id)
            await self._revocations.save(self)
        except StorageError:
            self.discard({webhook.id})  # Nobody will ever know its secret.
            raise
        self._announce()
        return WebhookAdded(webhook=webhook, secret=secret, local_url=local_url)

    async def _list(self, asker: Asker, request: ListWebhooks) -> WebhookList:
        self._require_owner_or_admin(asker, "list webhooks")
        unsaved = ""
        try:
            await self._revocations.flush()
        except StorageError as exc:
            unsaved = str(exc)
        webhooks = tuple(self._by_hash.values())
        return WebhookList(
            webhooks=webhooks,
            problems=self._problems(with_reason=True),
            refused={id: each.count for id, each in self._refusals.items()},
            missing=tuple(self._missing()),
            unsaved=unsaved,
        )

    async def _remove(self, asker: Asker, request: RemoveWebhook) -> Done:
        self._require_owner_or_admin(asker, "remove webhooks")
        matches = [each for each in self._by_hash.values() if each.id == request.id]
        if request.id not in self.credentials():
            # An earlier attempt may have removed the webhook without saving that.
            await self._revocations.flush()
            raise no_such_webhook(request.id)
        await self._revocations.revoke([request.id])
        for webhook in matches:
            await self._leave_unless_needed(webhook)
        return Done()

    async def _leave_unless_needed(self, removed: Webhook) -> None:
        room = self._private_room(removed)
        if room is None or not room.members:
            return
        for other in self._by_hash.values():
            if other.bot == removed.bot and self._private_room(other) == room:
                return
        try:
            await self._view(removed.bot).rooms.leave_private(
                room.room, out_of_date=True
            )
        except GossipChatError as exc:
            raise RefusedError(
                f"the webhook was removed, but its bot could not leave ({exc}); remove"
                " it from the room"
            ) from None

    def _announce(self) -> None:
        """Tell the other nodes which alerts stop if this node becomes unreachable."""
        if not self._people.table.devices.is_local_device_removed:
            self._people.announce_webhooks(self._announcements())

    def _announcements(self) -> dict[PersonId, list[AnnouncedWebhook]]:
        # A missing webhook stays announced, so that its warning outlasts a restart.
        rows = [(w.id, w.destination.name, w.bot) for w in self._by_hash.values()]
        rows += [(w.id, w.room, w.bot) for w in self._missing()]
        by_bot: dict[PersonId, list[AnnouncedWebhook]] = {}
        for id, room, bot in rows:
            by_bot.setdefault(bot, []).append(AnnouncedWebhook(id=id, room=room))
        # Adding webhooks before a restored node has caught up can exceed the limit.
        return {bot: each[:MAX_WEBHOOKS_PER_BOT] for bot, each in by_bot.items()}

    def _missing(self) -> list[MissingWebhook]:
        known = {webhook.id for webhook in self._by_hash.values()} | self._withdrawn
        return [
            MissingWebhook(id=each.id, room=each.room, bot=bot)
            for bot, announced in self._people.table.local.announced_webhooks().items()
            for each in announced
            if each.id not in known
        ]

    def _local_url(self) -> str | None:
        url = self._member.frontends["web"]
        return None if url == "none" else url

    def _require_owner_or_admin(self, asker: Asker, action: str) -> None:
        if asker.device != self._member.key:
            asker.require_admin(action)

    # --- The Issuer protocol ----------------------------------------------------------

    def credentials(self) -> dict[str, str | None]:
        """Return the IDs of the webhooks, none of which ends with a session."""
        ids = [webhook.id for webhook in self._by_hash.values()]
        return dict.fromkeys(ids + [webhook.id for webhook in self._missing()])

    def discard(self, ids: Set[str]) -> None:
        """Forget some webhooks."""
        self._withdrawn |= ids
        self._by_hash = {
            key: each for key, each in self._by_hash.items() if each.id not in ids
        }
        if self._is_started:
            self._announcement.schedule(0)

    def write(self) -> Deferred[None]:
        """Durably write ``webhooks.json``."""
        stored = [
            _StoredWebhook(
                webhook=webhook,
                secret_hash=key,
                refusals=self._refusals.get(webhook.id),
            )
            for key, webhook in self._by_hash.items()
        ]
        content = _WebhooksFile(version=1, webhooks=stored)
        return self._member.files.write(WEBHOOKS_FILE, content)


def find_private_room(
    view: PersonView, destination: Destination
) -> PrivateRoomView | None:
    """Return a person's view of a destination, or of the room that now continues it."""
    rooms = filter(None, map(view.rooms.describe_private, view.access.private_rooms()))
    by_room = {each.room: each for each in rooms}
    found = next((r for r in by_room.values() if r.id == destination.private_id), None)
    while found is not None and found.continued_in in by_room:
        found = by_room.pop(found.continued_in)
    return found


def no_such_webhook(id: str) -> RefusedError:
    """Return the error for an unknown ID."""
    return RefusedError(
        f"there is no webhook {short_repr(id)} (see `gossipchat webhook list`)"
    )


def read_webhooks(data_dir: Path) -> list[Webhook]:
    """Return the webhooks that a data directory holds, or raise ``StorageError``."""
    return [row.webhook for row in _read(data_dir)]


def _read(data_dir: Path) -> list[_StoredWebhook]:
    content = read_file(data_dir, WEBHOOKS_FILE, _WebhooksFile)
    return [] if content is None else content.webhooks
