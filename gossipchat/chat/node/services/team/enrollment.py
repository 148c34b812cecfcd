"""
Create, join and leave a team.

Each of these writes new files (see ``data_switch``) and restarts the node. Joining and
leaving start over with a new key and an empty database, so that no message crosses from
one team to another. Only the owner's name and sessions are carried over.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Protocol

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec import Struct
from msgspec.structs import replace

from gossipchat.base.errors import (
    ConfirmationNeededError,
    DecodeError,
    RefusedError,
    StorageError,
    UsageError,
)
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.system.data_files import IDENTITY_FILE, DataFile
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import Address, AuthorKey, PersonId, split_host_port
from gossipchat.chat.data_files import (
    CHOICES_FILE,
    CONTACTS_FILE,
    CREDENTIALS_FILE,
    OWNER_FILE,
    RECOVERY_KEY_FILE,
    TEAM_STATE_FILE,
)
from gossipchat.chat.node.datadir.data_switch import (
    commit_switch,
    next_former_directory,
)
from gossipchat.chat.node.datadir.default_handle import (
    default_handle,
    login_handle,
    personal_login,
)
from gossipchat.chat.node.datadir.recovery_key import format_recovery_key
from gossipchat.chat.node.datadir.team_files import encode_team
from gossipchat.chat.node.machines import find_team, team_of
from gossipchat.chat.node.services.people.revocations import Revocations
from gossipchat.chat.node.services.team.cluster_kind import (
    admission_mode_of,
    refuse_on_new_server,
    refuse_with_live_keys,
)
from gossipchat.chat.node.services.team.join_client import JoinClient
from gossipchat.chat.team.admission_mode import AdmissionMode
from gossipchat.chat.team.identity.handles import (
    suggest_handle,
    validate_display_name,
    validate_handle,
)
from gossipchat.chat.team.joining.inviter import describe_computer
from gossipchat.chat.team.joining.join_code import JoinCode, fingerprint_of
from gossipchat.chat.team.joining.join_messages import (
    JoinApproval,
    JoinOffer,
    derive_device_key,
    derive_encryption_key,
)
from gossipchat.chat.team.joining.joiner import (
    apply_to_join,
    found_team,
    inquire,
    verify_approval,
)
from gossipchat.chat.team.person import OWNER, person_id
from gossipchat.chat.team.roster.statements import (
    MAX_NAME_CHARACTERS,
    TeamRank,
    public_key_of,
)
from gossipchat.cluster.member.async_utils import Signal, deferred
from gossipchat.cluster.member.bootstrap import key_suffix
from gossipchat.cluster.member.data_dir import Identity, read_encryption_key
from gossipchat.cluster.member.net.addresses import canonical_ip
from gossipchat.cluster.member.running import RunningMember

if TYPE_CHECKING:
    # A node without chat can join a team too, and does not load these.
    from gossipchat.chat.node.services.durable_log.chat_storage import ChatStorage
    from gossipchat.chat.node.services.people.accounts import Accounts
    from gossipchat.chat.node.services.people.directory import PeopleService
    from gossipchat.chat.node.services.team.host import Host
    from gossipchat.chat.node.services.team.host_requests import HostRequests
    from gossipchat.chat.node.services.team.team_admin import TeamAdmin

SHARED_KEY_CLUSTER = (
    "this node is in a shared-key cluster, which cannot become part of a team; use a"
    " separate data directory for the team (--data DIR)"
)


class Restart(Protocol):
    """A callback that restarts the node after it creates, joins or leaves a team."""

    def __call__(self, *, is_alone: bool) -> None:
        """
        Restart the node. ``is_alone`` is True if it will not be in a team afterward.
        """


class StartupFiles(Protocol):
    """A callback through which the daemon adds its own files to those of a new team."""

    def __call__(self, *, needs_ipv6: bool) -> dict[DataFile, object]:
        """Return the files with which a node can run in a team without any options."""


class OwnerServices(NamedTuple):
    """The chat services that hold the name and the sessions of the node's owner."""

    people: PeopleService
    accounts: Accounts
    revocations: Revocations
    team_admin: TeamAdmin | None
    host_requests: HostRequests
    host: Host | None
    storage: ChatStorage


class OwnerName(Struct, frozen=True, kw_only=True):
    """The owner's name, saved so that it survives the switch to a new database."""

    handle: str
    display_name: str = ""


class InviteEffect(NamedTuple):
    """What accepting an invite code would do."""

    is_for_device: bool
    description: str


class Departure(NamedTuple):
    """The result of leaving a team."""

    needs_removal: bool
    """Whether an admin still has to remove this device, because it is on the roster and
    no other node knows that it left."""
    former_data: Path


class OwnerOptions(Protocol):
    """The options of a node that decide how it enters a team."""

    @property
    def name(self) -> str | None:
        """The member name, if the owner has chosen one."""

    @property
    def nick(self) -> str | None:
        """The nick, if the owner has chosen one."""

    @property
    def is_main_node(self) -> bool:
        """Whether the node uses the user's standard data directory."""

    @property
    def discover(self) -> bool | None:
        """Whether the node may search the LAN, if the owner has said so."""


class Enrollment:
    """
    Move a node into a team, or out of one.

    A method that raises ``GossipChatError`` leaves the node unchanged. So does one that
    is canceled before it has begun to write the new files.

    Args:
        node: The running node.
        chat: Its services, or None if it runs without chat.
        configured: The settings that the user gave, before any address was chosen.
        restart: Restarts the node.
        startup_files: Returns the daemon's files for a team.
    """

    def __init__(
        self,
        node: RunningMember,
        chat: OwnerServices | None,
        configured: OwnerOptions,
        restart: Restart,
        startup_files: StartupFiles,
    ) -> None:
        self._node = node
        self._chat = chat
        self._data_dir = node.settings.data
        self._configured = configured
        self._restart = restart
        self._startup_files = startup_files
        self._encryption_key = read_encryption_key(self._data_dir)
        self._is_switching = False
        self.is_busy = False
        """Whether the node is in the middle of creating, joining or leaving a team."""

    @deferred
    async def restore_owner_name(self) -> None:
        """
        Restore the name that the node's owner had before joining or leaving a team.

        Joining and leaving both start a new database, so the name is carried across the
        restart in a file. Creating a team uses the file to replace a default handle.
        """
        name = self._node.files.read(OWNER_FILE, OwnerName)
        if name is None:
            return
        # After a failure, the next start tries again.
        with suppress(StorageError):
            if self._chat is not None:
                people = self._chat.people
                with suppress(RefusedError, UsageError):
                    people.rename(people.owner, name.handle, name.display_name)
                await self._chat.storage.settled()
                await self._chat.storage.flush()
            await self._node.files.write(OWNER_FILE, None)

    @deferred
    async def create_team(self, name: str) -> str:
        """
        Create a team with this node's user as its owner, and restart the node.

        Args:
            name: The team's name, or an empty string for a default.

        Returns:
            The team's name.
        """
        node = self._node
        refuse_on_new_server(node)
        if admission_mode_of(node) is AdmissionMode.SHARED_KEY:
            raise RefusedError(SHARED_KEY_CLUSTER)
        if admission_mode_of(node) is AdmissionMode.TEAM:
            raise RefusedError(f"this node is already in the team {self._team_name}")
        refuse_with_live_keys(node)
        owner = self._owner_name()
        handle = self._handle_for_team()
        name = validate_display_name(name) or f"{handle}'s team"
        if len(name) > MAX_NAME_CHARACTERS:
            raise UsageError(
                f"a team's name can have at most {MAX_NAME_CHARACTERS} characters"
            )

        recovery_key = Ed25519PrivateKey.generate()
        identity = node.transport.identity
        stored = found_team(
            recovery_key, identity, self._encryption_key, name=name, handle=handle
        )
        with self._exclusively():
            contents = {
                RECOVERY_KEY_FILE: format_recovery_key(recovery_key).encode(),
                TEAM_STATE_FILE: encode_team(stored),
                **self._startup_files(needs_ipv6=False),
            }
            if handle != owner.handle:
                contents[OWNER_FILE] = replace(owner, handle=handle)
            await self._switch(contents)
        return name

    @deferred
    async def preview(
        self, text: str, *, on_waiting: Callable[[str], None]
    ) -> InviteEffect:
        """
        Ask the inviter what a code is for, without using it up. See ``join``.

        Raises:
            RefusedError: The code is not valid, or the node cannot join a team.
        """
        code = JoinCode.parse(text)
        self._require_free_to_join(code, may_leave=True)
        transport = self._node.transport
        key = derive_device_key(transport.identity, code)
        client = self._join_client(code, on_waiting)
        with self._exclusively():
            offer = await client.request(partial(inquire, key), JoinOffer)
        return InviteEffect(
            is_for_device=code.is_for_device, description=_describe(offer)
        )

    @deferred
    async def join(
        self,
        text: str,
        *,
        handle: str | None,
        may_leave: bool,
        on_waiting: Callable[[str], None],
        expected: str | None = None,
    ) -> str:
        """
        Join a team with an invite code, and restart. This waits for the inviter.

        Args:
            text: The invite code.
            handle: The handle to ask for, or None for the owner's own or the login.
            may_leave: Whether to leave the current team first. This is possible only if
                this device is its only device, or has been removed from it.
            on_waiting: Called with an explanation while the inviter does not respond.
            expected: The description from ``preview`` that the user has agreed to.

        Returns:
            A sentence that describes the result.

        Raises:
            ConfirmationNeededError: The node can join only if ``may_leave`` is set.
            RefusedError: The code is not valid or would not do what is ``expected``,
                or the node cannot join a team.
        """
        code = JoinCode.parse(text)
        handle = validate_handle(handle or self._handle_for_team())
        self._require_free_to_join(code, may_leave=may_leave)
        transport = self._node.transport
        key = derive_device_key(transport.identity, code)
        encryption_key = derive_encryption_key(self._encryption_key, code)
        client = self._join_client(code, on_waiting)

        with self._exclusively():
            offer = await client.request(partial(inquire, key), JoinOffer)
            if expected not in (None, _describe(offer)):
                raise RefusedError(
                    "this code would no longer do what you agreed to, so it was not"
                    " used; enter it again to see what it does now"
                )
            # Someone may have joined this node's own team during the wait.
            self._require_free_to_join(code, may_leave=may_leave)
            client.awaiting_approval = _explain_approval(offer, public_key_of(key))
            application = partial(apply_to_join, offer, key, encryption_key, handle)
            approval = await client.request(application, JoinApproval)
            try:
                stored = await transport.in_thread(
                    verify_approval, offer, approval, key
                )
            except DecodeError as exc:
                raise RefusedError(
                    f"the inviter's node sent an invalid {exc}"
                ) from None
            # An approval can take long. The same code works again after this refusal.
            refuse_with_live_keys(self._node)

            contacts = _contacts(client, approval)
            handle = suggest_handle(approval.handle)
            # A linked device gets its person's name from the other devices.
            name = None if offer.person else replace(self._owner_name(), handle=handle)
            contents = {
                IDENTITY_FILE: Identity.of(key, encryption_key),
                TEAM_STATE_FILE: encode_team(stored),
                CONTACTS_FILE: contacts,
                **self._owner_files(stored.person, name),
                **self._startup_files(needs_ipv6=":" in contacts[0].host),
            }
            if self._chat and not offer.person:
                contents |= _newcomer_files(stored.person, approval.order_key)
            await self._switch(contents)
        team_name = escape_invisible(offer.team_name)
        if offer.person:
            return f"Joined {team_name} as another device of {handle}."
        return f"Joined {team_name} as {handle}."

    @deferred
    async def leave_team(self) -> Departure:
        """
        Ask to be removed from the team, and restart the node without a team.

        Raises:
            RefusedError: The node is not in a team, or the team would have no owner.
        """
        node = self._node
        if admission_mode_of(node) is not AdmissionMode.TEAM:
            raise RefusedError("this node is not in a team")
        self._require_not_needed_as_owner()
        self._require_not_needed_as_host()
        with self._exclusively():
            needs_removal = not self._is_dispensable()
            if needs_removal and self._chat and self._chat.team_admin:
                needs_removal = not await self._chat.team_admin.ask_for_removal()
            former_data = next_former_directory(self._data_dir)
            key = Ed25519PrivateKey.generate()
            owner = person_id(public_key_of(key), OWNER)
            contents = {
                IDENTITY_FILE: Identity.of(key, X25519PrivateKey.generate()),
                **self._owner_files(owner, self._owner_name()),
            }
            await self._switch(contents)
        return Departure(needs_removal=needs_removal, former_data=former_data)

    def _join_client(
        self, code: JoinCode, on_waiting: Callable[[str], None]
    ) -> JoinClient:
        return JoinClient(
            net=self._node.transport,
            code=code,
            on_waiting=on_waiting,
            may_search_lan=self._configured.discover is not False,
        )

    # --- Checks -----------------------------------------------------------------------

    @contextmanager
    def _exclusively(self) -> Iterator[None]:
        if self._node.is_leaving or self._is_switching:
            raise RefusedError("this node is restarting; try again in a moment")
        if self.is_busy:
            raise RefusedError(
                "this node is already joining or leaving a team; cancel that first"
            )
        self.is_busy = True
        try:
            yield
        finally:
            self.is_busy = False

    @property
    def _team_name(self) -> str:
        return f'"{escape_invisible(team_of(self._node.peer).roster.name)}"'

    def _is_removed(self) -> bool:
        return self._node.key not in team_of(self._node.peer).roster.devices

    def _is_dispensable(self) -> bool:
        """
        Return whether this device can leave its team without needing to be removed.

        That is so if it has already been removed, or is the team's only device.
        """
        return self._is_removed() or len(team_of(self._node.peer).roster.devices) == 1

    def _require_free_to_join(self, code: JoinCode, *, may_leave: bool) -> None:
        refuse_on_new_server(self._node)
        mode = admission_mode_of(self._node)
        if mode is AdmissionMode.ALONE:
            refuse_with_live_keys(self._node)
            return
        if mode is AdmissionMode.SHARED_KEY:
            raise RefusedError(SHARED_KEY_CLUSTER)
        if code.inviter == fingerprint_of(self._node.key):
            raise RefusedError(
                "this code was created on this device; enter it on the invited device"
            )
        teammates = map(fingerprint_of, team_of(self._node.peer).roster.devices)
        if code.inviter in teammates and not self._is_removed():
            raise RefusedError(f"this device is already in the team {self._team_name}")
        if not self._is_dispensable():
            raise RefusedError(
                f"this device is in the team {self._team_name}, and teams cannot merge;"
                " run `gossipchat team leave` and accept the code again, or use both"
                " teams by giving the new one its own directory (--data DIR)"
            )
        if not may_leave:
            state = "has been removed from" if self._is_removed() else "is alone in"
            raise ConfirmationNeededError(
                f"this device {state} the team {self._team_name}, and must leave it"
                " before joining another; that team's messages are moved aside, not"
                " deleted"
            )

    def _require_not_needed_as_owner(self) -> None:
        team = team_of(self._node.peer)
        if self._is_removed() or len(team.roster.people) == 1:
            return
        person = team.roster.people[team.person]
        if person.role is TeamRank.OWNER and person.primary == self._node.key:
            raise RefusedError(
                "you cannot leave a team that you own while other people are in it;"
                " hand it over first with `gossipchat team owner NICK"
                " --recovery-key FILE`"
            )

    def _require_not_needed_as_host(self) -> None:
        for person in team_of(self._node.peer).roster.people.values():
            if {proof.host for proof in person.devices} == {self._node.key}:
                nick = suggest_handle(person.handle)
                raise RefusedError(
                    f"this node hosts the only device of {nick}, who would be removed"
                    " with it and lose their private messages; have them link a"
                    " computer first, or have an admin remove them"
                )

    # --- The new files ----------------------------------------------------------------

    def _owner_name(self) -> OwnerName:
        node = self._node
        if self._chat is None:
            return OwnerName(handle=self._configured.nick or suggest_handle(node.name))
        owner = self._chat.people.table.get(self._chat.people.owner)
        return OwnerName(handle=owner.handle, display_name=owner.name)

    def _handle_for_team(self) -> str:
        """Return the handle that the owner has chosen, or else suggest the login."""
        node = self._node
        settings = self._configured
        owner = self._owner_name()
        if self._chat is None or settings.nick or find_team(node.peer) is not None:
            return owner.handle
        # The host may have been renamed since the handle was generated.
        is_generated = owner.handle.endswith(key_suffix(node.key))
        # A person who has entered their name has also been asked about the handle.
        is_node_name = owner.handle == default_handle(node.name)
        if not (is_generated or (is_node_name and not owner.display_name)):
            return owner.handle
        login = login_handle(
            login=personal_login(),
            is_main_node=settings.is_main_node,
            is_name_chosen=settings.name is not None,
            key=node.key,
        )
        return login or owner.handle

    def _owner_files(
        self, person: PersonId, name: OwnerName | None
    ) -> dict[DataFile, object]:
        contents: dict[DataFile, object] = {OWNER_FILE: name}
        if self._chat is not None:
            owner = self._chat.people.owner
            sessions = self._chat.accounts.export(owner, new_id=person)
            contents[CREDENTIALS_FILE] = sessions
        return contents

    async def _switch(self, contents: dict[DataFile, object]) -> None:
        """Commit the new files and restart, even if the caller cancels meanwhile."""
        done: Signal[None] = Signal()
        self._commit_and_restart(contents).addBoth(done.fire)
        await done.wait()

    @deferred
    async def _commit_and_restart(self, contents: dict[DataFile, object]) -> None:
        commit = partial(commit_switch, replaces_identity=IDENTITY_FILE in contents)
        self._is_switching = True
        try:
            await self._node.files.run(commit, self._data_dir, contents)
        finally:
            self._is_switching = False
        self._restart(is_alone=TEAM_STATE_FILE not in contents)


def _newcomer_files(person: PersonId, order_key: int) -> dict[DataFile, object]:
    # A node without chat does not load this module.
    from gossipchat.chat.node.services.people.choices import newcomer_choices

    return {CHOICES_FILE.named(person): newcomer_choices(person, wall_ms(), order_key)}


def _explain_approval(offer: JoinOffer, device: AuthorKey) -> str:
    nick = escape_invisible(offer.inviter_handle)
    return (
        "An admin has to approve this computer (`gossipchat account approve"
        f" {nick}`). Ask one, and tell them its ID, {describe_computer(device)}."
    )


def _describe(offer: JoinOffer) -> str:
    """Tell the user what accepting an offer does."""
    team = escape_invisible(offer.team_name)
    inviter = suggest_handle(offer.inviter_handle)
    if offer.person is None:
        return (
            f'This code from {inviter} adds you to the team "{team}" as a new person.'
        )
    # The warning comes first, where a misleading team name cannot precede it.
    return (
        f"This code makes this computer one of {inviter}'s devices. Everything that you"
        f" write here is sent as {inviter}, who can read it on their other devices. Use"
        f' it only if you are {inviter} in the team "{team}".'
    )


def _contacts(client: JoinClient, approval: JoinApproval) -> list[Address]:
    """
    Return the addresses through which to reach the team after the restart.

    The address that worked during the join comes first.
    """
    contacts = [client.working_address] if client.working_address else []
    for text in approval.addresses:
        with suppress(UsageError):
            host, port = split_host_port(text)
            ip = canonical_ip(host)
            if ip is not None:
                contacts.append(Address(ip, port))
    return list(dict.fromkeys([*contacts, *client.code.addresses]))
