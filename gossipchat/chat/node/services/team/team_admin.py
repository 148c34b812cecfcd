"""
Administer a team from a running node: removals, roles, primary devices and ownership.

The rules are in ``gossipchat.chat.team.roster``. This module supplies the node's keys
and logs to them, publishes the result, and tracks what needs an admin's attention.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import islice
from typing import NamedTuple

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace
from twisted.internet.defer import DeferredLock

from gossipchat.base import warnings
from gossipchat.base.errors import (
    ConfirmationNeededError,
    GossipChatError,
    RefusedError,
    StorageError,
    short_repr,
)
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.base.warnings import Problem
from gossipchat.chat.data_files import DISMISSED_FILE
from gossipchat.chat.node.datadir.recovery_key import (
    parse_recovery_key,
    recovery_key_path,
)
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.node.services.durable_log.chat_storage import ChatStorage
from gossipchat.chat.node.services.durable_log.out_of_date import (
    catch_up,
    describe_discarding,
    describe_unreachable,
)
from gossipchat.chat.node.services.people.directory import PeopleService
from gossipchat.chat.node.services.team.removal_text import (
    describe_consequences,
    describe_sign_ins,
    describe_stranded,
    may_have_webhooks,
)
from gossipchat.chat.node.services.team.roster_text import RosterText
from gossipchat.chat.team.person import Role
from gossipchat.chat.team.roster.changes import CutoffsTooLargeError, sign_device_list
from gossipchat.chat.team.roster.edits import (
    NotPermittedError,
    NotPrimaryDeviceError,
    RosterEdit,
    RosterEditor,
    unmet_intent,
    void_in_fair_order,
)
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.statements import (
    DeviceList,
    RosterStatement,
    StatementId,
    TeamRank,
    public_key_of,
)
from gossipchat.chat.team.sync.events import AddStatementsRequest
from gossipchat.chat.team.sync.machine import TeamMachine
from gossipchat.chat.warnings import (
    LEAVE_REQUESTED,
    RECOVERY_KEY_STORED,
    TEAM_CHANGE_UNDONE,
)
from gossipchat.cluster.log.chains import CutoffTip, cutoff_tips
from gossipchat.cluster.member.async_utils import (
    Unsubscribe,
    Watchers,
    call_in_worker,
    deferred,
    poll_until,
)
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.replication.machine import Replication

MAX_REPORTS = 20
"""Maximum number of overruled roster changes that are reported to the user at a
time."""

MIN_ID_DIGITS = 4
"""The shortest prefix by which a user can name a device or a change."""

LEAVE_CHECK_INTERVAL = 1.0
"""Seconds between attempts to remove the people who have asked to leave."""

TURN_SECONDS = 2.0
"""Seconds by which each admin's node follows the previous one in removing the people
who ask to leave. Otherwise, the roster would gain a removal from every admin."""

SPREAD_TIMEOUT = 5.0
"""Seconds to wait for another node to receive our own request to leave."""

UNKNOWN_DEVICES_LOST = (
    "Devices and people that were added since it was last in contact could be locked"
    " out of the team."
)


class DescribedChange(NamedTuple):
    """A roster statement, and a sentence that describes it."""

    statement: RosterStatement
    text: str
    details: str = ""
    arrived_ms: int | None = None


class PendingReview(NamedTuple):
    """
    The consequences of a roster edit that the user must confirm before it is signed.
    """

    changes: list[DescribedChange]
    """The earlier roster changes that the edit would undo unless the user keeps
    them."""
    warning: str
    """A consequence that the user may not expect, or an empty string."""
    consequences: tuple[str, ...] = ()
    """Sentences about the people and devices that a removal affects."""
    sign_ins: str = ""
    """What it means to keep or to end a removed device's sign-ins."""
    webhook_devices: frozenset[AuthorKey] = frozenset()
    """The removed devices whose webhooks, if they added any, keep working."""
    out_of_date: str = ""
    """What a removal could lose because this node has not caught up, if it has not."""


class TeamAdmin:
    """
    Changes the team's roster on behalf of the person who runs this node.

    Args:
        member: The running node.
        team: The node's team state machine.
        people: Supplies the names of people and devices.
        reactor: The reactor to wait on.
        storage: Holds the log, which is synced before a change is published.
    """

    def __init__(
        self,
        member: RunningMember,
        team: TeamMachine,
        people: PeopleService,
        reactor: INodeReactor,
        storage: ChatStorage,
    ) -> None:
        self._database = storage.database
        self._team = team
        self._member = member
        self._people = people
        self._reactor = reactor
        self._dismissed = set(member.files.read(DISMISSED_FILE, list[str]) or ())
        # Edits are serialized, because each statement must build on the previous one.
        self._lock = DeferredLock()
        self._watchers: Watchers[None] = Watchers()
        self._is_removing_leavers = False
        self._is_stopped = False
        self._lossy_edit: RosterEdit | None = None
        """The edit for which the user was last warned that it discards messages."""

    # --- Reading ----------------------------------------------------------------------

    @property
    def roster(self) -> TeamRoster:
        """The current roster."""
        return self._team.roster

    def watch(self, watcher: Callable[[None], None]) -> Unsubscribe:
        """
        Call a watcher whenever the roster or the list of overruled changes is updated.
        """
        return self._watchers.add(watcher)

    def find_device(self, person: PersonId, text: str) -> AuthorKey:
        """
        Return a person's current or former device by a prefix of its name or its ID.

        Raises:
            RefusedError: No device matches, or several do.
        """
        entry = self.roster.people.get(person)
        current = [proof.device for proof in entry.devices] if entry else []
        # A thief may have removed the device that the user wants to make primary.
        former = [key for owner, key in self.roster.former_devices if owner == person]
        # Devices choose their names, so one can be named after another's ID.
        for key in (*current, *former):
            if key.hex() == text:
                return key
        for candidates in (current, former):
            matches = [
                key
                for key in candidates
                if text in (self._people.node_name(key), self._people.device_label(key))
                or _is_prefix(text, key)
            ]
            if matches:
                return _only_match(text, matches, describe=bytes.hex)
        # Former devices count too. Otherwise, a prefix that was meant for a lost laptop
        # could select its replacement once someone else has removed the lost one.
        matches = [
            key
            for key in dict.fromkeys([*current, *former])
            if text and self._people.node_name(key).startswith(text)
        ]
        if matches:
            return _only_match(text, matches, describe=self._people.node_name)
        names = ", ".join(map(self._people.device_label, current)) or "none"
        nick = self._people.table.get(person).nick
        raise RefusedError(
            f"{nick} has no device named {short_repr(text)}; their devices are: {names}"
        )

    def void_changes(self) -> list[DescribedChange]:
        """
        Return the roster changes that were overruled by a conflicting change.

        Changes whose warning the user has dismissed are left out.
        """
        text = self._text()
        return [
            DescribedChange(statement, text.void(statement, edit))
            for statement, edit in islice(self._unmet_intents(), MAX_REPORTS)
        ]

    def leaving(self) -> list[PersonId]:
        """Return the people who have asked to be removed from the team."""
        return list(_leave_requests(self.roster))

    def stored_recovery_key(self) -> str | None:
        """Return the path of the recovery key if it is still on this device."""
        path = recovery_key_path(self._member.settings.data)
        return str(path) if path.exists() else None

    def warnings(self) -> Iterator[Problem]:
        """Warn of team problems that this node's user should fix."""
        for change in self.void_changes():
            yield TEAM_CHANGE_UNDONE.problem(change.text, subject=change.text)
        yield from self._leave_requests()
        if self._team.is_nearly_full:
            yield warnings.NEAR_LIMIT.problem(
                "the team's roster is nearly full, so people who ask to leave are no"
                " longer removed automatically; the owner can make room by removing"
                " whoever flooded it (`gossipchat team remove NICK --discard all`)",
                subject="roster",
            )
        path = self.stored_recovery_key()
        if path is not None:
            yield RECOVERY_KEY_STORED.problem(
                f"anyone who gets {path} can take over the team"
            )

    def _leave_requests(self) -> Iterator[Problem]:
        table = self._people.table
        is_owner = table.get(table.owner).role is Role.OWNER
        for person in map(table.get, self.leaving()):
            if is_owner or person.role is Role.MEMBER:
                yield LEAVE_REQUESTED.problem(
                    "Review their changes and remove them (`gossipchat team remove"
                    f" {person.nick}`).",
                    summary=f"{person.nick} has asked to leave the team",
                    subject=person.id,
                )

    # --- Changing the roster ----------------------------------------------------------

    @deferred
    async def edit(
        self,
        edit: RosterEdit,
        keep: Collection[str] | None,
        recovery_key: str | None = None,
        *,
        out_of_date: bool = False,
    ) -> PendingReview | None:
        """
        Sign and publish a roster edit, or return what the user must confirm first.

        An edit can undo earlier changes. The caller then shows the returned
        ``PendingReview`` to the user, and calls again with ``keep`` set to the changes
        that should stay in effect. That call can return a second review, if the edit
        turns out to discard messages.

        Args:
            edit: The edit.
            keep: The IDs of the reviewed changes to keep, or None before the review.
            recovery_key: The contents of the recovery key's file.
            out_of_date: Whether to go ahead although other nodes may have messages or
                roster changes that this node lacks, and that the edit would discard.

        Returns:
            None if the edit has taken effect on this node and is on disk.

        Raises:
            ConfirmationNeededError: The edit needs ``out_of_date``.
            UsageError: The edit is invalid or not allowed. Nothing has changed.
        """
        root_key = None if recovery_key is None else self._check(recovery_key)
        if not out_of_date and (warning := await self._catch_up(edit, keep, root_key)):
            raise ConfirmationNeededError(warning)
        async with self._lock:
            with self._explaining_refusal(edit):
                return await self._apply(self._editor(root_key), edit, keep)

    @deferred
    async def preview_removal(
        self,
        removal: RosterEdit,
        keep: Collection[str] | None,
        recovery_key: str | None = None,
    ) -> PendingReview:
        """
        Describe everything that ``edit`` would do for a removal, and change nothing.

        Raises:
            UsageError: The removal is not allowed.
        """
        root_key = None if recovery_key is None else self._check(recovery_key)
        out_of_date = await self._catch_up(removal, keep, root_key)
        editor = self._editor(root_key)
        in_thread = self._member.transport.in_thread
        with self._explaining_refusal(removal):
            review: list[RosterStatement] = await in_thread(editor.review, removal)
        self._lossy_edit = None
        discard = set() if keep is None else _unapproved(review, keep)
        devices_after = await in_thread(editor.devices_after, removal, discard)
        consequences = describe_consequences(
            editor.roster, self._people, removal.person, devices_after
        )
        leaving = set(editor.roster.devices.values()) - set(devices_after.values())
        nick = self._text().nick(removal.person)
        roster = editor.roster
        webhook_devices = frozenset(
            device
            for device, person in roster.devices.items()
            if device not in devices_after
            and device not in roster.hosts
            and person not in leaving
            and may_have_webhooks(roster, person)
        )
        departing = roster.devices.keys() - devices_after.keys()
        sentences = (
            *consequences,
            *self._founder_warnings(leaving),
            describe_unreachable(self._member, self._people, departing),
        )
        return self._describe_review(review)._replace(
            sign_ins=describe_sign_ins(roster, nick, removal, devices_after),
            webhook_devices=webhook_devices,
            consequences=tuple(filter(None, sentences)),
            out_of_date=out_of_date,
        )

    def _founder_warnings(self, leaving: Iterable[PersonId]) -> Iterator[str]:
        rooms = chat_of(self._member.peer).private_rooms
        people = self._people
        for person in sorted(leaving):
            devices = (
                *people.table.devices.of(person),
                *people.table.devices.former_of(person),
            )
            founded = list(map(rooms.summary_of, rooms.founded_by(devices)))
            yield from describe_stranded(
                people.table.get(person).nick, founded, people.owner
            )

    def edit_to_repeat(self, change: str) -> RosterEdit:
        """
        Return a roster edit that reapplies an overruled change.

        ``change`` is a prefix of the overruled change's ID.
        """
        return self._find_void(change)[1]

    @deferred
    async def dismiss(self, change: str) -> None:
        """
        Dismiss the warning about an overruled roster change.

        ``change`` is a prefix of the overruled change's ID.
        """
        statement, _ = self._find_void(change)
        async with self._lock:
            await self._dismiss([statement.id.hex()])

    @deferred
    async def ask_for_removal(self) -> bool:
        """
        Publish a request for a higher-ranking person to remove our user from the team.

        Returns:
            Whether another node has received the request. Only a primary device can
            sign it, so this is always False on any other device.
        """
        person = self._people.owner
        async with self._lock:
            editor = self._editor(None)
            entry = editor.roster.people.get(person)
            if entry is None or entry.primary != self._member.key:
                return False
            request: RosterStatement = await self._member.transport.in_thread(
                sign_device_list,
                editor.roster,
                editor.key,
                person=person,
                devices=entry.devices,
                leaving=[
                    tip
                    for proof in entry.devices
                    for tip in self._latest_tip(proof.device)
                ],
            )
            await self._publish([request])

        def has_spread() -> bool:
            return person not in self.roster.people or self._team.is_shared(request.id)

        return await poll_until(self._reactor, has_spread, SPREAD_TIMEOUT)

    def roster_changed(self) -> None:
        """
        Notify the roster's watchers, and schedule removing anyone who asked to leave.
        """
        self._watchers.notify(None)
        if not self._is_removing_leavers and _leave_requests(self.roster):
            self._is_removing_leavers = True
            self._member.transport.call_later(self._turn_delay(), self._remove_leavers)

    def stop(self) -> None:
        """Stop automatically removing the people who ask to leave the team."""
        self._is_stopped = True

    # --- Helpers ----------------------------------------------------------------------

    def _text(self) -> RosterText:
        return RosterText(self.roster, self._people)

    def _check(self, recovery_key: str) -> Ed25519PrivateKey:
        key = parse_recovery_key(recovery_key)
        if public_key_of(key) not in self.roster.team.root_keys:
            raise RefusedError("this is the recovery key of another team")
        return key

    def _editor(self, recovery_key: Ed25519PrivateKey | None) -> RosterEditor:
        tips_of = self._member.peer.replication.log.cutoff_tips
        return RosterEditor(
            roster=self.roster,
            person=self._people.owner,
            key=self._member.transport.identity,
            tips={device: tips_of(device) for device in self.roster.devices},
            recovery_key=recovery_key,
        )

    def _latest_tip(self, device: AuthorKey) -> list[CutoffTip]:
        """Return the tip of a device's newest entry, as a list that may be empty."""
        feeds = self._member.peer.replication.log.feeds_by(device)
        newest = sorted(feeds, key=lambda feed: feed.last_order_key)[-1:]
        return sorted(cutoff_tips(newest))[-1:]

    @contextmanager
    def _explaining_refusal(self, edit: RosterEdit) -> Iterator[None]:
        try:
            yield
        except NotPermittedError as exc:
            raise RefusedError(self._text().not_permitted(edit, exc.needed)) from None
        except NotPrimaryDeviceError:
            raise RefusedError(self._text().not_primary(self._people.owner)) from None

    async def _catch_up(
        self,
        edit: RosterEdit,
        keep: Collection[str] | None,
        root_key: Ed25519PrivateKey | None,
    ) -> str:
        """Fetch what an edit could discard, and return a warning if that fails."""
        roster = self.roster
        warning = await self._catch_up_once(edit, keep, root_key)
        if warning or self.roster is roster:
            return warning
        # We may just have learned of another device that the edit affects.
        return await self._catch_up_once(edit, keep, root_key)

    async def _catch_up_once(
        self,
        edit: RosterEdit,
        keep: Collection[str] | None,
        root_key: Ed25519PrivateKey | None,
    ) -> str:
        editor = self._editor(root_key)
        in_thread = self._member.transport.in_thread
        with self._explaining_refusal(edit):
            superseded = editor.superseded_devices(edit)
            review: list[RosterStatement] = await in_thread(editor.review, edit)
        discard = set() if keep is None else _unapproved(review, keep)
        # A new role or primary device removes only the devices that the review rejects.
        removal = RosterEdit(
            person=edit.person, is_removal=edit.is_removal, unlink=edit.unlink
        )
        if deposed := editor.deposed_owner(edit):
            removal = RosterEdit(person=deposed, is_removal=True)
        devices_after = await in_thread(editor.devices_after, removal, discard)
        departing = editor.roster.devices.keys() - devices_after.keys()
        losses = []
        if departing:
            losses.append(describe_discarding("was sent from the removed devices"))
        if superseded and not edit.is_removal:
            losses.append(UNKNOWN_DEVICES_LOST)
        return await catch_up(
            self._member,
            departing=departing,
            superseded=superseded,
            loss=" ".join(losses),
        )

    async def _apply(
        self, editor: RosterEditor, edit: RosterEdit, keep: Collection[str] | None
    ) -> PendingReview | None:
        # These steps evaluate the roster several times, which is slow in a large team.
        in_thread = self._member.transport.in_thread
        review: list[RosterStatement] = await in_thread(editor.review, edit)
        deposed = editor.deposed_owner(edit)
        if keep is None:
            self._lossy_edit = None
            if review or deposed:
                return self._describe_review(review, deposed)

        discard = _unapproved(review, keep or ())
        editor = replace(editor, may_truncate=edit == self._lossy_edit)
        approved = {item.id for item in review} - discard
        try:
            statements = await in_thread(editor.sign, edit, approved)
        except CutoffsTooLargeError as exc:
            self._lossy_edit = edit
            pending = self._describe_review(review)
            return pending._replace(warning=f"{str(exc).capitalize()}.")
        await self._publish(statements)
        if discard:
            # The edit has succeeded, even if the disk is now full.
            with suppress(GossipChatError):
                await self._dismiss(key.hex() for key in discard)
        return None

    def _describe_review(
        self,
        review: Iterable[RosterStatement],
        deposed: PersonId | None = None,
    ) -> PendingReview:
        text = self._text()
        warning = ""
        if deposed is not None:
            warning = (
                f"This removes {text.nick(deposed)} and their devices from the team."
                " To let them stay as an admin, do this on one of their devices."
            )
        changes = [
            DescribedChange(
                statement=item,
                text=text.statement(item),
                details=text.details(item),
                arrived_ms=self._team.arrival_of(item.id),
            )
            for item in review
        ]
        changes.sort(
            key=lambda change: (
                change.arrived_ms or 0,
                change.statement.body.number,
                change.text,
            )
        )
        return PendingReview(changes=changes, warning=warning)

    async def _publish(self, statements: Iterable[RosterStatement]) -> None:
        # A removal names the device's last valid entries, and this node may have their
        # only copy. If a crash lost them, no node could verify, and therefore fetch,
        # the entries before them. A failing database must not prevent a removal.
        with suppress(StorageError):
            await call_in_worker(self._reactor, self._database.when_written)
        request = AddStatementsRequest(
            request_id=object(), statements=tuple(statements)
        )
        await self._member.driver.request(request)

    def _unmet_intents(self) -> Iterable[tuple[RosterStatement, RosterEdit]]:
        roster = self.roster
        statements = (
            statement
            for statement in void_in_fair_order(roster)
            if statement.id.hex() not in self._dismissed
        )
        for statement in statements:
            edit = unmet_intent(roster, statement)
            if edit is not None:
                yield statement, edit

    def _find_void(self, change: str) -> tuple[RosterStatement, RosterEdit]:
        matches = [
            item for item in self._unmet_intents() if _is_prefix(change, item[0].id)
        ]
        if len(matches) != 1:
            raise RefusedError(
                f"{short_repr(change)} does not identify one of the roster changes"
                " that were undone (`gossipchat team` lists their IDs)"
            )
        return matches[0]

    async def _dismiss(self, changes: Iterable[str]) -> None:
        void = {item.statement.id.hex() for item in self.roster.void}
        dismissed = void & self._dismissed.union(changes)
        await self._member.files.write(DISMISSED_FILE, sorted(dismissed))
        self._dismissed = dismissed
        self._watchers.notify(None)

    @deferred
    async def _remove_leavers(self) -> None:
        """
        Remove the people who asked to leave the team.

        A removal that the user would have to review first is skipped.
        """
        roster = self.roster
        is_waiting = False
        for person, tips in _leave_requests(roster).items():
            if self._is_stopped:
                return
            devices = [proof.device for proof in roster.people[person].devices]
            if not has_whole_logs(self._member.peer.replication, devices, tips):
                is_waiting = True
                continue
            if not self._may_remove_automatically():
                break
            # This fails unless we outrank the person. The request names their last
            # entries, so there is no need to ask whether this node is out of date.
            removal = RosterEdit(person=person, is_removal=True)
            with suppress(GossipChatError):
                await self.edit(removal, keep=None, out_of_date=True)
        # Another request may have arrived while a removal was being signed.
        self._is_removing_leavers = is_waiting or self.roster is not roster
        if self._is_removing_leavers:
            self._member.transport.call_later(
                LEAVE_CHECK_INTERVAL + self._turn_delay(), self._remove_leavers
            )

    def _turn_delay(self) -> float:
        """Return how long to leave automatic removals to the owner and other admins."""
        people = self.roster.people
        signers = [key for key, entry in people.items() if entry.role >= TeamRank.ADMIN]
        signers.sort(key=lambda key: (-people[key].role, key))
        person = self._people.owner
        return TURN_SECONDS * signers.index(person) if person in signers else 0.0

    def _may_remove_automatically(self) -> bool:
        signer = self.roster.people.get(self._people.owner)
        if signer is None or signer.primary != self._member.key:
            return False
        return signer.role >= TeamRank.ADMIN and not self._team.is_nearly_full


def has_whole_logs(
    replication: Replication, devices: Collection[AuthorKey], tips: Iterable[CutoffTip]
) -> bool:
    """
    Return whether this node has all the log entries of a departing person's devices.

    A removal preserves only the entries that its signer has. ``tips`` are from the
    request to leave, and name only each device's newest entry. A new node fetches that
    first, and may still lack the device's earlier feeds.
    """
    logs = replication.log
    offered = [feed for feed in logs.offered_feeds() if feed.author in devices]
    tips_of = logs.cutoff_tips
    # The order leaves the highest sequence number of each feed.
    stored = {tip.epoch: tip.seq for key in devices for tip in sorted(tips_of(key))}
    has_newest = all(stored.get(tip.epoch, 0) >= tip.seq for tip in tips)
    return has_newest and not logs.behind(offered)


def _only_match(
    text: str, matches: Sequence[AuthorKey], *, describe: Callable[[AuthorKey], str]
) -> AuthorKey:
    """Return the only matching device, or raise ``RefusedError`` with the choices."""
    if len(matches) > 1:
        choices = " or ".join(map(describe, matches))
        raise RefusedError(f"{short_repr(text)} is ambiguous; use {choices}")
    return matches[0]


def _unapproved(
    review: Iterable[RosterStatement], keep: Collection[str]
) -> set[StatementId]:
    approved = set(keep)
    return {item.id for item in review if item.id.hex() not in approved}


def _leave_requests(roster: TeamRoster) -> dict[PersonId, tuple[CutoffTip, ...]]:
    latest = (roster.in_force[person][-1].body for person in roster.people)
    return {
        body.person: body.leaving
        for body in latest
        if isinstance(body, DeviceList) and body.leaving is not None
    }


def _is_prefix(text: str, id: bytes) -> bool:
    return len(text) >= MIN_ID_DIGITS and id.hex().startswith(text)
