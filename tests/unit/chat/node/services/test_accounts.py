"""Tests for accounts, passwords, sign-in links and sessions."""

from collections.abc import Collection
from pathlib import Path

import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.logger import capturedLogs

from gossipchat.base.errors import RefusedError, StorageError
from gossipchat.base.types import PersonId
from gossipchat.chat.data_files import CREDENTIALS_FILE
from gossipchat.chat.node.services.durable_log.revocation_feed import (
    StoredRevocationFeed,
)
from gossipchat.chat.node.services.people.accounts import (
    EXPOSURE_WARNING_MS,
    LINK_LIFETIME_MS,
    MAX_IDLE_MS,
    MAX_LINKS,
    MAX_SESSIONS,
    Accounts,
    Login,
    SessionKind,
)
from gossipchat.chat.node.services.people.revocations import (
    RETRY_DELAY,
    RevocationFeed,
    Revocations,
)
from gossipchat.chat.team.identity.local_names import IS_A_SERVER
from testbed.inline import inline_files
from testbed.team_builder import TeamBuilder
from tests.fakes import FakeNode
from tests.unit.chat.node.builders import outcome


class Host:
    """A node's people, and accounts that can be reloaded from disk."""

    def __init__(self, data_dir: Path) -> None:
        self.data_dir = data_dir
        self.node = FakeNode()
        self.people = self.node.people
        self.owner = self.people.owner
        self.wall_ms = 1_000_000
        self.restart()

    def restart(self) -> None:
        self.accounts = Accounts(
            files=inline_files(self.data_dir),
            people=self.people,
            revocations=Revocations(
                StoredRevocationFeed(self.node.member, self.node.storage),
                self.node.clock,
            ),
            wall_ms=lambda: self.wall_ms,
        )

    def redeem(self, secret: str) -> PersonId | None:
        link = self.accounts.redeem_link(secret)
        return None if link is None else link.person

    async def sign_in_browser(self, person: PersonId) -> tuple[str, Login]:
        token = await self.accounts.create_browser_token(person, "Firefox")
        login = self.accounts.check_token(token, SessionKind.BROWSER)
        assert login is not None
        return token, login

    def sign_in_irc(self, password: str) -> Login:
        login = self.accounts.check_token(password, SessionKind.IRC)
        assert login is not None
        return login

    def connect(self, login: Login) -> list[str]:
        """Open a connection, and return a list that records when it is ended."""
        events: list[str] = []
        self.accounts.open_session(login, lambda: events.append("ended"))
        return events

    def accepts(self, token: str) -> bool:
        return self.accounts.check_token(token, SessionKind.BROWSER) is not None


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


def test_sign_in_link_expires(host: Host) -> None:
    first, second = (host.accounts.create_sign_in_link(host.owner) for _ in range(2))

    host.wall_ms += LINK_LIFETIME_MS - 1
    assert host.redeem(first) == host.owner
    host.wall_ms += 1
    assert host.redeem(second) is None


def test_sign_in_link_from_a_clock_that_was_far_ahead_expires_with_the_correction(
    host: Host,
) -> None:
    host.wall_ms += 1000 * LINK_LIFETIME_MS
    link = host.accounts.create_sign_in_link(host.owner)
    host.wall_ms -= 1000 * LINK_LIFETIME_MS

    assert host.redeem(link) is None


async def test_excess_sign_in_links_evict_only_links_of_the_same_person(
    host: Host,
) -> None:
    carl = host.people.create_bot("carl")
    owners_link = host.accounts.create_sign_in_link(host.owner)

    links = [host.accounts.create_sign_in_link(carl.id) for _ in range(MAX_LINKS + 1)]

    redeemed = [host.redeem(link) for link in links]
    assert redeemed == [None] + [carl.id] * MAX_LINKS
    assert host.redeem(owners_link) == host.owner


async def test_sessions_and_revocations_survive_a_restart(host: Host) -> None:
    laptop, _ = await host.sign_in_browser(host.owner)
    phone, phone_login = await host.sign_in_browser(host.owner)
    await host.accounts.revoke(phone_login.session)

    host.restart()

    assert host.accepts(laptop)
    assert not host.accepts(phone)


@pytest.mark.promise("sessions")
async def test_secrets_are_stored_only_as_hashes_in_a_private_file(host: Host) -> None:
    carl = host.people.create_bot("carl")
    secrets = [
        host.accounts.create_sign_in_link(carl.id),
        await host.accounts.create_browser_token(carl.id, "phone"),
        await host.accounts.create_irc_password(carl.id, "irssi"),
    ]

    (path,) = host.data_dir.iterdir()
    assert path.stat().st_mode & 0o777 == 0o600
    assert not [secret for secret in secrets if secret in path.read_text()]


async def test_session_token_works_only_for_the_kind_of_client_it_was_issued_to(
    host: Host,
) -> None:
    """
    An IRC password is stored in plain configuration files, so it has fewer rights than
    a browser token.
    """
    browser_token, _ = await host.sign_in_browser(host.owner)
    irc_password = await host.accounts.create_irc_password(host.owner, "irssi")

    assert not host.accepts(irc_password)
    assert host.accounts.check_token(browser_token, SessionKind.IRC) is None
    assert host.sign_in_irc(irc_password).person == host.owner


async def test_wrong_passwords_are_rejected(host: Host) -> None:
    password = await host.accounts.create_irc_password(host.owner, "irssi\x1b")

    for attempt in (password[:-1], "\ud800", ""):
        assert host.accounts.check_token(attempt, SessionKind.IRC) is None
    assert [session.label for session in host.accounts.sessions()] == ["irssi"]


async def test_removing_a_bot_ends_every_way_of_signing_in(host: Host) -> None:
    """A new bot with the same handle inherits nothing."""
    accounts = host.accounts
    carl = host.people.create_bot("carl")
    link = accounts.create_sign_in_link(carl.id)
    token, browser_login = await host.sign_in_browser(carl.id)
    irc_password = await accounts.create_irc_password(carl.id, "irssi")
    logins = (browser_login, host.sign_in_irc(irc_password))
    connections = [host.connect(login) for login in logins]

    await accounts.remove_bot(carl.id)
    namesake = host.people.create_bot("carl")

    assert connections == [["ended"]] * 2
    assert namesake.id != carl.id
    assert accounts.sessions() == []
    assert accounts.redeem_link(link) is None
    assert not host.accepts(token)
    assert accounts.check_token(irc_password, SessionKind.IRC) is None


async def test_owner_cannot_be_removed(host: Host) -> None:
    with pytest.raises(RefusedError):
        await host.accounts.remove_bot(host.owner)


@pytest.mark.promise("sessions")
async def test_login_that_was_checked_before_a_revocation_cannot_open_a_session(
    host: Host,
) -> None:
    """An IRC client can wait between authenticating and finishing its registration."""
    login = host.sign_in_irc(await host.accounts.create_irc_password(host.owner, ""))

    await host.accounts.revoke(login.session)

    with pytest.raises(RefusedError, match="signed out"):
        host.connect(login)


async def test_sign_in_link_does_not_survive_a_restart(host: Host) -> None:
    """A link is never on disk, so no crash or restore can bring back a used one."""
    link = host.accounts.create_sign_in_link(host.owner)
    await host.sign_in_browser(host.owner)

    host.restart()

    assert host.redeem(link) is None


async def test_revoked_session_cannot_finish_creating_credentials(host: Host) -> None:
    _, phone = await host.sign_in_browser(host.owner)
    await host.accounts.revoke(phone.session)

    with pytest.raises(RefusedError, match="signed out"):
        host.accounts.create_sign_in_link(host.owner, creator=phone.session)
    with pytest.raises(RefusedError, match="signed out"):
        await host.accounts.create_irc_password(host.owner, "", creator=phone.session)


@pytest.mark.promise("sessions")
async def test_session_expires_after_90_days_without_use(host: Host) -> None:
    idle, _ = await host.sign_in_browser(host.owner)
    used, login = await host.sign_in_browser(host.owner)
    connected, connected_login = await host.sign_in_browser(host.owner)
    host.connect(connected_login)

    host.wall_ms += MAX_IDLE_MS
    assert host.accepts(idle)
    host.accounts.open_session(login, lambda: None)()
    host.accounts.record_use_of_connected()
    host.wall_ms += 1
    host.restart()

    assert list(map(host.accepts, (idle, used, connected))) == [False, True, True]
    assert [row.is_expired for row in host.accounts.sessions()] == [True, False, False]


@pytest.mark.parametrize("error_ms", [-200 * MAX_IDLE_MS, 200 * MAX_IDLE_MS])
async def test_wrong_clock_neither_ends_a_session_for_good_nor_prolongs_one(
    host: Host, error_ms: int
) -> None:
    idle, _ = await host.sign_in_browser(host.owner)
    connected, login = await host.sign_in_browser(host.owner)
    disconnect = host.accounts.open_session(login, lambda: None)

    host.wall_ms += error_ms
    assert host.accepts(connected)
    misdated, _ = await host.sign_in_browser(host.owner)
    disconnect()
    host.restart()
    host.wall_ms -= error_ms

    assert list(map(host.accepts, (idle, connected, misdated))) == [True, True, False]


async def test_account_cannot_revoke_someone_elses_session(host: Host) -> None:
    carl = host.people.create_bot("carl")
    token, login = await host.sign_in_browser(host.owner)

    with pytest.raises(RefusedError, match="no session"):
        await host.accounts.revoke(login.session, person=carl.id)

    assert host.accepts(token)


async def test_session_beyond_the_limit_replaces_an_idle_one_of_the_same_kind(
    host: Host,
) -> None:
    irc_password = await host.accounts.create_irc_password(host.owner, "irssi")
    connected, login = await host.sign_in_browser(host.owner)
    host.connect(login)
    idle, _ = await host.sign_in_browser(host.owner)

    for _ in range(MAX_SESSIONS - 1):
        host.wall_ms += 1
        await host.sign_in_browser(host.owner)

    assert host.accepts(connected)
    assert not host.accepts(idle)
    host.sign_in_irc(irc_password)


async def test_sessions_that_have_signed_in_phones_at_a_host_are_never_replaced(
    host: Host,
) -> None:
    accounts = host.accounts
    tokens = []
    for _ in range(MAX_SESSIONS + 2):
        host.wall_ms += 1
        token = await accounts.create_browser_token(host.owner, "", is_local=True)
        await accounts.record_hosted_link(accounts.sessions()[-1].id)
        tokens.append(token)

    assert all(map(host.accepts, tokens))


async def test_link_from_a_host_is_withheld_if_its_session_has_just_ended(
    host: Host,
) -> None:
    _, login = await host.sign_in_browser(host.owner)
    await host.accounts.revoke(login.session)

    with pytest.raises(RefusedError, match="signed out"):
        await host.accounts.record_hosted_link(login.session)


async def test_failing_disk_prevents_neither_signing_in_nor_signing_out(
    host: Host,
) -> None:
    (host.data_dir / CREDENTIALS_FILE).mkdir()

    with capturedLogs() as events:
        token, login = await host.sign_in_browser(host.owner)
    with pytest.raises(StorageError):
        await host.accounts.revoke(login.session)

    assert len(events) == 1
    assert not host.accepts(token)


@pytest.mark.parametrize(
    ("content", "advice"),
    [
        ("{", "move it aside"),
        ("[]", "restore the file from a backup"),
        ('{"version": 2}', "run the release that wrote it"),
    ],
)
def test_unreadable_credentials_file_is_reported_and_left_unchanged(
    host: Host, content: str, advice: str
) -> None:
    path = host.data_dir / CREDENTIALS_FILE
    path.write_text(content)

    with pytest.raises(StorageError, match=advice):
        host.restart()

    assert path.read_text() == content


def test_server_and_person_on_another_node_get_no_sign_in_link(host: Host) -> None:
    team = TeamBuilder.of("anna")
    team.add_server("hub")
    hub = FakeNode("hub", nick=None, team=team)

    with pytest.raises(RefusedError, match="bob does not use this node"):
        host.accounts.create_sign_in_link(host.node.remote("bob").id)
    with pytest.raises(RefusedError) as refusal:
        hub.accounts.create_sign_in_link(hub.people.owner)
    assert str(refusal.value) == IS_A_SERVER


@pytest.mark.full
def test_sign_in_link_of_a_removed_person_is_invalid_even_before_it_is_revoked(
    host: Host,
) -> None:
    carl = host.people.create_bot("carl")
    link = host.accounts.create_sign_in_link(carl.id)

    host.people.remove(carl.id)

    assert host.redeem(link) is None


async def test_warning_about_an_exposed_password_expires(host: Host) -> None:
    login = host.sign_in_irc(await host.accounts.create_irc_password(host.owner, ""))
    host.accounts.revoke_exposed(login, "192.0.2.1")

    host.wall_ms += EXPOSURE_WARNING_MS - 1
    assert len(host.accounts.warnings()) == 1
    host.wall_ms += 1
    assert host.accounts.warnings() == []


class FailingFeed(RevocationFeed):
    """The feed of a restored node whose disk can be full."""

    is_full = True

    def publish(self, ids: Collection[str]) -> Deferred[None]:
        return fail(StorageError("the disk is full")) if self.is_full else succeed(None)

    def end_restore(self) -> None:
        self.is_restored = False


def test_restore_ends_only_once_its_revocations_have_been_saved() -> None:
    clock = Clock()
    feed = FailingFeed()
    revocations = Revocations(feed, clock)
    outcome(revocations.revoke(["invite"]))

    Deferred.fromCoroutine(revocations.run())
    clock.pump([RETRY_DELAY] * 3)
    assert feed.is_restored

    feed.is_full = False
    clock.pump([RETRY_DELAY] * 3)
    assert not feed.is_restored


def test_revocation_that_fails_after_closing_is_not_retried() -> None:
    clock = Clock()
    revocations = Revocations(FailingFeed(), clock)
    revocations.close()

    (error,) = outcome(revocations.revoke(["invite"]))

    assert isinstance(error, StorageError)
    assert clock.getDelayedCalls() == []
