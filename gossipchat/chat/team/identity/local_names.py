"""Name and rename the people on this node, and queue their names to be published."""

from collections.abc import Callable, Iterable, Mapping

from msgspec.structs import replace

from gossipchat.base.errors import HandleTakenError, RefusedError, UnknownPersonError
from gossipchat.base.types import PersonId
from gossipchat.chat.team.identity.claims import Claim, ClaimRank
from gossipchat.chat.team.identity.device_directory import DeviceDirectory
from gossipchat.chat.team.identity.handles import (
    casefold_handle,
    validate_display_name,
    validate_handle,
)
from gossipchat.chat.team.identity.key_trust import KeyTrust
from gossipchat.chat.team.identity.nick_directory import NickDirectory
from gossipchat.chat.team.identity.person_records import PersonRecords
from gossipchat.chat.team.identity.statements import (
    MAX_STATEMENT_NUMBER,
    AnnouncedWebhook,
    NameStatement,
    PersonRecord,
    ServerProfile,
)
from gossipchat.chat.team.person import OWNER, AccountId, Person, PersonKind, person_id

MAX_LOCAL_PEOPLE = 1280
"""Maximum number of current people on this node."""

MAX_RESTORATIONS = 4
"""Maximum number of times that a process republishes the owner's chosen handle after
another statement has overridden it. Without a limit, two hosts with the same identity
would keep overwriting each other's statements."""

IS_A_SERVER = (
    "this node is a server, which has no nick and cannot chat; use your own computer"
)


class LocalNames:
    """
    The names of this node's owner, bots and hosted people. See ``People.local``.

    Create this once the stored records are loaded, but before any others are added.

    Attributes:
        linked_to: The value for the ``person`` field of local entries. It is the owner
            on a linked device, and None on a person's first device.
        is_first_start: Whether the owner had no stored record.
    """

    def __init__(
        self,
        records: PersonRecords,
        devices: DeviceDirectory,
        nicks: NickDirectory,
        trust: KeyTrust,
        get_person: Callable[[PersonId], Person],
    ) -> None:
        is_first_device = records.owner == person_id(records.local_key, OWNER)
        self.linked_to = None if is_first_device else records.owner
        self.is_first_start = records.owner not in records.by_id
        self._records = records
        self._devices = devices
        self._nicks = nicks
        self._trust = trust
        self._get_person = get_person
        self._owner = records.owner
        self._local_key = records.local_key
        self._chosen_handle: str | None = None
        """The handle that the owner has chosen since this process started, if any."""
        self._restorations = 0
        self._unpublished: dict[PersonId, None] = {}

    # --- Changes by local users -------------------------------------------------------

    def name_owner(self, handle: str, *, is_default: bool = False) -> None:
        """
        Set the owner's handle at startup, even if someone else has the same handle.

        A configured handle applies only if the setting has changed since the previous
        start. Otherwise, a service with a fixed command line would undo every rename.
        In a team, the handle from the roster takes the place of the default.

        Args:
            handle: A valid handle.
            is_default: Whether the handle applies only if the owner has none yet.
        """
        if self._devices.is_server(self._owner):
            return
        configured = None if is_default else handle
        record = self._records.get(self._owner)
        if record is not None and record.configured_handle == configured:
            return
        if record is not None and self.is_first_start and self._has_other_devices():
            # The person already has a name, which this device has yet to receive.
            self._records.put(replace(record, configured_handle=configured))
            return
        self._chosen_handle = configured
        if record is None:
            # A default handle gets number 0. If the database was lost, any name that
            # peers still have then overrides it.
            number = 0 if is_default else 1
            self._issue(self._owner, NameStatement(number=number, handle=handle))
        elif not is_default:
            renamed = _with_handle(record.statement, handle)
            self._revise(self._owner, record.statement, renamed)
        self._records.put(
            replace(self._records.by_id[self._owner], configured_handle=configured)
        )

    def create_bot(self, account: AccountId, handle: str) -> Person:
        """
        Add a bot to this node.

        Raises:
            UsageError: The handle is invalid.
            HandleTakenError: Someone else has the handle.
            RefusedError: This node has too many people.
        """
        id = person_id(self._local_key, account)
        statement = NameStatement(
            account=account,
            number=1,
            handle=validate_handle(handle),
            kind=PersonKind.BOT,
        )
        self._require_available(id, statement)
        self._make_room()
        self._issue(id, statement)
        return self._nicks.people[id]

    def rename(
        self, id: PersonId, handle: str | None = None, name: str | None = None
    ) -> Person:
        """
        Change a local person's handle or display name. None leaves a value unchanged.

        Raises:
            UsageError: The handle or display name is invalid.
            HandleTakenError: Someone else has the handle.
            UnknownPersonError: The person is not on this node.
        """
        self.require_account(id)
        previous = self._local_statement(id)
        statement = previous
        if name is not None:
            statement = replace(statement, name=validate_display_name(name))
        if handle is not None:
            statement = _with_handle(statement, validate_handle(handle))
        if statement.handle != previous.handle:
            self._require_available(id, statement)
            if id == self._owner:
                self._chosen_handle = statement.handle
        self._revise(id, previous, statement)
        return self._nicks.people[id]

    def announce(self, profile: ServerProfile) -> None:
        """As a server, publish a profile unless it is the current one."""
        statement = self._local_statement(self._owner)
        self._revise(self._owner, statement, replace(statement, server=profile))

    def announced_webhooks(self) -> dict[PersonId, tuple[AnnouncedWebhook, ...]]:
        """Return the webhooks in the latest statement of each local bot."""
        records = self._records.by_id
        return {
            id: records[id].statement.webhooks
            for id in self._records.local_accounts
            if not records[id].statement.is_removed
        }

    def announce_webhooks(
        self, webhooks: Mapping[PersonId, Iterable[AnnouncedWebhook]]
    ) -> None:
        """Publish the webhooks of all local bots."""
        for id, announced in self.announced_webhooks().items():
            current = tuple(webhooks.get(id, ()))
            previous = self._records.by_id[id].statement
            if current != announced and previous.kind is PersonKind.BOT:
                self._revise(id, previous, replace(previous, webhooks=current))

    def remove(self, id: PersonId) -> None:
        """
        Remove a bot from this node, and release its handle.

        Raises:
            RefusedError: The person is the owner, or is not on this node.
        """
        if id == self._owner:
            raise RefusedError("the owner of a node cannot be removed")
        statement = self._local_statement(id)
        self._revise(id, statement, replace(statement, is_removed=True))

    def count_admin_sign_in(self, id: PersonId) -> None:
        """Announce that an admin has been given a way to sign in as a hosted person."""
        statement = self._local_statement(id)
        count = min(statement.admin_sign_ins + 1, MAX_STATEMENT_NUMBER)
        self._revise(id, statement, replace(statement, admin_sign_ins=count))

    def require_account(self, id: PersonId) -> AccountId:
        """Return a person's account, or raise RefusedError if they cannot chat here."""
        if self._devices.is_server(id):
            raise RefusedError(IS_A_SERVER)
        return self._require_local(id)

    def has_room(self) -> bool:
        """Return whether this node is below its limit on local people."""
        return len(self._records.local_accounts) < MAX_LOCAL_PEOPLE

    def _has_other_devices(self) -> bool:
        return self.linked_to is not None or len(self._devices.of(self._owner)) > 1

    def _require_local(self, id: PersonId) -> AccountId:
        account = self._devices.local_account(id)
        if account is None:
            nick = self._get_person(id).nick
            raise UnknownPersonError(f"{nick} has no account on this node")
        return account

    def _local_statement(self, id: PersonId) -> NameStatement:
        self._require_local(id)
        return self._records.by_id[id].statement

    def _require_available(self, id: PersonId, statement: NameStatement) -> None:
        for claim in self._nicks.claims.on(statement.handle):
            if claim.person == id or not self._stands_in_way(claim, statement):
                continue
            if casefold_handle(claim.handle) == casefold_handle(statement.handle):
                problem = "is already taken"
            else:
                problem = f"looks too much like {claim.handle}"
            raise HandleTakenError(
                f"the nick {statement.handle} {problem}; choose a different one"
            )

    def _stands_in_way(self, claim: Claim, statement: NameStatement) -> bool:
        """
        Return whether a local person cannot take a handle because someone else has it.
        """
        if claim.rank is ClaimRank.LAPSED:
            return False
        # Bots on different nodes may share a handle, because the same script often runs
        # on many nodes.
        rival_kind = self._nicks.people[claim.person].kind
        are_bots = statement.kind is PersonKind.BOT and rival_kind is PersonKind.BOT
        return not are_bots or claim.person in self._records.local_accounts

    def _make_room(self) -> None:
        if self.has_room():
            return
        oldest = next(
            filter(self._devices.has_lapsed, self._records.local_accounts), None
        )
        if oldest is None:
            raise RefusedError(
                f"this node already has {MAX_LOCAL_PEOPLE} bots, which is the limit;"
                " remove one with `gossipchat account remove NICK`"
            )
        self._records.unload(self._records.by_id[oldest])

    # --- Publishing -------------------------------------------------------------------

    def records_to_publish(self) -> list[PersonRecord]:
        """Return the records of the local people whose names should be published."""
        hosted = filter(self._devices.hosted_device, self._devices.hosted_keys)
        records = (
            self._records.by_id[id] for id in (*self._records.local_accounts, *hosted)
        )
        return [
            record
            for record in records
            if record.entry is None or not self._devices.has_lapsed(record.id)
        ]

    def is_published_locally(self, record: PersonRecord) -> bool:
        """Return whether a person's name came from their device on this node."""
        return record.device == (
            self._devices.hosted_device(record.id) or self._local_key
        )

    def republish(self, id: PersonId) -> None:
        """
        Queue a local person's name to be published again.
        """
        record = self._records.by_id[id]
        if not self.is_published_locally(record):
            # Another of the person's devices signed the statement, so this device
            # issues its own with a higher number.
            statement = record.statement
            self._revise(id, statement, replace(statement, number=statement.number + 1))
            return
        self._unpublished[id] = None

    def mark_unpublished(self, id: PersonId) -> None:
        """
        Record that the log entry announcing a local person's name was not written.
        """
        record = self._records.get(id)
        if record is not None and self.is_published_locally(record):
            self._records.put(replace(record, entry=None))

    @property
    def has_changes(self) -> bool:
        """Whether any names are waiting for ``take_unpublished``."""
        return bool(self._unpublished)

    def take_unpublished(self) -> list[NameStatement]:
        """Return and clear the statements that have to be published."""
        records = [self._records.get(id) for id in self._unpublished]
        self._unpublished.clear()
        return [record.statement for record in records if record is not None]

    def handle_owner_named(self, statement: NameStatement, *, is_local: bool) -> None:
        """Keep or give up the owner's chosen handle after the log has named them."""
        if is_local:
            self._restore_chosen_handle(statement)
        elif statement.number > 0:
            # The person has chosen a name on another device, which must not be undone.
            self._chosen_handle = None

    def _restore_chosen_handle(self, current: NameStatement) -> None:
        """
        Reapply the owner's new handle if an old name statement has overridden it.

        This can happen after the database was lost, because peers still have this
        node's earlier name statements.
        """
        if self._chosen_handle is None or self._chosen_handle == current.handle:
            return
        if self._restorations < MAX_RESTORATIONS:
            self._restorations += 1
            restored = _with_handle(current, self._chosen_handle)
            self._revise(self._owner, current, restored)

    def _revise(
        self, id: PersonId, previous: NameStatement, statement: NameStatement
    ) -> None:
        if statement != previous:
            number = min(previous.number + 1, MAX_STATEMENT_NUMBER)
            self._issue(id, replace(statement, number=number))

    def _issue(self, id: PersonId, statement: NameStatement) -> None:
        hosted = self._devices.hosted_device(id)
        statement = replace(
            statement,
            person=self.linked_to if hosted is None else id,
            encryption_key=self._devices.published_key_of(self._owner),
        )
        known = self._records.get(id)
        self._records.put(
            self._trust.updated_record(known, hosted or self._local_key, statement)
        )
        self._unpublished[id] = None


def _with_handle(statement: NameStatement, handle: str) -> NameStatement:
    is_new = casefold_handle(handle) != casefold_handle(statement.handle)
    return replace(statement, handle=handle, is_renamed=statement.is_renamed or is_new)
