"""
Every kind of revocation, against crashes, full disks and restores.

Starting a node is the expensive part, so each test applies one fault to all ``KINDS``.
"""

import shutil
import sqlite3
from base64 import urlsafe_b64encode
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from itertools import product
from pathlib import Path
from typing import NamedTuple

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from twisted.internet.task import deferLater

from gossipchat.base.errors import GossipChatError, StorageError
from gossipchat.base.types import PersonId
from gossipchat.chat.model.bodies import (
    Invitation,
    Kick,
    Restrict,
    RoleChange,
    SendableBody,
)
from gossipchat.chat.model.conversation import PrivateRoom, PublicRoom, Room
from gossipchat.chat.model.room_view import RoomState
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.chat.node.datadir.recovery_key import format_recovery_key
from gossipchat.chat.node.machines import team_of
from gossipchat.chat.node.services.alerts.push import PushSubscription
from gossipchat.chat.node.services.alerts.webhooks import (
    AddWebhook,
    Destination,
    RemoveWebhook,
)
from gossipchat.chat.node.services.people.accounts import SessionKind
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.engine.marks import set_mark
from gossipchat.chat.storage.log.local_feed import renew_marker
from gossipchat.chat.storage.writing.tables import LogTables
from gossipchat.chat.team.joining.inviter import IssuedInvite
from gossipchat.chat.team.roster.edits import RosterEdit
from gossipchat.chat.team.roster.statements import TeamRank
from gossipchat.cluster.member.state_files import replace_file
from gossipchat.cluster.wire.keyring import format_keyring_file
from gossipchat.server.daemon.service import MemberService
from testbed.team_builder import TeamBuilder
from tests.integration.nodes import (
    NodeTestCase,
    join,
    say,
    wait_for_history,
    wait_until_all_alive,
)
from tests.integration.support import POLL_INTERVAL, WAIT_TIMEOUT, wait_until
from tests.reactors import reactor

DATABASE = "gossipchat.db"
CREDENTIALS = "credentials.json"
INVITES = "team/invites.json"
ROSTER = "team/state.msgpack"
WEBHOOKS = "webhooks.json"
PUSH = "push.json"
KEYRING = "keyring.json"

CURRENT_KEY = bytes(range(32))
LEAKED_KEY = bytes(range(1, 33))

UNREVOKED_SESSIONS = 3
"""Two sessions outlast their push subscriptions, and Anna never revokes a third."""


class Grant(NamedTuple):
    """A way in that a node has granted."""

    works: Callable[[ChatNode], Awaitable[bool]]
    revoke: Callable[[ChatNode], Awaitable[object]]


class Kind(NamedTuple):
    """A kind of revocation."""

    grant: Callable[["RevocationTests", ChatNode], Awaitable[Grant]]
    recorded_in: set[str]
    """The files of which any one must be enough to keep the revocation."""


def revoke_session(session: str, node: ChatNode) -> Awaitable[None]:
    return node.accounts.revoke(session)


async def accepts_token(token: str, node: ChatNode) -> bool:
    return node.accounts.check_token(token, SessionKind.BROWSER) is not None


async def accepts_password(password: str, node: ChatNode) -> bool:
    return node.accounts.check_token(password, SessionKind.IRC) is not None


async def is_open(invite: IssuedInvite, node: ChatNode) -> bool:
    return invite in node.invites.open_invites()


async def sign_in(node: ChatNode, creator: str | None = None) -> tuple[str, str]:
    """Create a session of the node's owner, and return its token and its ID."""
    accounts = node.accounts
    token = await accounts.create_browser_token(node.people.owner, "", creator=creator)
    return token, accounts.sessions()[-1].id


async def session(_: object, node: ChatNode) -> Grant:
    token, id = await sign_in(node)
    return Grant(partial(accepts_token, token), partial(revoke_session, id))


async def generated_password(_: object, node: ChatNode) -> Grant:
    password = await node.accounts.create_irc_password(node.people.owner, "")
    id = node.accounts.sessions()[-1].id
    return Grant(partial(accepts_password, password), partial(revoke_session, id))


async def hosted_sessions(_: object, node: ChatNode) -> Grant:
    assert node.hosting is not None
    erik = await node.hosting.add_person("erik", "", None)
    token = await node.accounts.create_browser_token(erik.id, "")
    return Grant(
        partial(accepts_token, token), lambda node: node.accounts.sign_out(erik.id)
    )


async def revoked_invite(_: object, node: ChatNode) -> Grant:
    invite, _code = await node.invites.create(seconds=600, is_for_device=False)
    return Grant(
        partial(is_open, invite), lambda node: node.invites.revoke(invite.id.hex())
    )


async def used_invite(test: "RevocationTests", node: ChatNode) -> Grant:
    invite, code = await node.invites.create(seconds=600, is_for_device=False)
    joiner = await test.start_without_chat("joiner")
    return Grant(partial(is_open, invite), lambda _: join(joiner.team_services(), code))


async def session_of_a_session(_: object, node: ChatNode) -> Grant:
    _token, phone = await sign_in(node)
    _token, child = await sign_in(node, creator=phone)
    token, _id = await sign_in(node, creator=child)
    return Grant(partial(accepts_token, token), partial(revoke_session, phone))


async def password_of_a_session(_: object, node: ChatNode) -> Grant:
    _token, phone = await sign_in(node)
    password = await node.accounts.create_irc_password(
        node.people.owner, "", creator=phone
    )
    return Grant(partial(accepts_password, password), partial(revoke_session, phone))


async def invite_of_a_session(_: object, node: ChatNode) -> Grant:
    _token, phone = await sign_in(node)
    invite, _code = await node.invites.create(
        seconds=600, is_for_device=False, creator=phone
    )
    return Grant(partial(is_open, invite), partial(revoke_session, phone))


async def session_of_a_device(test: "RevocationTests", node: ChatNode) -> Grant:
    key = test.team.device("anna-tablet")
    token, _id = await sign_in(node, creator=key.hex())
    unlinking = RosterEdit(person=node.people.owner, unlink=frozenset([key]))
    return Grant(partial(accepts_token, token), partial(edit_roster, unlinking))


async def subscribe(session: str, node: ChatNode, *, shows_private_text: bool) -> None:
    key = ec.derive_private_key(1, ec.SECP256R1()).public_key()
    point = key.public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
    subscription = PushSubscription(
        session=session,
        person=node.people.owner,
        endpoint="https://127.0.0.1:9/",
        p256dh=urlsafe_b64encode(point).decode(),
        auth=urlsafe_b64encode(bytes(16)).decode(),
        shows_private_text=shows_private_text,
    )
    await node.push.subscribe(subscription)


async def subscribed_session(node: ChatNode) -> str:
    _token, id = await sign_in(node)
    await subscribe(id, node, shows_private_text=True)
    return id


async def pushes_private_text(session: str, node: ChatNode) -> bool:
    subscription = node.push.subscription_of(session)
    shows_text = subscription is not None and subscription.shows_private_text
    return shows_text and node.accounts.is_valid(session)


async def push_subscription(_: object, node: ChatNode) -> Grant:
    id = await subscribed_session(node)
    return Grant(
        partial(pushes_private_text, id), lambda node: node.push.unsubscribe(id)
    )


async def private_text_in_push(_: object, node: ChatNode) -> Grant:
    id = await subscribed_session(node)
    hide_text = partial(subscribe, id, shows_private_text=False)
    return Grant(partial(pushes_private_text, id), hide_text)


async def push_subscription_of_a_session(_: object, node: ChatNode) -> Grant:
    id = await subscribed_session(node)
    return Grant(partial(pushes_private_text, id), partial(revoke_session, id))


async def webhook(_: object, node: ChatNode) -> Grant:
    node.member.frontends["web"] = "http://127.0.0.1:8080/"
    addition = AddWebhook(destination=Destination(name="#alerts"), nick="alerts")
    added = await node.host_requests.ask(node.member.key, addition)
    removal = RemoveWebhook(id=added.webhook.id)

    async def is_accepted(node: ChatNode) -> bool:
        return node.webhooks.find(added.secret.encode()) is not None

    return Grant(
        is_accepted, lambda node: node.host_requests.ask(node.member.key, removal)
    )


def edit_roster(edit: RosterEdit, node: ChatNode) -> Awaitable[object]:
    assert node.team_admin is not None
    return node.team_admin.edit(edit, keep=(), out_of_date=True)


async def team_member(name: str, test: "RevocationTests", node: ChatNode) -> Grant:
    person = test.team.person(name)

    async def is_member(node: ChatNode) -> bool:
        return person in team_of(node.member.peer).roster.people

    removal = RosterEdit(person=person, is_removal=True)
    return Grant(is_member, partial(edit_roster, removal))


async def hosted_person(_: object, node: ChatNode) -> Grant:
    assert node.hosting is not None
    ida = await node.hosting.add_person("ida", "", None)

    async def is_hosted(node: ChatNode) -> bool:
        return node.people.table.devices.hosted_device(ida.id) is not None

    removal = RosterEdit(person=ida.id, is_removal=True)
    return Grant(is_hosted, partial(edit_roster, removal))


async def device(name: str, test: "RevocationTests", node: ChatNode) -> Grant:
    key = test.team.device(name)

    async def is_linked(node: ChatNode) -> bool:
        return key in team_of(node.member.peer).roster.devices

    unlinking = RosterEdit(person=test.team.person(name), unlink=frozenset([key]))
    return Grant(is_linked, partial(edit_roster, unlinking))


async def admin(test: "RevocationTests", node: ChatNode) -> Grant:
    fred = test.team.person("fred")

    async def is_admin(node: ChatNode) -> bool:
        return team_of(node.member.peer).roster.people[fred].role is TeamRank.ADMIN

    demotion = RosterEdit(person=fred, role=TeamRank.MEMBER)
    return Grant(is_admin, partial(edit_roster, demotion))


async def edit_and_keep_all(
    edit: RosterEdit, recovery_key: str, node: ChatNode
) -> None:
    assert node.team_admin is not None
    keep = None
    while review := await node.team_admin.edit(
        edit, keep, recovery_key, out_of_date=True
    ):
        keep = [change.statement.id.hex() for change in review.changes]


async def primary_device(test: "RevocationTests", node: ChatNode) -> Grant:
    fred = test.team.person("fred")

    async def is_primary(node: ChatNode) -> bool:
        return team_of(node.member.peer).roster.people[
            fred
        ].primary == test.team.device("fred")

    change = RosterEdit(person=fred, primary=test.team.device("fred-laptop"))
    return Grant(is_primary, partial(edit_roster, change))


async def owner(test: "RevocationTests", node: ChatNode) -> Grant:
    async def is_owner(node: ChatNode) -> bool:
        return (
            team_of(node.member.peer).roster.people[node.people.owner].role
            is TeamRank.OWNER
        )

    handover = RosterEdit(person=test.team.person("bert"), role=TeamRank.OWNER)
    recovery_key = format_recovery_key(test.team.recovery_key)
    return Grant(is_owner, partial(edit_and_keep_all, handover, recovery_key))


def send(room: Room, body: SendableBody, node: ChatNode) -> Awaitable[object]:
    return node.view(node.people.owner).sending.send(room, body, out_of_date=True)


async def create_room(node: ChatNode, name: str, invitee: PersonId) -> PrivateRoom:
    room = await node.view(node.people.owner).rooms.create_private(name)
    await send(room, Invitation(person=invitee), node)
    return room


async def private_admin(test: "RevocationTests", node: ChatNode) -> Grant:
    gina = test.team.person("gina")
    room = await create_room(node, "&board", gina)

    async def is_admin(node: ChatNode) -> bool:
        return node.room_service.access.is_admin(room, gina)

    await send(room, RoleChange(person=gina, is_admin=True), node)
    return Grant(is_admin, partial(send, room, RoleChange(person=gina, is_admin=False)))


async def private_member(test: "RevocationTests", node: ChatNode) -> Grant:
    gina = test.team.person("gina")
    room = await create_room(node, "&family", gina)

    async def is_member(node: ChatNode) -> bool:
        view = node.view(node.people.owner).rooms.describe_private(room)
        return view is not None and gina in [each.person for each in view.members]

    return Grant(is_member, partial(send, room, Kick(person=gina)))


async def own_membership(test: "RevocationTests", node: ChatNode) -> Grant:
    room = await create_room(node, "&club", test.team.person("gina"))

    async def is_member(node: ChatNode) -> bool:
        view = node.view(node.people.owner).rooms.describe_private(room)
        return view is not None and view.state is RoomState.JOINED

    return Grant(
        is_member,
        lambda node: node.view(node.people.owner).rooms.leave_private(
            room, out_of_date=True
        ),
    )


async def right_to_write(_: object, node: ChatNode) -> Grant:
    room = PublicRoom(RoomName("#news"))

    async def is_open(node: ChatNode) -> bool:
        return not node.view(node.people.owner).rooms.rules(room).is_restricted

    return Grant(is_open, partial(send, room, Restrict(is_restricted=True)))


KINDS = {
    "session": Kind(session, {DATABASE, CREDENTIALS}),
    "generated password": Kind(generated_password, {DATABASE, CREDENTIALS}),
    "hosted sessions": Kind(hosted_sessions, {DATABASE, CREDENTIALS}),
    "revoked invite": Kind(revoked_invite, {DATABASE, INVITES}),
    "used invite": Kind(used_invite, {DATABASE, INVITES}),
    "session of a session": Kind(session_of_a_session, {DATABASE, CREDENTIALS}),
    "password of a session": Kind(password_of_a_session, {DATABASE, CREDENTIALS}),
    "invite of a session": Kind(invite_of_a_session, {DATABASE, CREDENTIALS, INVITES}),
    "session of a device": Kind(session_of_a_device, {ROSTER, CREDENTIALS}),
    "push subscription": Kind(push_subscription, {DATABASE, PUSH}),
    "private text in push": Kind(private_text_in_push, {DATABASE, PUSH}),
    "push subscription of a session": Kind(
        push_subscription_of_a_session, {DATABASE, CREDENTIALS, PUSH}
    ),
    "webhook": Kind(webhook, {DATABASE, WEBHOOKS}),
    "team member": Kind(partial(team_member, "carl"), {ROSTER}),
    "server": Kind(partial(team_member, "hub"), {ROSTER}),
    "hosted person": Kind(hosted_person, {ROSTER}),
    "own device": Kind(partial(device, "anna-laptop"), {ROSTER}),
    "own hosted device": Kind(partial(device, "anna-phone"), {ROSTER}),
    "someone else's device": Kind(partial(device, "gina-laptop"), {ROSTER}),
    "admin": Kind(admin, {ROSTER}),
    "primary device": Kind(primary_device, {ROSTER}),
    "admin of a private room": Kind(private_admin, {DATABASE}),
    "member of a private room": Kind(private_member, {DATABASE}),
    "own membership of a private room": Kind(own_membership, {DATABASE}),
    "right to write in a public room": Kind(right_to_write, {DATABASE}),
    # Anna needs her rank for some of the others, so this is last, also when sorted.
    "team owner": Kind(owner, {ROSTER}),
}

IN_ROSTER = {name for name, kind in KINDS.items() if kind.recorded_in == {ROSTER}}
IN_ROOMS = {name for name, kind in KINDS.items() if kind.recorded_in == {DATABASE}}
RIGHTS = IN_ROSTER | IN_ROOMS
"""The kinds that are not credentials. Every node knows of them, so their revocation is
written before it takes effect."""

OPEN_INVITES = {name for name, kind in KINDS.items() if INVITES in kind.recorded_in}

WRITTEN_FIRST = RIGHTS | {"session of a device"}
"""The kinds that go on working if their revocation cannot be written."""


def refuse_commit() -> None:
    raise StorageError("the disk is full")


class RevocationTests(NodeTestCase):
    """Anna grants one of each kind, and a session that she never revokes."""

    async def set_up_anna(self) -> None:
        self.team = TeamBuilder.of(
            "anna", "bert", "carl", "fred", "gina", admins=["fred"]
        )
        for name in ("anna", "fred", "gina"):
            self.team.link(f"{name}-laptop", to=name)
        self.team.link("anna-tablet", to="anna")
        self.team.add_server("hub")
        self.team.add_server("relay")
        self.team.host("anna-phone", on="relay", to="anna")
        self.data = self.make_directory()
        self.team.install("anna", self.data)
        self.service = await self.start_service(
            "anna", "--allow-private-push", data_dir=self.data
        )
        self.address = self.anna.member.bound
        self.grants = {
            name: await kind.grant(self, self.anna) for name, kind in KINDS.items()
        }
        self.unrevoked_token, _ = await sign_in(self.anna)
        self.backup = await self.stop_and_copy()
        await self.start_anna()
        self.assertEqual(await self.working(), set(KINDS))

    @property
    def anna(self) -> ChatNode:
        return self.service.node

    async def start_anna(self, *options: str) -> None:
        listen = f"--listen={self.address}"
        self.service = await self.start_service(
            "anna", listen, "--allow-private-push", *options, data_dir=self.data
        )

    async def stop_and_copy(self) -> Path:
        await self.service.stopService()
        copy = self.make_directory()
        shutil.copytree(self.data, copy, dirs_exist_ok=True)
        return copy

    def restore(self, *, is_noticed: bool, newer: tuple[Path, ...] = ()) -> None:
        """Go back to the backup, except for the files in ``newer``."""
        shutil.rmtree(self.data)
        shutil.copytree(self.backup, self.data)
        for path in newer:
            directory = self.data / "team" if path.parent.name == "team" else self.data
            shutil.copy(path, directory)
        if not is_noticed:
            database_path = self.data / DATABASE
            with closing(sqlite3.connect(database_path)) as database, database:
                renew_marker(database, database_path)

    async def revoke_all(self) -> None:
        for grant in self.grants.values():
            await grant.revoke(self.anna)
        self.assertEqual(await self.working(), set())

    async def working(self) -> set[str]:
        grants = self.grants.items()
        return {name for name, grant in grants if await grant.works(self.anna)}

    async def wait_until_nothing_works(self) -> None:
        deadline = reactor.seconds() + WAIT_TIMEOUT
        while working := await self.working():
            self.assertLess(reactor.seconds(), deadline, working)
            await deferLater(reactor, POLL_INTERVAL)

    async def revoke_all_and_tell_bert(self) -> Path:
        """
        Return the data directory of Bert, who is then stopped, as is Anna.

        His retention has deleted every batch that it may.
        """
        data = self.make_directory()
        self.team.install("bert", data)
        bert = await self.start_service("bert", f"--seed={self.address}", data_dir=data)
        await self.revoke_all()
        await say(self.anna, "done")
        await wait_for_history(bert.node, 1)
        ours = self.anna.member.peer.replication
        theirs = bert.node.member.peer.replication
        await wait_until(lambda: theirs.inventory.entries == ours.inventory.entries)
        roster = team_of(self.anna.member.peer).roster
        await wait_until(
            lambda: team_of(bert.node.member.peer).roster.label == roster.label
        )
        await bert.stopService()
        await self.service.stopService()
        with closing(sqlite3.connect(data / DATABASE)) as database, database:
            retention = LogTables(database, 1, None).retention
            self.assertTrue(retention.evict(10**9).deleted_entries)
        return data

    async def start_bert(self, data: Path) -> None:
        bert = await self.start_service("bert", f"--seed={self.address}", data_dir=data)
        await say(bert.node, "back")
        await wait_for_history(self.anna, 1)

    @pytest.mark.full
    @pytest.mark.promise("revocation")
    async def test_revocation_survives_a_crash_after_any_of_its_writes(self) -> None:
        """Each write is atomic, so a crash leaves every file either old or new."""
        await self.set_up_anna()
        await self.revoke_all()
        after = await self.stop_and_copy()

        files = (DATABASE, CREDENTIALS, INVITES)
        for choice in product([False, True], repeat=len(files)):
            written = {
                name for name, is_new in zip(files, choice, strict=True) if is_new
            }
            # The roster is saved before the database's next commit.
            if DATABASE in written:
                written.add(ROSTER)
            # These files are independent, so one choice can cover them all.
            if INVITES in written:
                written.update([WEBHOOKS, PUSH])
            newer = tuple(after / name for name in written)
            self.restore(is_noticed=False, newer=newer)
            await self.start_anna()

            unwritten = {
                name for name, kind in KINDS.items() if not kind.recorded_in & written
            }
            self.assertEqual(await self.working(), unwritten, written)
            self.assertTrue(await accepts_token(self.unrevoked_token, self.anna))
            await self.service.stopService()

    @pytest.mark.full
    @pytest.mark.promise("revocation")
    async def test_revocation_on_a_full_disk_fails_and_is_saved_when_there_is_room(
        self,
    ) -> None:
        await self.set_up_anna()
        save_roster = self.anna.storage.database.transactions.before_commit
        self.anna.storage.database.transactions.before_commit = refuse_commit
        obstacles = [
            self.data / f"{name}.new"
            for name in (CREDENTIALS, INVITES, ROSTER, WEBHOOKS, PUSH)
        ]
        for obstacle in obstacles:
            obstacle.mkdir()

        for name, grant in self.grants.items():
            for _ in range(2):
                with self.assertRaises(GossipChatError, msg=name) as caught:
                    await grant.revoke(self.anna)
                self.assertNotRegex(
                    str(caught.exception), "no (session|open|account|webhook)"
                )
        self.assertEqual(await self.working(), WRITTEN_FIRST)
        self.assertIn("may be lost", self.anna.revocations.warnings()[0].detail)

        self.anna.storage.database.transactions.before_commit = save_roster
        for obstacle in obstacles:
            obstacle.rmdir()
        await wait_until(lambda: not self.anna.revocations.warnings())
        for name in ("used invite", *sorted(WRITTEN_FIRST)):
            await self.grants[name].revoke(self.anna)
        after = await self.stop_and_copy()

        for written, unwritten in (
            ((DATABASE, ROSTER), set()),
            ((CREDENTIALS, INVITES, ROSTER, WEBHOOKS, PUSH), IN_ROOMS),
        ):
            self.restore(
                is_noticed=False, newer=tuple(after / name for name in written)
            )
            await self.start_anna()
            self.assertEqual(await self.working(), unwritten, written)
            await self.service.stopService()

    @pytest.mark.full
    @pytest.mark.promise("revocation")
    async def test_restored_node_relearns_its_revocations_when_it_reaches_a_member(
        self,
    ) -> None:
        await self.set_up_anna()
        bert_data = await self.revoke_all_and_tell_bert()
        self.restore(is_noticed=True)
        await self.start_anna()
        self.assertEqual(await self.working(), set(KINDS) - OPEN_INVITES)

        await self.start_bert(bert_data)

        await self.wait_until_nothing_works()
        self.assertTrue(await accepts_token(self.unrevoked_token, self.anna))

    @pytest.mark.full
    async def test_node_that_cannot_notice_a_snapshot_relearns_its_revocations(
        self,
    ) -> None:
        await self.set_up_anna()
        bert_data = await self.revoke_all_and_tell_bert()
        self.restore(is_noticed=False)
        await self.start_anna()
        self.assertEqual(await self.working(), set(KINDS))

        await self.start_bert(bert_data)
        await wait_until(
            lambda: len(self.anna.accounts.sessions()) == UNREVOKED_SESSIONS
        )

        await self.wait_until_nothing_works()
        self.assertTrue(await accepts_token(self.unrevoked_token, self.anna))

    @pytest.mark.full
    async def test_damaged_or_missing_database_cancels_only_invites(self) -> None:
        await self.set_up_anna()
        credentials = set(KINDS) - RIGHTS
        for is_missing in (False, True):
            await self.service.stopService()
            self.restore(is_noticed=False)
            with closing(sqlite3.connect(self.data / DATABASE)) as database, database:
                set_mark(database, "damaged", 1)
            if is_missing:
                (self.data / DATABASE).unlink()

            await self.start_anna()

            for name in credentials:
                works = await self.grants[name].works(self.anna)
                self.assertEqual(works, name not in OPEN_INVITES, name)


class LoneNodeTests(NodeTestCase):
    """A node that knows no other member has nobody to learn its revocations from."""

    async def test_sessions_and_webhooks_work_after_the_data_is_moved(self) -> None:
        data = self.make_directory()
        service = await self.start_service("anna", data_dir=data)
        grants = [await grant(self, service.node) for grant in (session, webhook)]
        await service.stopService()
        copy = self.make_directory()
        shutil.copytree(data, copy, dirs_exist_ok=True)

        node = (await self.start_service("anna", data_dir=copy)).node

        self.assertTrue(all([await each.works(node) for each in grants]))


class WithoutChatTests(NodeTestCase):
    """A node without chat has no feed from which to learn what it has revoked."""

    async def test_restore_does_not_revive_a_revoked_invite(self) -> None:
        data = self.make_directory()
        TeamBuilder.of("anna").install("anna", data)
        service = await self.start_without_chat("anna", data_dir=data)
        invites = service.team_services().invites
        invite, _code = await invites.create(seconds=600, is_for_device=False)
        backup = (data / INVITES).read_bytes()
        await invites.revoke(invite.id.hex())
        await service.stopService()

        (data / INVITES).write_bytes(backup)
        service = await self.start_without_chat("anna", data_dir=data)

        self.assertEqual(service.team_services().invites.open_invites(), [])


class KeyRemovalTests(NodeTestCase):
    """A node in a shared-key cluster removes a key."""

    @pytest.mark.promise("revocation")
    async def test_key_removal_fails_on_a_full_disk_and_survives_a_restart(
        self,
    ) -> None:
        both = [CURRENT_KEY, LEAKED_KEY]
        data = self.make_directory()
        replace_file(data / KEYRING, format_keyring_file(both).encode())
        service = await self.start_without_chat("anna", data_dir=data)
        obstacle = data / f"{KEYRING}.new"
        obstacle.mkdir()
        result = await service.member.cluster_keys.request("remove", LEAKED_KEY)
        self.assertIn("cannot write", str(result))
        self.assertEqual(_keys_of(service), both)

        obstacle.rmdir()
        await service.member.cluster_keys.request("remove", LEAKED_KEY)
        await service.stopService()
        service = await self.start_without_chat("anna", data_dir=data)

        self.assertEqual(_keys_of(service), [CURRENT_KEY])


class AccountRemovalTests(NodeTestCase):
    """Anna's node, in a shared-key cluster, removes an account."""

    async def set_up_anna(self) -> None:
        self.data = self.directory_with_key()
        await self.start_anna()
        accounts = self.service.node.accounts
        self.dora = self.service.node.people.create_bot("dora").id
        self.token = await accounts.create_browser_token(self.dora, "")
        await self.service.stopService()
        self.backup = self.make_directory()
        shutil.copytree(self.data, self.backup, dirs_exist_ok=True)
        await self.start_anna()
        self.assertTrue(await self.is_working())

    def directory_with_key(self) -> Path:
        data = self.make_directory()
        replace_file(data / KEYRING, format_keyring_file([CURRENT_KEY]).encode())
        return data

    async def start_anna(self, *options: str) -> None:
        self.service = await self.start_service("anna", *options, data_dir=self.data)

    async def is_working(self) -> bool:
        return await accepts_token(self.token, self.service.node)

    @pytest.mark.full
    @pytest.mark.promise("revocation")
    async def test_account_stays_removed_after_a_full_disk_and_a_crash(self) -> None:
        await self.set_up_anna()
        database = self.service.node.storage.database
        before_commit = database.transactions.before_commit
        database.transactions.before_commit = refuse_commit
        with self.assertRaises(StorageError):
            await self.service.node.accounts.remove_bot(self.dora)
        self.assertFalse(await self.is_working())

        database.transactions.before_commit = before_commit
        await self.service.node.revocations.flush()

        # The database is written first, so a crash can leave the other file behind.
        await self.service.stopService()
        shutil.copy(self.backup / CREDENTIALS, self.data)
        await self.start_anna()
        self.assertFalse(await self.is_working())

    @pytest.mark.full
    @pytest.mark.promise("revocation")
    async def test_restored_node_ends_a_removed_account_when_it_catches_up(
        self,
    ) -> None:
        await self.set_up_anna()
        await self.service.node.accounts.remove_bot(self.dora)
        bert = await self.start_service(
            "bert",
            f"--seed={self.service.member.bound}",
            data_dir=self.directory_with_key(),
        )
        await wait_until_all_alive(self.service, bert)
        ours = self.service.member.peer.replication
        await wait_until(
            lambda: (
                bert.member.peer.replication.inventory.entries == ours.inventory.entries
            )
        )
        await self.service.stopService()

        self.data = self.backup
        await self.start_anna(f"--seed={bert.member.bound}")
        await wait_until(lambda: not self.service.node.accounts.sessions())

        self.assertFalse(await self.is_working())


def _keys_of(service: MemberService) -> list[bytes]:
    assert service.member.keyring is not None
    return list(service.member.keyring.keys)
