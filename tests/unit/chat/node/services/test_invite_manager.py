"""Tests for the limits on invites, and for the races in using one."""

import os
from collections import Counter
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec.structs import replace
from twisted.internet.defer import Deferred, execute, succeed

from gossipchat.base.errors import DecodeError, RefusedError, StorageError
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import Address, PersonId
from gossipchat.chat.data_files import INVITES_FILE
from gossipchat.chat.node.machines import team_of
from gossipchat.chat.node.services.team.invites import (
    MAX_CLOSED_INVITES,
    MAX_OPEN_INVITES,
    MAX_QUEUED_APPLICATIONS,
    InviteManager,
)
from gossipchat.chat.team.joining.inviter import IssuedInvite
from gossipchat.chat.team.joining.join_code import JoinCode
from gossipchat.chat.team.joining.join_messages import (
    DenialReason,
    InviterMessage,
    JoinApproval,
    JoinDenial,
    JoinExchange,
    JoinOffer,
    invite_id,
)
from gossipchat.chat.team.joining.joiner import apply_to_join
from gossipchat.chat.team.roster.statements import public_key_of
from gossipchat.cluster.member.state_files import write_file
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.identity import IPV6_TAG
from gossipchat.cluster.wire.frames import MAX_INVITE_REPLY_BYTES
from testbed.deferreds import result_of
from testbed.team_builder import TeamBuilder
from tests.fakes import identity_of
from tests.unit.chat.node.services.administered_team import (
    AdministeredTeam,
    team_with_server,
)

DAY = 86_400
LOOPBACK = Address("127.0.0.1", 7946)


class Scene:
    """A node's invites, on a stand-in for its member that has an address."""

    def __init__(
        self,
        team: AdministeredTeam | None = None,
        name: str = "anna",
        saved: list[IssuedInvite] | None = None,
    ) -> None:
        self.team = team or AdministeredTeam(TeamBuilder())
        self.node = node = self.team[name]
        member = node.member
        self.data = member.settings.data
        write_file(self.data, INVITES_FILE, {"version": 1, "invites": saved or []})
        stand_in: Any = SimpleNamespace(
            key=member.key,
            settings=member.settings,
            files=member.files,
            peer=member.peer,
            reactor=member.reactor,
            driver=member.driver,
            members=member.members,
            address=LOOPBACK,
            bound=LOOPBACK,
            transport=SimpleNamespace(
                identity=member.transport.identity,
                in_thread=execute,
                counters=Counter(),
            ),
        )
        self.member = stand_in
        # A new database counts as a restore, which would cancel the saved invites.
        node.revocations.is_restored = False
        assert node.host is not None
        self.invites = node.invites = InviteManager(
            stand_in,
            node.revocations,
            node.people.table.all,
            node.host.keys_of,
            order_key=lambda: 42,
        )

    def create(self, person: PersonId | None = None) -> JoinCode:
        creation = self.invites.create(
            seconds=DAY, is_for_device=person is not None, person=person
        )
        return self.team.wait(creation)[1]

    def apply(
        self,
        code: JoinCode,
        key: Ed25519PrivateKey | None = None,
        person: PersonId | None = None,
    ) -> Deferred[InviterMessage]:
        offer = JoinOffer(
            recovery_public_key=public_key_of(self.team.builder.recovery_key),
            team_name="Lab",
            person=person,
            inviter_handle="anna",
        )
        exchange = JoinExchange(code, os.urandom)
        application = apply_to_join(
            offer,
            key or identity_of("ida"),
            X25519PrivateKey.generate(),
            "ida",
            exchange.header,
        )
        response = self.invites.respond(exchange.encrypt(application))
        return Deferred.fromCoroutine(response).addCallback(exchange.decrypt)

    def pause_signing(self) -> Callable[[], None]:
        """Hold up the next job of the worker thread, until the result is called."""
        resumed: Deferred[None] = Deferred()

        def in_thread(function: Callable[..., Any], *args: object) -> Deferred[Any]:
            self.member.transport.in_thread = execute
            return resumed.addCallback(lambda _: function(*args))

        self.member.transport.in_thread = in_thread
        return partial(resumed.callback, None)


def issued(count: int, *, seconds: int) -> list[IssuedInvite]:
    now_ms = wall_ms()
    return [
        IssuedInvite(
            secret=os.urandom(16),
            is_for_device=False,
            created_ms=now_ms,
            expires_ms=now_ms + seconds * 1000,
        )
        for _ in range(count)
    ]


def denial(reason: DenialReason) -> JoinDenial:
    return JoinDenial(reason=reason)


def test_approval_has_the_order_key_that_the_inviter_has_reached() -> None:
    scene = Scene()

    approval = scene.team.wait(scene.apply(scene.create()))

    assert isinstance(approval, JoinApproval)
    assert approval.order_key == 42


def test_number_of_open_invites_is_limited() -> None:
    scene = Scene(saved=issued(MAX_OPEN_INVITES - 1, seconds=DAY))

    scene.create()
    with pytest.raises(RefusedError, match=f"already {MAX_OPEN_INVITES} open invites"):
        scene.create()


def test_only_the_oldest_closed_invites_are_forgotten() -> None:
    expired = issued(MAX_CLOSED_INVITES + 1, seconds=0)
    scene = Scene(saved=expired)

    code = scene.create()

    assert [
        result_of(scene.apply(replace(code, secret=invite.secret)))
        for invite in expired[:2]
    ] == [denial(DenialReason.UNKNOWN), denial(DenialReason.EXPIRED)]


def test_invite_that_cannot_be_saved_is_not_open() -> None:
    scene = Scene()
    (scene.data / f"{INVITES_FILE.name}.new").mkdir()

    with pytest.raises(StorageError):
        scene.create()

    assert scene.invites.open_invites() == []


def test_beacons_are_answered_only_while_an_invite_is_open() -> None:
    scene = Scene()
    assert scene.invites.beacon_keyring() is None

    scene.create()

    assert scene.invites.beacon_keyring() is not None


@pytest.mark.parametrize(
    ("tag", "status", "is_included"),
    [
        ("[2001:db8::1]:7946", Status.ALIVE, True),
        ("[2001:db8::1]:7946", Status.DEAD, False),
        ("hub.example:7946", Status.ALIVE, False),
        ("[2001:db8::1]:port", Status.ALIVE, False),
    ],
)
def test_code_has_only_a_valid_ipv6_address_of_a_live_server(
    tag: str, status: Status, is_included: bool
) -> None:
    scene = Scene(team_with_server())
    hub = scene.node.make_member("hub", status, **{IPV6_TAG: tag})
    scene.node.update_member(replace(hub, key=scene.team["hub"].key))

    others = [each for each in scene.create().addresses if not each.is_loopback]

    assert others == [Address("2001:db8::1", 7946)] * is_included


def test_number_of_waiting_applications_is_limited() -> None:
    scene = Scene()
    code = scene.create()
    resume = scene.pause_signing()
    accepted = [scene.apply(code) for _ in range(1 + MAX_QUEUED_APPLICATIONS)]

    assert result_of(scene.apply(code)) == denial(DenialReason.UNAVAILABLE)

    resume()
    assert {type(scene.team.wait(each)) for each in accepted} == {JoinApproval}


def test_invite_that_is_revoked_while_the_admission_is_signed_admits_nobody() -> None:
    scene = Scene()
    code = scene.create()
    resume = scene.pause_signing()
    response = scene.apply(code)

    scene.team.wait(scene.node.revocations.revoke([invite_id(code.secret).hex()]))
    resume()

    assert scene.team.wait(response) == denial(DenialReason.REVOKED)
    assert len(scene.node.roster.people) == 1


def test_device_is_not_approved_if_its_admission_has_no_effect() -> None:
    scene = Scene()
    scene.member.driver = SimpleNamespace(request=lambda request: succeed(None))

    assert scene.team.wait(scene.apply(scene.create())) == denial(DenialReason.USED)


def test_response_that_does_not_fit_into_a_frame_is_not_sent() -> None:
    scene = Scene()
    team: Any = team_of(scene.member.peer)
    team.evidence_for = lambda device: (bytes(MAX_INVITE_REPLY_BYTES),)

    with pytest.raises(DecodeError, match="join response"):
        scene.team.wait(scene.apply(scene.create()))


def test_computer_of_a_hosted_person_gets_in_only_after_an_admins_approval() -> None:
    team = team_with_server()
    wren = team.host("wren", on="hub").id
    scene = Scene(team, "hub")
    replaced = scene.create(wren)
    code = scene.create(wren)

    def respond_to(code: JoinCode, key: Ed25519PrivateKey) -> InviterMessage:
        return team.wait(scene.apply(code, key, wren))

    laptop = identity_of("laptop")
    known = team.builder.identities["bert"]
    assert respond_to(replaced, laptop) == denial(DenialReason.REVOKED)
    assert respond_to(code, known) == denial(DenialReason.INVALID)
    assert respond_to(code, laptop) == denial(DenialReason.AWAITING_APPROVAL)
    assert respond_to(code, identity_of("rival")) == denial(DenialReason.USED)

    hosting = team.hosting("anna")
    team.wait(hosting.approve_computer(team.wait(hosting.waiting_computer(wren))))
    team.run()

    assert isinstance(respond_to(code, laptop), JoinApproval)
    assert scene.invites.open_invites() == []


def test_only_device_of_a_team_links_another_one_without_a_question() -> None:
    scene = Scene()

    creation = scene.invites.create(seconds=DAY, is_for_device=True)

    assert result_of(creation)[1].is_for_device
