"""Tests for the devices that a server hosts, with real replication and stores."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.logger import capturedLogs

from gossipchat.base.errors import GossipChatError, HandleTakenError, RefusedError
from gossipchat.base.types import EntryId
from gossipchat.chat.data_files import CREDENTIALS_FILE
from gossipchat.chat.model.bodies import Restrict, Say
from gossipchat.chat.model.conversation import DirectConversation, PrivateRoom
from gossipchat.chat.model.entries import EntryKind
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.node.services.people.accounts import SessionKind
from gossipchat.chat.node.services.team.host import CreateLink, require_phone_only
from gossipchat.chat.node.services.team.hosting import Hosting
from gossipchat.chat.protocol.core import events
from gossipchat.chat.protocol.devices import handovers
from gossipchat.chat.protocol.devices.erasing import RETRY_DELAY
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.team.person import Person, PersonChanged, ServerChanged
from gossipchat.chat.team.roster.admins import admins_of
from gossipchat.chat.team.roster.changes import sign_device_list, sign_grant
from gossipchat.chat.team.roster.evaluation import evaluate
from gossipchat.chat.team.roster.statements import (
    RosterStatement,
    TeamRank,
    endorse_device,
    public_key_of,
    sign_consent,
)
from gossipchat.cluster.effects import Notify, RequestRejected
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    ReceiptQueryDatagram,
    SendDatagram,
)
from testbed.member_list import listed
from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam
from tests.multinode.room_nodes import Node
from tests.unit.chat.node.builders import outcome
from tests.unit.chat.protocol.builders import of_type, rejection_of, say
from tests.unit.server.api.builders import InMemoryClient, items


@pytest.fixture
def builder() -> TeamBuilder:
    builder = TeamBuilder.of("anna", "bert", "cleo")
    builder.add_server("hub")
    return builder


def texts(team: InlineTeam, name: str, room: str) -> list[str]:
    """Return a conversation as a person sees it on the server."""
    client = InMemoryClient(team["hub"], person=team.builder.person(name))
    return [message["text"] for message in client.items_of("history", room=room)]


def result(team: InlineTeam, pending: Deferred[Any]) -> Any:
    results = outcome(pending)
    for _ in range(10):
        if not results:
            team.run(0.5)
    return results[0]


def ask_for_link(team: InlineTeam, name: str, by: str, session: str | None) -> str:
    """Have a device ask the server for a person's link, and return its code."""
    request = CreateLink(person=team.builder.person(name), session=session)
    url = result(team, team[by].host_requests.ask(team["hub"].key, request)).url
    return str(url.partition("#")[2])


def open_browser(team: InlineTeam, name: str, *, creator: str | None = None) -> str:
    """Sign in a browser on a person's computer, and return its session's ID."""
    node = team[name]
    owner = node.people.owner
    result(team, node.accounts.create_browser_token(owner, "", creator=creator))
    return node.accounts.sessions()[-1].id


def sign_in(team: InlineTeam, name: str, *, by: str, session: str | None = None) -> str:
    """Sign in at the server with a link from a device, and return the token."""
    hub = team["hub"]
    link = hub.accounts.redeem_link(ask_for_link(team, name, by, session))
    assert link is not None
    token = hub.accounts.create_browser_token(link.person, "", creator=link.creator)
    return str(result(team, token))


def works(team: InlineTeam, token: str) -> bool:
    return team["hub"].accounts.check_token(token, SessionKind.BROWSER) is not None


def stop_and_count_recipients(team: InlineTeam, name: str) -> int:
    """Have a node leave, and return how many receipts Anna's next message needs."""
    anna = team["anna"]
    anna.list_member(listed(f"{name}-host", team[name].key, Status.LEFT))
    client = anna.api
    client.request(1, "receipts")
    anna.say("are you there?")
    team.run()
    return int(items(client.receive())[-1]["of"])


def test_message_is_not_delivered_while_a_teammate_has_quit() -> None:
    team = InlineTeam(TeamBuilder.of("anna", "bert", "cleo"))

    assert stop_and_count_recipients(team, "bert") == 3


def test_message_is_not_delivered_while_the_only_host_of_a_person_has_quit(
    builder: TeamBuilder,
) -> None:
    team = InlineTeam(builder)
    team.host("wren", on="hub")

    assert stop_and_count_recipients(team, "hub") == 4


@pytest.mark.full
def test_receipt_counts_a_second_computer_and_a_server_that_have_quit(
    builder: TeamBuilder,
) -> None:
    builder.link("desk", to="bert")
    team = InlineTeam(builder)

    assert stop_and_count_recipients(team, "desk") == 5
    assert stop_and_count_recipients(team, "hub") == 5


def test_direct_message_to_someone_without_a_computer_reaches_only_their_host(
    builder: TeamBuilder,
) -> None:
    team = InlineTeam(builder)
    team.host("wren", on="hub")
    anna = team["anna"]
    watcher = anna.api
    watcher.request(1, "receipts")

    for nick, node in (("@wren", team["hub"]), ("@bert", team["bert"])):
        sent = InMemoryClient(anna).call("say", room=nick, text="hi")
        team.run()
        # These nodes exchange no datagrams by themselves.
        id = EntryId.parse(sent["id"])
        query = ReceiptQueryDatagram(id.feed, seq=id.seq, end=id.seq)
        receipts = chat_of(node.member.peer).receipts
        (answer,) = receipts.handle_datagram(DatagramMessage(anna.key, query))
        assert isinstance(answer, SendDatagram)
        anna.driver.feed(DatagramMessage(node.key, answer.datagram))

    states = {each["id"]: each["state"] for each in items(watcher.receive())}
    assert list(states.values()) == ["at_host", "delivered"]


def test_direct_message_is_not_delivered_to_a_device_that_was_linked_afterward(
    builder: TeamBuilder,
) -> None:
    """The server has the entry, but only Bert's laptop can give his phone the key."""
    team = InlineTeam(builder)
    anna = team["anna"]
    watcher = anna.api
    watcher.request(1, "receipts")
    sent = InMemoryClient(anna).call("say", room="@bert", text="hi")
    team.run()
    team.host("phone", on="hub", to="bert")

    def state_after_receipt_from(name: str) -> str:
        asker = InMemoryClient(anna)
        asker.request(1, "receipt", target=sent["id"])
        id = EntryId.parse(sent["id"])
        query = ReceiptQueryDatagram(id.feed, seq=id.seq, end=id.seq)
        receipts = chat_of(team[name].member.peer).receipts
        (answer,) = receipts.handle_datagram(DatagramMessage(anna.key, query))
        assert isinstance(answer, SendDatagram)
        anna.driver.feed(DatagramMessage(team[name].key, answer.datagram))
        team.run(3)
        (response,) = asker.receive()
        assert items(watcher.receive())[-1]["state"] == response["ok"]["state"]
        return str(response["ok"]["state"])

    assert state_after_receipt_from("hub") == "sent"
    assert state_after_receipt_from("bert") == "delivered"


@pytest.mark.promise("admins")
def test_hosted_device_cannot_sign_roster_changes(builder: TeamBuilder) -> None:
    builder.host("phone", on="hub", to="anna")
    roster = builder.roster
    key = builder.hosted["phone"].signing_key
    anna = builder.person("anna")
    attempts: list[Callable[[], RosterStatement]] = [
        lambda: sign_grant(
            roster,
            key,
            signer=anna,
            person=builder.person("bert"),
            role=None,
            keep=(),
            devices=[],
        ),
        lambda: sign_device_list(
            roster, key, person=anna, devices=[builder.proofs["phone"]]
        ),
    ]

    for attempt in attempts:
        try:
            statement = attempt()
        except GossipChatError:
            continue
        result = evaluate(builder.team, [*builder.statements, statement])
        assert result.devices == roster.devices


def test_hosted_device_cannot_be_passed_off_as_a_computer(builder: TeamBuilder) -> None:
    builder.host("wren", on="hub")
    builder.proofs["wren"] = proof = replace(builder.proofs["wren"], host=None)

    with pytest.raises(GossipChatError):
        sign_grant(
            builder.roster,
            builder.identities["anna"],
            signer=builder.person("anna"),
            person=proof.person,
            role=TeamRank.ADMIN,
            keep=(),
            devices=[proof],
        )


@pytest.mark.full
@pytest.mark.promise("removal")
def test_removing_a_host_removes_its_devices_and_keeps_their_messages(
    builder: TeamBuilder,
) -> None:
    """Bert, an admin, removes the server on which the owner has a device too."""
    builder.set_role("bert", TeamRank.ADMIN)
    team = InlineTeam(builder)
    for view in (team.host("phone", on="hub", to="anna"), team.host("wren", on="hub")):
        view.sending.send(view.names.resolve("#lobby"), Say(text="before"))
    team.run()

    team.remove("hub", by="bert")
    team.announce("anna", "bert", "cleo")

    assert set(builder.roster.devices) == set(
        map(builder.device, ("anna", "bert", "cleo"))
    )
    assert team["cleo"].texts() == ["before", "before"]


@pytest.mark.promise("private-rooms")
def test_people_on_one_host_get_nothing_of_each_other(builder: TeamBuilder) -> None:
    """Cleo is invited without history to a room that the server reads for Bert."""
    team = InlineTeam(builder)
    team.host("bert's", on="hub", to="bert")
    cleo = team.host("cleo's", on="hub", to="cleo")
    anna = team["anna"]
    anna.api.call("create_room", room="plans", private=True)
    anna.api.call("invite_to", room="&plans", user="bert")
    anna.say("early", "&plans")
    anna.say("for bert", "@bert")
    team.run()
    anna.api.call("invite_to", room="&plans", user="cleo")
    anna.say("late", "&plans")
    team.run(5)

    assert texts(team, "bert", "&plans") == ["early", "late"]
    assert texts(team, "cleo", "&plans") == team["cleo"].texts("&plans") == ["late"]
    assert texts(team, "cleo", "@anna") == []
    berts = team["bert"].owner.names.direct(anna.people.owner)
    assert isinstance(
        outcome(cleo.sending.send(berts, Say(text="x")))[0], GossipChatError
    )

    builder.unlink("bert's", by="bert", tips=team.tips_on("bert"))
    team.announce(*team.nodes)

    assert texts(team, "cleo", "&plans") == ["late"]
    assert (
        team["hub"].people.table.devices.local_account(builder.person("bert")) is None
    )


def test_removed_device_is_not_reported_as_erased_until_erasing_has_succeeded(
    builder: TeamBuilder,
) -> None:
    """After that report, the host deletes the keys that make it try again."""
    builder.host("wren", on="hub")
    hub = Node("hub", team=builder, is_clock_manual=True)
    hub.feed(events.AddHostedDevice(builder.hosted["wren"]))
    erased = Notify(events.HostedDeviceErased(builder.device("wren")))
    hub.failing_requests = (events.ErasePrivateData,)
    builder.remove("wren")
    hub.follow(builder)

    hub.advance(1.5 * RETRY_DELAY)

    assert len(of_type(events.ErasePrivateData, hub.effects)) == 2
    assert erased not in hub.effects
    assert erased in hub.feed(events.PrivateDataErased())


def test_queued_message_is_rejected_if_its_device_is_removed_before_it_is_signed(
    builder: TeamBuilder,
) -> None:
    builder.host("wren", on="hub")
    hub = Node("hub", team=builder)
    hub.feed(events.AddHostedDevice(builder.hosted["wren"]))
    wren = builder.person("wren")
    (write,) = hub.begin_writes(say("signed", sender=wren), say("queued", sender=wren))
    builder.remove("wren")
    hub.follow(builder)

    effects = hub.feed(write)

    assert of_type(RequestRejected, effects) == [
        RequestRejected(
            "queued", "this device has been removed from the team", is_permanent=True
        )
    ]


def test_keys_for_a_device_that_is_removed_during_their_batch_do_not_become_the_hosts(
    builder: TeamBuilder,
) -> None:
    builder.host("phone", on="hub", to="bert")
    bert = Node("bert", team=builder, is_clock_manual=True)
    bert.advance(60)
    entries = (entry for batch in bert.batches() for entry in batch.entries())
    handover = next(entry for entry in entries if entry.kind == EntryKind.HANDOVER)
    hub = Node("hub", team=builder, is_clock_manual=True)
    hub.feed(events.AddHostedDevice(builder.hosted["phone"]))
    account = hub.chat.people.devices.local_account(bert.owner)
    effects = hub.receive_together(bert.author.compose([handover] * 40))
    assert not of_type(events.Persist, effects), "decoded in a single turn"

    builder.unlink("phone", by="bert")
    hub.follow(builder)
    writes = of_type(events.Persist, hub.advance(0))

    batches = (stored for write in writes for stored in write.batches)
    assert [stored.account for stored in batches if stored.shared] == [account]


@pytest.mark.parametrize("has_search_failed", [False, True])
def test_host_goes_on_sharing_room_keys_if_the_current_sender_is_removed(
    builder: TeamBuilder, has_search_failed: bool
) -> None:
    """Wren's keys wait to be signed, or for a retry, and Ida's are next in line."""
    rooms = {name: PrivateRoom(RoomName(f"&{name}")) for name in ("wren", "ida")}
    for name in rooms:
        builder.host(name, on="hub")
    hub = Node("hub", team=builder)
    hub.key_searches_left = 0
    for name, room in rooms.items():
        hub.feed(events.AddHostedDevice(builder.hosted[name]))
        for action, text in (("found", ""), ("say", name), ("invite", "anna history")):
            hub.perform(action, text, room, sender=builder.person(name))
    (search,) = of_type(events.FindRoomKeys, hub.effects)
    hub.key_searches_left = 99
    (write,) = hub.begin_writes(say("busy", sender=builder.person("ida")))
    hub.feed(events.failure_of(search) if has_search_failed else search)

    builder.remove("wren")
    hub.follow(builder)
    hub.feed(write)
    hub.fire_timers(handovers.RETRY_DELAY)

    anna = Node("anna", team=builder)
    anna.receive(hub.batches())
    assert anna.texts(rooms["ida"]) == ["ida"]


def test_typing_indicator_for_a_hosted_device_goes_to_its_host(
    builder: TeamBuilder,
) -> None:
    builder.host("wren", on="hub")
    anna = Node("anna", team=builder)
    direct = DirectConversation.between(anna.owner, builder.person("wren"))

    effects = anna.feed(events.LocalTyping(anna.owner, direct))

    assert [sent.to for sent in of_type(SendDatagram, effects)] == [
        builder.device("hub")
    ]


def test_new_server_is_not_announced_as_a_person_but_a_new_bot_is(
    builder: TeamBuilder,
) -> None:
    anna = Node("anna", team=builder)
    anna.effects.clear()

    builder.add_server("spare")
    anna.follow(builder)
    bot = anna.add_bot("carl")

    notified = [each.event for each in of_type(Notify, anna.effects)]
    assert of_type(ServerChanged, notified) == [ServerChanged(builder.person("spare"))]
    assert {each.person.id for each in of_type(PersonChanged, notified)} == {bot}


def test_admin_cannot_moderate_a_room_from_a_hosted_device(
    builder: TeamBuilder,
) -> None:
    builder.host("phone", on="hub", to="anna")
    hub = Node("hub", team=builder)
    hub.feed(events.AddHostedDevice(builder.hosted["phone"]))

    reason = rejection_of(
        hub, Restrict(is_restricted=True), sender=builder.person("anna")
    )

    assert "only on your own computer" in reason


@pytest.mark.full
@pytest.mark.promise("restarts")
def test_hosted_device_writes_on_after_its_host_restarts(builder: TeamBuilder) -> None:
    team = InlineTeam(builder)
    team.host("phone", on="hub", to="bert")
    for text in ("one", "two"):
        client = InMemoryClient(team["hub"], person=builder.person("bert"))
        client.call("say", room="@anna", text=text)
        team.run()
        team["hub"].restart()
        team.connect(*team.nodes)

    assert texts(team, "bert", "@anna") == ["one", "two"]
    assert team["anna"].texts("@bert") == team["bert"].texts("@anna") == ["one", "two"]


@pytest.mark.full
def test_hosted_device_of_an_admin_cannot_make_host_requests(
    builder: TeamBuilder,
) -> None:
    """Whoever runs a second server uses the key that it holds for the owner."""
    builder.add_server("spare")
    builder.host("phone", on="spare", to="anna")
    team = InlineTeam(builder)
    wren = team.host("wren", on="hub")
    builder.identities["phone"] = builder.hosted["phone"].signing_key
    forger = team.start("phone")
    team.connect("phone", "hub")

    asked = forger.host_requests.ask(team["hub"].key, CreateLink(person=wren.id))

    assert isinstance(result(team, asked), RefusedError)


@pytest.mark.full
def test_signing_out_reaches_the_second_host_while_the_first_is_offline(
    builder: TeamBuilder,
) -> None:
    builder.add_server("spare")
    team = InlineTeam(builder)
    team.host("first", on="spare", to="bert")
    team.host("second", on="hub", to="bert")
    token = sign_in(team, "bert", by="bert")
    team.disconnect("spare")
    bert = team["bert"]
    admin: Any = SimpleNamespace(roster=bert.roster)
    hosting = Hosting(bert.member, bert.people, bert.servers, bert.host_requests, admin)

    refusal = result(team, hosting.sign_out(bert.people.owner))

    assert "cannot be reached" in str(refusal)
    assert not works(team, token)


def test_hosted_key_stays_without_rank_if_someone_lists_it_as_a_computer(
    builder: TeamBuilder,
) -> None:
    builder.host("phone", on="hub", to="anna")
    builder.unlink("phone", by="anna")
    builder.link("copy", to="bert", key=builder.hosted["phone"].signing_key)

    grant = builder.roster.people[builder.person("anna")].grant
    assert admins_of(builder.roster)[grant].hosted == (builder.device("phone"),)


@pytest.mark.full
def test_host_cannot_use_a_hosted_persons_nick_as_a_bot(builder: TeamBuilder) -> None:
    team = InlineTeam(builder)
    team.host("phone", on="hub", to="bert")

    with pytest.raises(HandleTakenError):
        team["hub"].people.bot("bert")


@pytest.mark.full
@pytest.mark.parametrize("is_kept", [False, True])
def test_sessions_end_with_the_computer_that_asked_for_their_link(
    builder: TeamBuilder, is_kept: bool
) -> None:
    builder.link("stolen", to="bert")
    team = InlineTeam(builder)
    team.host("phone", on="hub", to="bert")
    berts = sign_in(team, "bert", by="bert")
    thiefs = sign_in(team, "bert", by="stolen")

    builder.unlink("stolen", by="bert", tips=team.tips_on("bert"))
    team.announce("anna", "bert", "hub")
    assert not works(team, thiefs)

    # Bert has lost his last computer, and needs the phone to link another.
    builder.remove_device(
        "bert", by="anna", tips=team.tips_on("anna"), keeps_sign_ins=is_kept
    )
    team.announce("anna", "hub")
    assert works(team, berts) == is_kept
    team["hub"].restart()
    assert works(team, berts) == is_kept
    assert not works(team, thiefs)


@pytest.mark.full
@pytest.mark.promise("revocation")
def test_sessions_end_with_the_browser_that_asked_for_their_link(
    builder: TeamBuilder,
) -> None:
    team = InlineTeam(builder)
    team.host("phone", on="hub", to="bert")
    stolen = open_browser(team, "bert")
    second_browser = open_browser(team, "bert", creator=stolen)
    thiefs = [
        sign_in(team, "bert", by="bert", session=session)
        for session in (stolen, second_browser)
    ]
    unused = ask_for_link(team, "bert", "bert", stolen)
    berts = sign_in(team, "bert", by="bert", session=open_browser(team, "bert"))
    team.disconnect("hub")
    result(team, team["bert"].accounts.revoke(stolen))
    team.run()
    team.disconnect("bert")

    team.connect("anna", "hub")

    assert not any(works(team, token) for token in thiefs)
    assert team["hub"].accounts.redeem_link(unused) is None
    assert works(team, berts)


@pytest.mark.full
@pytest.mark.promise("revocation")
@pytest.mark.parametrize("fault", ["crash", "full disk"])
def test_host_that_fails_to_save_the_end_of_a_session_ends_it_when_it_starts(
    builder: TeamBuilder, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    team = InlineTeam(builder)
    team.host("phone", on="hub", to="bert")
    hub = team["hub"]
    stolen = open_browser(team, "bert")
    thiefs = sign_in(team, "bert", by="bert", session=stolen)
    berts = sign_in(team, "bert", by="bert", session=open_browser(team, "bert"))
    if fault == "crash":
        monkeypatch.setattr(hub.revocations, "learn_from", lambda device, ids: None)
    else:
        (hub.member.settings.data / f"{CREDENTIALS_FILE.name}.new").mkdir()

    with capturedLogs():
        result(team, team["bert"].accounts.revoke(stolen))
        team.run()
    assert works(team, thiefs) is (fault == "crash")
    hub.restart()

    assert not works(team, thiefs)
    assert works(team, berts)


@pytest.mark.full
def test_member_cannot_revoke_a_session_of_another_device(builder: TeamBuilder) -> None:
    team = InlineTeam(builder)
    team.host("phone", on="hub", to="bert")
    browser = open_browser(team, "bert")
    token = sign_in(team, "bert", by="bert", session=browser)
    (phone,) = team["hub"].accounts.sessions()

    result(team, team["cleo"].revocations.revoke([browser, phone.id]))
    team.run()
    assert works(team, token)
    team["hub"].restart()
    assert works(team, token)


@pytest.mark.full
def test_sessions_from_a_browser_also_end_with_its_computer(
    builder: TeamBuilder,
) -> None:
    builder.link("stolen", to="bert")
    team = InlineTeam(builder)
    team.host("phone", on="hub", to="bert")
    thiefs = sign_in(team, "bert", by="stolen", session=open_browser(team, "stolen"))

    builder.unlink("stolen", by="bert", tips=team.tips_on("bert"))
    team.announce("anna", "bert", "hub")

    assert not works(team, thiefs)


@pytest.mark.full
def test_first_link_ends_with_the_admins_session_only_until_it_is_used(
    builder: TeamBuilder,
) -> None:
    team = InlineTeam(builder)
    team.host("wren", on="hub")
    team.host("ida", on="hub")
    browser = open_browser(team, "anna")
    wrens = sign_in(team, "wren", by="anna", session=browser)
    unused = ask_for_link(team, "ida", "anna", browser)

    result(team, team["anna"].accounts.revoke(browser))
    team.run()

    assert works(team, wrens)
    assert team["hub"].accounts.redeem_link(unused) is None


def test_removing_an_admin_ends_the_sessions_from_their_later_links(
    builder: TeamBuilder,
) -> None:
    builder.set_role("bert", TeamRank.ADMIN)
    team = InlineTeam(builder)
    team.host("wren", on="hub")
    wrens = sign_in(team, "wren", by="bert")
    berts = sign_in(team, "wren", by="bert")

    team.remove("bert")
    team.announce("anna", "hub")

    assert works(team, wrens)
    assert not works(team, berts)


def test_admin_cannot_hide_that_a_person_has_had_a_computer(
    builder: TeamBuilder,
) -> None:
    """The admin drops Wren's computer without recording it as a former device."""
    builder.host("wren", on="hub")
    wren = builder.person("wren")
    phone = builder.proofs["wren"]
    key = Ed25519PrivateKey.generate()
    laptop = endorse_device(
        builder.team,
        builder.hosted["wren"].signing_key,
        phone,
        public_key_of(key),
        sign_consent(builder.team, key, X25519PrivateKey.generate(), wren),
    )
    admin_key = builder.identities["anna"]
    for devices in ([laptop, phone], [phone]):
        honest = sign_grant(
            builder.roster,
            admin_key,
            signer=builder.person("anna"),
            person=wren,
            role=TeamRank.MEMBER,
            keep=(),
            devices=devices,
        )
        body = replace(honest.body, former=())
        builder.statements.append(RosterStatement.sign(builder.team, admin_key, body))

    with pytest.raises(RefusedError, match="has or had a computer"):
        require_phone_only(builder.roster, Person(id=wren, handle="wren", nick="wren"))
