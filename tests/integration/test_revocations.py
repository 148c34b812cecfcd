"""
Every kind of revocation, against crashes, full disks and restores.

Starting a node is the expensive part, so each test applies one fault to all ``KINDS``.
"""

import shutil
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from itertools import product
from pathlib import Path
from typing import NamedTuple

import pytest

from gossipchat.errors import GossipChatError, StoreError
from gossipchat.identity.roster.edits import RosterEdit
from gossipchat.node.chat_node import ChatNode
from gossipchat.node.daemon.service import MemberService
from gossipchat.node.datadir.data_dir import replace_file
from gossipchat.node.people.accounts import SessionKind
from gossipchat.node.people.revocations import SUSPENDED_WARNING
from gossipchat.store.database import set_mark
from gossipchat.store.local_feed import renew_marker
from gossipchat.store.retention import Retention
from gossipchat.team.inviter import IssuedInvite
from gossipchat.wire.keyring import format_keyring_file
from testbed.team_builder import TeamBuilder
from tests.integration.nodes import NodeTestCase, say, wait_for_history
from tests.integration.support import reactor, wait_until
from tests.integration.test_invites import join

DATABASE = "gossipchat.db"
CREDENTIALS = "credentials.json"
INVITES = "team/invites.json"
ROSTER = "team/state.msgpack"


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


async def accepts_password(handle: str, password: str, node: ChatNode) -> bool:
    return await node.accounts.check_password(handle, password) is not None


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
    return Grant(partial(accepts_password, "", password), partial(revoke_session, id))


async def chosen_password(_: object, node: ChatNode) -> Grant:
    dora = await node.accounts.add("dora", "old")
    return Grant(
        partial(accepts_password, "dora", "old"),
        lambda node: node.accounts.set_password(dora.id, "new"),
    )


async def account(_: object, node: ChatNode) -> Grant:
    erik = await node.accounts.add("erik")
    token = await node.accounts.create_browser_token(erik.id, "")
    return Grant(
        partial(accepts_token, token), lambda node: node.accounts.remove(erik.id)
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
    await node.accounts.set_password(node.people.owner, "thief", creator=phone)
    return Grant(
        partial(accepts_password, "anna", "thief"), partial(revoke_session, phone)
    )


async def invite_of_a_session(_: object, node: ChatNode) -> Grant:
    _token, phone = await sign_in(node)
    invite, _code = await node.invites.create(
        seconds=600, is_for_device=False, creator=phone
    )
    return Grant(partial(is_open, invite), partial(revoke_session, phone))


async def team_member(_: object, node: ChatNode) -> Grant:
    carl = node.people.resolve("carl").id

    async def is_member(node: ChatNode) -> bool:
        return carl in node.member.team.roster.people

    def remove(node: ChatNode) -> Awaitable[object]:
        assert node.team_admin is not None
        return node.team_admin.edit(RosterEdit(person=carl, is_removal=True), keep=())

    return Grant(is_member, remove)


KINDS = {
    "session": Kind(session, {DATABASE, CREDENTIALS}),
    "generated password": Kind(generated_password, {DATABASE, CREDENTIALS}),
    "chosen password": Kind(chosen_password, {DATABASE, CREDENTIALS}),
    "account": Kind(account, {DATABASE, CREDENTIALS}),
    "revoked invite": Kind(revoked_invite, {DATABASE, INVITES}),
    "used invite": Kind(used_invite, {DATABASE, INVITES}),
    "session of a session": Kind(session_of_a_session, {DATABASE, CREDENTIALS}),
    "password of a session": Kind(password_of_a_session, {DATABASE, CREDENTIALS}),
    "invite of a session": Kind(invite_of_a_session, {DATABASE, CREDENTIALS, INVITES}),
    "team member": Kind(team_member, {ROSTER}),
}


def refuse_commit() -> None:
    raise StoreError("the disk is full")


class RevocationTests(NodeTestCase):
    """Anna grants one of each kind, and a session that she never revokes."""

    async def set_up_anna(self) -> None:
        self.team = TeamBuilder.of("anna", "bert", "carl")
        self.data = self.make_directory()
        self.team.install("anna", self.data)
        self.service = await self.start_service("anna", data_dir=self.data)
        self.address = self.anna.member.bound
        self.grants = {
            name: await kind.grant(self, self.anna) for name, kind in KINDS.items()
        }
        self.kept_token, _ = await sign_in(self.anna)
        self.backup = await self.stop_and_copy()
        await self.start_anna()
        self.assertEqual(await self.working(), set(KINDS))

    @property
    def anna(self) -> ChatNode:
        return self.service.node

    async def start_anna(self, *options: str) -> None:
        listen = f"--listen={self.address}"
        self.service = await self.start_service(
            "anna", listen, *options, data_dir=self.data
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

    def is_suspended(self) -> bool:
        return SUSPENDED_WARNING in self.anna.revocations.warnings()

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
        await wait_until(lambda: theirs.entries == ours.entries)
        await wait_until(
            lambda: (
                bert.node.member.team.roster.devices
                == self.anna.member.team.roster.devices
            )
        )
        await bert.stopService()
        await self.service.stopService()
        with closing(sqlite3.connect(data / DATABASE)) as database, database:
            self.assertTrue(Retention(database).evict(10**9).deleted_entries)
        return data

    async def start_bert(self, data: Path) -> None:
        bert = await self.start_service("bert", f"--seed={self.address}", data_dir=data)
        await say(bert.node, "back")
        await wait_for_history(self.anna, 1)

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
            if written == set(files):
                written.add(ROSTER)
            newer = tuple(after / name for name in written)
            self.restore(is_noticed=False, newer=newer)
            await self.start_anna()

            unwritten = {
                name for name, kind in KINDS.items() if not kind.recorded_in & written
            }
            self.assertEqual(await self.working(), unwritten, written)
            self.assertTrue(await accepts_token(self.kept_token, self.anna))
            await self.service.stopService()

    @pytest.mark.promise("revocation")
    async def test_revocation_on_a_full_disk_fails_and_is_saved_when_there_is_room(
        self,
    ) -> None:
        await self.set_up_anna()
        save_roster = self.anna.storage.store.before_commit
        self.anna.storage.store.before_commit = refuse_commit
        obstacles = [
            self.data / f"{name}.new" for name in (CREDENTIALS, INVITES, ROSTER)
        ]
        for obstacle in obstacles:
            obstacle.mkdir()

        for name, grant in self.grants.items():
            for _ in range(2):
                with self.assertRaises(GossipChatError, msg=name) as caught:
                    await grant.revoke(self.anna)
                self.assertNotRegex(str(caught.exception), "no (session|open|account)")
        # A roster change is written before it takes effect.
        self.assertEqual(await self.working(), {"team member"})
        self.assertIn("may be lost", self.anna.revocations.warnings()[0])

        self.anna.storage.store.before_commit = save_roster
        for obstacle in obstacles:
            obstacle.rmdir()
        await wait_until(lambda: not self.anna.revocations.warnings())
        for name in ("team member", "used invite"):
            await self.grants[name].revoke(self.anna)
        after = await self.stop_and_copy()

        for written in ((DATABASE, ROSTER), (CREDENTIALS, INVITES, ROSTER)):
            self.restore(
                is_noticed=False, newer=tuple(after / name for name in written)
            )
            await self.start_anna()
            self.assertEqual(await self.working(), set(), written)
            await self.service.stopService()

    @pytest.mark.promise("revocation")
    async def test_restored_node_accepts_no_old_credential_until_it_has_caught_up(
        self,
    ) -> None:
        await self.set_up_anna()
        bert_data = await self.revoke_all_and_tell_bert()
        self.restore(is_noticed=True)
        await self.start_anna()
        new_token, _ = await sign_in(self.anna)
        await self.service.stopService()
        await self.start_anna()

        self.assertTrue(self.is_suspended())
        self.assertEqual(await self.working(), {"team member"})
        self.assertFalse(await accepts_token(self.kept_token, self.anna))
        self.assertTrue(await accepts_token(new_token, self.anna))

        await self.start_bert(bert_data)
        await wait_until(lambda: not self.is_suspended())

        self.assertEqual(await self.working(), set())
        self.assertTrue(await accepts_token(self.kept_token, self.anna))

    async def test_node_that_cannot_notice_a_snapshot_relearns_its_revocations(
        self,
    ) -> None:
        await self.set_up_anna()
        bert_data = await self.revoke_all_and_tell_bert()
        self.restore(is_noticed=False)
        await self.start_anna()
        self.assertEqual(await self.working(), set(KINDS))

        await self.start_bert(bert_data)
        replication = self.anna.member.peer.replication
        await wait_until(lambda: replication.has_own_feeds(reactor.seconds()))
        await wait_until(lambda: len(self.anna.accounts.sessions()) == 1)
        await wait_until(lambda: "carl" not in _handles(self.anna))

        self.assertEqual(await self.working(), set())
        self.assertTrue(await accepts_token(self.kept_token, self.anna))

    async def test_corrupt_backup_revives_nothing(self) -> None:
        await self.set_up_anna()
        await self.service.stopService()

        self.restore(is_noticed=True)
        with closing(sqlite3.connect(self.data / DATABASE)) as database, database:
            set_mark(database, "damaged", 1)
        await self.start_anna()
        self.assertEqual(await self.working(), {"team member"})


class KeyRemovalTests(NodeTestCase):
    """The keys of a shared-key cluster are only in a file, which one write replaces."""

    async def start(self, data: Path) -> MemberService:
        return await self.start_without_chat("anna", data_dir=data)

    async def test_key_removal_against_a_full_disk_a_crash_and_a_restore(self) -> None:
        current = bytes(range(32))
        leaked = bytes(range(1, 33))
        data = self.make_directory()
        keyring = data / "keyring.json"
        backup = format_keyring_file([current, leaked]).encode()
        replace_file(keyring, backup, sync=False)
        service = await self.start(data)

        obstacle = data / "keyring.json.new"
        obstacle.mkdir()
        result = await service.member.keys("remove", leaked)
        self.assertIn("cannot write the keyring", str(result))
        self.assertEqual(_keys_of(service), [current, leaked])
        obstacle.rmdir()

        # A crash during the write leaves a partial file next to the old keyring.
        obstacle.write_text("[")
        await service.stopService()
        service = await self.start(data)
        self.assertEqual(_keys_of(service), [current, leaked])

        await service.member.keys("remove", leaked)
        when_confirmed = keyring.read_bytes()
        self.assertEqual(_keys_of(service), [current])

        # A backup brings the key back, until the current keyring is copied over it.
        for content, keys in ((backup, [current, leaked]), (when_confirmed, [current])):
            await service.stopService()
            keyring.write_bytes(content)
            service = await self.start(data)
            self.assertEqual(_keys_of(service), keys)


def _keys_of(service: MemberService) -> list[bytes]:
    assert service.member.keyring is not None
    return list(service.member.keyring.keys)


def _handles(node: ChatNode) -> set[str]:
    return {person.handle for person in node.member.team.roster.people.values()}
