"""Tests for what hosts, and the computers that use them, refuse to do."""

import os
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec.structs import replace

from gossipchat.base.errors import (
    ConfirmationNeededError,
    HandleTakenError,
    RefusedError,
)
from gossipchat.base.types import AuthorKey
from gossipchat.chat.data_files import HOSTED_KEYS_FILE
from gossipchat.chat.node.datadir.hosted_keys import HostedFile, read_hosted_keys
from gossipchat.chat.node.services.team.host import (
    MAX_HOSTED_DEVICES,
    CreateLink,
    DeviceOffer,
    FetchComputer,
    Host,
    OfferDevice,
    SignOut,
    Welcome,
)
from gossipchat.chat.node.services.team.host_requests import Asker, HostRequest
from gossipchat.chat.team.identity.hosted import HostedKeys
from gossipchat.chat.team.identity.statements import ServerProfile
from gossipchat.chat.team.roster.statements import (
    MAX_DEVICES,
    endorse_device,
    public_key_of,
    sign_consent,
)
from gossipchat.cluster.member.state_files import write_file
from testbed.team_builder import TeamBuilder
from tests.fakes import identity_of
from tests.unit.chat.node.services.administered_team import (
    AdministeredTeam,
    team_with_server,
)


@pytest.fixture
def team() -> AdministeredTeam:
    return team_with_server()


def ask(team: AdministeredTeam, name: str, host: str, request: HostRequest[Any]) -> Any:
    return team.wait(team[name].host_requests.ask(team.builder.device(host), request))


def answer_with(team: AdministeredTeam, kind: type[Any], response: object) -> None:
    """Make the server give one response to every request of a kind."""

    async def answer(asker: Asker, request: object) -> object:
        return response

    team["hub"].host_requests.register(kind, answer)


def sign_in_phone(team: AdministeredTeam, name: str, *, agrees: bool = True) -> None:
    team.wait(team.hosting(name).sign_in_phone("hub", None, has_agreed=agrees))


def saved_keys(team: AdministeredTeam) -> list[HostedKeys]:
    hub = team["hub"]
    return list(read_hosted_keys(hub.member.settings.data, hub.roster))


# --- The host -------------------------------------------------------------------------


def test_host_refuses_requests_that_the_asker_may_not_make(
    team: AdministeredTeam,
) -> None:
    wren = team.host("wren", on="hub").id
    team["bert"].web_url = "https://bert.example/"
    anna, bert = map(team.builder.person, ("anna", "bert"))
    cases: list[tuple[str, str, HostRequest[Any], str]] = [
        ("bert", "hub", OfferDevice(is_for_newcomer=True), "admins can add people"),
        ("bert", "hub", Welcome(person=wren), "admins can add people"),
        ("bert", "hub", FetchComputer(person=wren), "admins can approve computers"),
        ("bert", "hub", CreateLink(person=wren), "admins can do this for someone"),
        ("bert", "hub", SignOut(person=wren), "admins can do this for someone"),
        ("anna", "hub", FetchComputer(person=wren), "no computer that is waiting"),
        ("anna", "hub", CreateLink(person=bert), "does not have the keys"),
        ("anna", "bert", OfferDevice(), "only its owner can let someone sign in"),
        ("bert", "bert", OfferDevice(), "your own computer cannot host"),
        ("bert", "anna", OfferDevice(), "the web UI is disabled"),
    ]

    for name, host, request, reason in cases:
        with pytest.raises(RefusedError, match=reason):
            ask(team, name, host, request)

    assert [keys.person for keys in saved_keys(team)] == [wren]
    assert ask(team, "anna", "hub", SignOut(person=anna)).tips == ()


def test_host_gives_no_link_for_a_device_that_is_not_on_its_roster(
    team: AdministeredTeam,
) -> None:
    ask(team, "bert", "hub", OfferDevice())

    with pytest.raises(RefusedError, match="has yet to receive the change"):
        ask(team, "bert", "hub", CreateLink(person=team.builder.person("bert")))


def test_admin_gets_no_link_for_a_person_who_has_or_had_a_computer(
    team: AdministeredTeam,
) -> None:
    bert = team.host("phone", on="hub", to="bert").id

    with pytest.raises(RefusedError, match="has or had a computer"):
        ask(team, "anna", "hub", CreateLink(person=bert))

    team.builder.remove_device("bert", by="anna", tips=team.tips_on("anna"))
    team.announce("anna", "hub")
    with pytest.raises(RefusedError, match="has or had a computer"):
        ask(team, "anna", "hub", CreateLink(person=bert))


def test_admin_can_name_a_person_only_until_they_can_sign_in(
    team: AdministeredTeam,
) -> None:
    hosting = team.hosting("anna")
    wren = team.wait(hosting.add_person("wren", "Wren Hill", "hub")).id
    bert = team.host("phone", on="hub", to="bert").id
    team.wait(hosting.sign_in_other(wren, None))

    for person in (wren, bert):
        ask(team, "anna", "hub", Welcome(person=person, name="Renamed"))

    people = team["hub"].people.table
    assert people.get(wren).name == "Wren Hill"
    assert people.get(bert).name == ""


@pytest.mark.full
def test_host_holds_a_limited_number_of_devices(team: AdministeredTeam) -> None:
    hub: Any = team["hub"]
    devices = [
        HostedKeys.create(None, os.urandom) for _ in range(MAX_HOSTED_DEVICES - 1)
    ]
    content = HostedFile(version=1, devices=devices)
    write_file(hub.member.settings.data, HOSTED_KEYS_FILE, content)
    # Signing so many admissions would take too long.
    hub.roster.hosts.update((keys.device, hub.key) for keys in devices)
    hub.host = Host(hub)
    request = OfferDevice(is_for_newcomer=True)

    ask(team, "anna", "hub", request)
    with pytest.raises(RefusedError, match=f"only {MAX_HOSTED_DEVICES} devices"):
        ask(team, "anna", "hub", request)


@pytest.mark.full
def test_host_confirms_an_erasure_only_once_the_keys_are_off_its_disk(
    team: AdministeredTeam,
) -> None:
    hub = team["hub"]
    for name in ("anna", "bert"):
        sign_in_phone(team, name)
    assert team.wait(team.hosting("anna").end(None)) == {hub.key: True}
    obstacle = hub.member.settings.data / f"{HOSTED_KEYS_FILE.name}.new"
    obstacle.mkdir()

    assert team.wait(team.hosting("bert").end(None)) == {hub.key: False}
    assert len(saved_keys(team)) == 1

    obstacle.rmdir()
    hub.restart()
    team.run()
    assert saved_keys(team) == []


# --- The computer that uses a host ----------------------------------------------------


def test_server_gets_keys_only_with_consent_from_a_primary_device(
    team: AdministeredTeam,
) -> None:
    team.builder.link("laptop", to="bert")
    team.start("laptop")
    team.announce("anna", "bert", "hub")
    team.connect(*team.nodes)

    with pytest.raises(ConfirmationNeededError, match="will hold keys of yours"):
        sign_in_phone(team, "bert", agrees=False)
    for name in ("laptop", "hub"):
        with pytest.raises(RefusedError, match="only your primary device"):
            sign_in_phone(team, name)

    assert saved_keys(team) == []


@pytest.mark.full
def test_hosted_device_counts_toward_the_limit_on_devices(
    team: AdministeredTeam,
) -> None:
    for number in range(MAX_DEVICES - 1):
        team.builder.link(f"laptop-{number}", to="bert")
    team.announce("bert", "hub")

    with pytest.raises(RefusedError, match=f"already have {MAX_DEVICES} devices"):
        sign_in_phone(team, "bert")

    team.builder.unlink("laptop-0", by="bert")
    team.announce("bert", "hub")
    sign_in_phone(team, "bert")


def test_device_that_a_host_offers_must_be_new(team: AdministeredTeam) -> None:
    builder = team.builder
    team.host("wren", on="hub")
    team.host("phone", on="hub", to="bert")
    builder.unlink("phone", by="bert")
    team.announce("anna", "bert")
    statements = list(builder.statements)
    wren = builder.proofs["wren"]
    phone = builder.proofs["phone"]

    answer_with(team, OfferDevice, DeviceOffer(wren.device, wren.consent))
    with pytest.raises(RefusedError, match="a device that is not new"):
        team.wait(team.hosting("anna").add_person("ida", "", "hub"))
    answer_with(team, OfferDevice, DeviceOffer(phone.device, phone.consent))
    with pytest.raises(RefusedError, match="erasing your earlier device"):
        sign_in_phone(team, "bert")

    assert builder.statements == statements


def test_computer_that_a_host_names_must_be_a_new_computer_of_that_person(
    team: AdministeredTeam,
) -> None:
    builder = team.builder
    wren = team.host("wren", on="hub").id
    builder.link("berts", to="bert")
    key = identity_of("laptop")
    laptop = endorse_device(
        builder.team,
        builder.hosted["wren"].signing_key,
        builder.proofs["wren"],
        public_key_of(key),
        sign_consent(builder.team, key, X25519PrivateKey.generate(), wren),
    )
    hosting = team.hosting("anna")

    for proof in (
        builder.proofs["berts"],
        replace(laptop, host=team["hub"].key),
        replace(laptop, is_server=True),
        replace(builder.proofs["wren"], host=None),
    ):
        answer_with(team, FetchComputer, proof)
        with pytest.raises(RefusedError, match="cannot be linked"):
            team.wait(hosting.waiting_computer(wren))

    answer_with(team, FetchComputer, laptop)
    assert team.wait(hosting.waiting_computer(wren)) == laptop


def test_invalid_response_from_a_host_is_refused(team: AdministeredTeam) -> None:
    answer_with(team, OfferDevice, "not an offer")

    with pytest.raises(RefusedError, match="hub-host sent an invalid response"):
        ask(team, "bert", "hub", OfferDevice())


def test_request_to_a_device_outside_the_team_is_refused(
    team: AdministeredTeam,
) -> None:
    team.builder.add_server("unknown")

    with pytest.raises(RefusedError, match="is not in the team"):
        ask(team, "bert", "unknown", OfferDevice())


@pytest.mark.full
def test_only_the_primary_device_of_an_admin_adds_a_person_with_a_free_nick() -> None:
    builder = TeamBuilder.of("anna", "bert")
    builder.add_server("hub")
    builder.link("laptop", to="anna")
    team = AdministeredTeam(builder)

    for name, reason in [
        ("hub", "a server cannot add people"),
        ("bert", "only the team's owner and admins"),
        ("laptop", "only your primary device can add people"),
    ]:
        with pytest.raises(RefusedError, match=reason):
            team.wait(team.hosting(name).add_person("wren", "", "hub"))
    with pytest.raises(HandleTakenError):
        team.wait(team.hosting("anna").add_person("Bert", "", "hub"))

    assert saved_keys(team) == []


def test_person_with_a_computer_is_not_managed_like_one_without(
    team: AdministeredTeam,
) -> None:
    hosting = team.hosting("anna")
    bert = team["anna"].people.table.get(team.builder.person("bert"))

    with pytest.raises(RefusedError, match="you do not use a host"):
        team.wait(hosting.end(None))
    with pytest.raises(RefusedError, match="bert does not use a host"):
        team.wait(hosting.sign_out(bert.id))
    team.host("phone", on="hub", to="bert")
    with pytest.raises(RefusedError, match="bert already has a computer"):
        team.wait(hosting.waiting_computer(bert.id))
    with pytest.raises(RefusedError, match="not a person without a computer"):
        team.wait(hosting.remove_person(team["anna"].people.table.get(bert.id)))
    team.remove("bert")
    team.announce("anna")
    with pytest.raises(RefusedError, match="is not a person in the team"):
        team.wait(hosting.sign_in_other(bert.id, None))


def test_offline_host_cannot_prevent_the_removal_of_its_device(
    team: AdministeredTeam,
) -> None:
    sign_in_phone(team, "bert")
    hosting = team.hosting("bert")
    team.disconnect("hub")
    team.disconnect("bert")

    with pytest.raises(RefusedError, match=r"may be out of date.*--out-of-date"):
        team.wait(hosting.end(None))

    team.connect("anna", "bert")
    assert team.wait(hosting.end(None)) == {team["hub"].key: False}
    assert hosting.hosted_devices(team.builder.person("bert")) == []


def test_phone_uses_its_host_unless_only_another_server_accepts_browsers() -> None:
    builder = TeamBuilder()
    builder.add_server("backup")
    builder.add_server("hub")
    team = AdministeredTeam(builder)
    team.host("phone", on="hub", to="anna")
    hosting = team.hosting("anna")

    def accept_browsers(name: str) -> None:
        team[name].people.announce(ServerProfile(web_url=f"https://{name}.example/"))
        team.run()

    accept_browsers("backup")
    with pytest.raises(ConfirmationNeededError, match="the server backup"):
        team.wait(hosting.sign_in_phone(None, None, has_agreed=False))

    accept_browsers("hub")
    host, _ = team.wait(hosting.sign_in_phone(None, None, has_agreed=False))
    assert host == team["hub"].key


def test_offline_host_does_not_end_the_search_for_a_waiting_computer(
    team: AdministeredTeam,
) -> None:
    """Bert has lost his computer, and one of his two hosts is offline."""
    builder = team.builder
    team.host("phone", on="hub", to="bert")
    builder.add_server("spare")
    builder.host("tablet", on="spare", to="bert")
    builder.remove_device("bert", by="anna", tips=team.tips_on("anna"))
    team.announce("anna", "hub")

    with pytest.raises(RefusedError, match="bert has no computer that is waiting"):
        team.wait(team.hosting("anna").waiting_computer(builder.person("bert")))


@pytest.mark.full
def test_phone_is_not_linked_unasked_if_the_host_has_not_compared_its_logs(
    team: AdministeredTeam,
) -> None:
    """The host answers requests, but this node may still lack its roster."""
    hub = team["hub"]

    async def deliver(host: AuthorKey, payload: bytes) -> bytes | None:
        return await hub.host_requests.respond(payload)

    team.disconnect("bert")
    team["bert"].host_requests.deliver = deliver
    hosting = team.hosting("bert")
    bert = team.builder.person("bert")

    with pytest.raises(ConfirmationNeededError, match="restored from a backup"):
        sign_in_phone(team, "bert")

    assert not hosting.hosted_devices(bert)
