"""Tests for invites between nodes that run in this process, on real sockets."""

import os
import shutil
from functools import partial
from itertools import chain, repeat
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred, DeferredList, succeed
from twisted.internet.task import Clock

from gossipchat.base.errors import RefusedError
from gossipchat.base.system.data_files import is_switch_pending
from gossipchat.base.types import Address
from gossipchat.chat.node.machines import TEAM, team_of
from gossipchat.chat.node.services.people.accounts import SessionKind
from gossipchat.chat.node.services.team.add_server import RESTART_TIMEOUT, add_server
from gossipchat.chat.node.services.team.cluster_kind import admission_mode_of
from gossipchat.chat.node.services.team.host_requests import Asker
from gossipchat.chat.node.services.team.join_relay import JoinRelay, RequestLimiter
from gossipchat.chat.node.services.team.new_server import NewServer
from gossipchat.chat.team.admission_mode import AdmissionMode
from gossipchat.chat.team.joining.join_code import JoinCode, fingerprint_of
from gossipchat.chat.team.joining.join_messages import (
    DenialReason,
    EncryptedJoinRequest,
    InviterMessage,
    JoinApplication,
    JoinApproval,
    JoinDenial,
    JoinExchange,
    JoinOffer,
    ServerJoined,
    ServerResponse,
    derive_device_key,
    invite_id,
)
from gossipchat.chat.team.joining.joiner import apply_to_join, inquire
from gossipchat.chat.team.roster.statements import public_key_of
from gossipchat.cluster.member.net.joins import send_invite_query
from gossipchat.cluster.wire.frames import InviteDelivery, InviteQuery, InviteReply
from gossipchat.server.api.cluster_caller import InviteServices
from gossipchat.server.api.handlers.invites import describe_code
from gossipchat.server.daemon.chat_service import ChatService
from gossipchat.server.daemon.service import MemberService
from testbed.team_builder import TeamBuilder
from tests.integration.nodes import (
    NodeTestCase,
    join,
    say,
    wait_for_history,
    wait_until_all_alive,
)
from tests.integration.support import wait_until
from tests.multinode.echo import Echo, Echoed


async def new_code(node: InviteServices, seconds: int = 600) -> JoinCode:
    _, code = await node.invites.create(seconds=seconds, is_for_device=False)
    return code


def script_replies(
    service: MemberService,
    key: Ed25519PrivateKey,
    *script: InviterMessage | ServerResponse | InviteDelivery,
) -> JoinCode:
    """
    Make a node answer join requests from a script, and return a code that leads there.

    The node signs with ``key``, and keeps repeating the script's last step.
    """
    steps = chain(script, repeat(script[-1]))

    def reply(site: str, query: InviteQuery) -> Deferred[InviteReply]:
        step = next(steps)
        if isinstance(step, InviteDelivery):
            return succeed(InviteReply(delivery=step))
        payload = EncryptedJoinRequest.parse(query.payload).respond(step, key)
        return succeed(InviteReply(delivery=InviteDelivery.DELIVERED, payload=payload))

    service.member.transport.on_invite_query = reply
    return JoinCode(
        inviter=fingerprint_of(public_key_of(key)),
        secret=bytes(16),
        addresses=(service.member.address,),
    )


def offer_of(team: TeamBuilder) -> JoinOffer:
    return JoinOffer(
        recovery_public_key=public_key_of(team.recovery_key),
        team_name="Lab",
        person=None,
        inviter_handle=team.owner,
    )


def server_application(team: TeamBuilder, key: Ed25519PrivateKey) -> JoinApplication:
    return apply_to_join(
        offer_of(team), key, X25519PrivateKey.generate(), "hub", b"", is_server=True
    )


class InviteTests(NodeTestCase):
    async def start_device(
        self, team: TeamBuilder, name: str, *args: str
    ) -> ChatService:
        data_dir = self.make_directory()
        team.install(name, data_dir)
        return await self.start_service(name, *args, data_dir=data_dir)

    async def start_device_without_chat(
        self, team: TeamBuilder, name: str, *args: str
    ) -> MemberService:
        data_dir = self.make_directory()
        team.install(name, data_dir)
        return await self.start_without_chat(name, *args, data_dir=data_dir)

    async def restart(self, service: ChatService, *args: str) -> ChatService:
        node = service.node
        await service.stopService()
        return await self.start_service(
            node.member.name,
            f"--listen={node.member.bound}",
            *args,
            data_dir=node.member.settings.data,
        )

    async def assert_refused(self, request: Deferred[Any], text: str) -> None:
        with self.assertRaises(RefusedError) as caught:
            await request
        self.assertIn(text, str(caught.exception))

    @pytest.mark.full
    async def test_server_is_added_even_if_its_confirmation_never_arrives(self) -> None:
        """A server whose disk is slow confirms only after the admin's timeout."""
        anna = await self.start_device(TeamBuilder(), "anna")
        hub = await self.start_service("hub")
        saved: Deferred[None] = Deferred()
        server = NewServer(hub.member, restart=lambda is_alone: saved.callback(None))
        respond = hub.member.transport.on_invite_query
        assert respond is not None

        def withhold_confirmation(
            site: str, query: InviteQuery
        ) -> Deferred[InviteReply]:
            return respond(site, query).addCallback(
                lambda reply: Deferred() if server.has_joined else reply
            )

        hub.member.transport.on_invite_query = withhold_confirmation
        code = server.instructions()[-1]
        adding = Deferred.fromCoroutine(add_server(anna.member, code))
        await saved
        hub = await self.restart(hub)

        added = await adding

        self.assertEqual(
            team_of(anna.member.peer).roster.servers, {hub.member.key: added}
        )
        await wait_until_all_alive(anna, hub)

    async def test_code_of_a_node_on_loopback_is_for_this_computer_only(self) -> None:
        anna = await self.start_device(TeamBuilder(), "anna")
        invite, code = await anna.node.invites.create(seconds=600, is_for_device=False)
        caller: Any = SimpleNamespace(member=anna.member)
        on_lan = replace(code, addresses=(*code.addresses, Address("10.0.0.2", 7946)))

        self.assertTrue(describe_code(caller, invite, code).is_loopback)
        self.assertFalse(describe_code(caller, invite, on_lan).is_loopback)

    @pytest.mark.promise("invites")
    async def test_code_is_used_only_if_it_does_what_its_preview_said(self) -> None:
        anna = await self.start_device(TeamBuilder(), "anna")
        bert = await self.start_service("bert")
        enrollment = bert.node.enrollment
        for_person = (await new_code(anna.node)).format()
        _, code = await anna.node.invites.create(seconds=600, is_for_device=True)
        for_device = code.format()
        accept = partial(
            enrollment.join, handle=None, may_leave=False, on_waiting=print
        )

        as_person = await enrollment.preview(for_person, on_waiting=print)
        as_device = await enrollment.preview(for_device, on_waiting=print)

        self.assertIn('the team "Lab" as a new person', as_person.description)
        self.assertIn("one of anna's devices", as_device.description)
        swapped = accept(for_device, expected=as_person.description)
        await self.assert_refused(swapped, "would no longer do what you agreed to")
        self.assertEqual(len(anna.node.invites.open_invites()), 2)
        joined = await accept(for_person, expected=as_person.description)
        self.assertEqual(joined, "Joined Lab as bert.")

    @pytest.mark.promise("invites")
    async def test_used_code_tells_a_stranger_nothing_about_the_team(self) -> None:
        """The stranger asks in the name of the device that used the code."""
        anna = await self.start_device(TeamBuilder(), "anna")
        bert = await self.start_service("bert")
        code = await new_code(anna.node)
        used_by = public_key_of(
            derive_device_key(bert.node.member.transport.identity, code)
        )
        await join(bert.node, code)

        exchange = JoinExchange(code, os.urandom)
        inquiry = inquire(Ed25519PrivateKey.generate(), exchange.header)
        request = exchange.encrypt(replace(inquiry, device=used_by))
        response = await anna.node.invites.respond(request)

        self.assertIsInstance(exchange.decrypt(response), JoinDenial)

    @pytest.mark.promise("invites")
    async def test_bad_invite_codes_are_refused_and_the_right_one_works_afterward(
        self,
    ) -> None:
        """The inviter restarts in between, and remembers the state of each invite."""
        anna = await self.start_device(TeamBuilder(), "anna")
        bert = await self.start_service("bert")
        cleo = await self.start_service("cleo")
        expired = await new_code(anna.node, seconds=0)
        revoked, used, valid = [await new_code(anna.node) for _ in range(3)]
        await anna.node.invites.revoke(invite_id(revoked.secret).hex())
        await join(cleo.node, used)
        anna = await self.restart(anna)

        await self.assert_refused(join(bert.node, expired), "has expired")
        await self.assert_refused(join(bert.node, revoked), "has been revoked")
        await self.assert_refused(join(bert.node, used), "has already been used")
        guessed = replace(valid, secret=bytes(16))
        await self.assert_refused(join(bert.node, guessed), "does not know this invite")
        await self.assert_refused(
            join(bert.node, valid, "Anna"), "already has this nick"
        )
        self.assertFalse(is_switch_pending(bert.node.member.settings.data))
        self.assertEqual(len(anna.node.invites.open_invites()), 1)

        await join(bert.node, valid)
        bert = await self.restart(bert)
        await wait_until_all_alive(anna.node, bert.node)
        self.assertEqual(anna.node.invites.open_invites(), [])

    @pytest.mark.promise("invites")
    async def test_invite_code_admits_only_one_of_several_simultaneous_joiners(
        self,
    ) -> None:
        anna = await self.start_device(TeamBuilder(), "anna")
        rivals = [await self.start_without_chat(name) for name in "xyz"]
        code = await new_code(anna.node)

        joins = [join(rival.team_services(), code) for rival in rivals]
        results = await DeferredList(joins, consumeErrors=True)

        self.assertEqual(sum(is_success for is_success, _ in results), 1)
        self.assertEqual(len(team_of(anna.node.member.peer).roster.people), 2)

    @pytest.mark.full
    async def test_joining_a_team_can_be_retried_after_both_sides_crash_before_saving(
        self,
    ) -> None:
        """
        The joiner crashes before it has committed its switch to the new team. The
        inviter crashes after marking the invite as used, but before it has stored the
        roster statement that admits the joiner.
        """
        team = TeamBuilder()
        anna = await self.start_device(team, "anna")
        bert = await self.start_service("bert")
        code = await new_code(anna.node)
        await join(bert.node, code)
        admitted = set(team_of(anna.node.member.peer).roster.devices)
        await anna.stopService()
        team.install("anna", anna.node.member.settings.data)
        shutil.rmtree(bert.node.member.settings.data / "switch")
        anna = await self.restart(anna)
        bert = await self.restart(bert)
        self.assertEqual(len(team_of(anna.node.member.peer).roster.devices), 1)
        self.assertIs(admission_mode_of(bert.member), AdmissionMode.ALONE)

        await join(bert.node, code)

        self.assertEqual(set(team_of(anna.node.member.peer).roster.devices), admitted)

    @pytest.mark.full
    async def test_node_joining_a_team_keeps_its_owner_and_sessions_but_no_messages(
        self,
    ) -> None:
        anna = await self.start_device(TeamBuilder(), "anna")
        bert = await self.start_service("bert")
        people = bert.node.people
        people.rename(people.owner, "bertie", "Bert Berg")
        token = await bert.node.accounts.create_browser_token(people.owner, "Firefox")
        await say(bert.node, "private note")

        await join(bert.node, await new_code(anna.node))
        bert = await self.restart(bert)
        await say(bert.node, "hello")

        owner = bert.node.people.owner
        login = bert.node.accounts.check_token(token, SessionKind.BROWSER)
        self.assertEqual(login and login.person, owner)
        for node in (anna.node, bert.node):
            self.assertEqual(await wait_for_history(node, 1), ["hello"])
        await wait_until(lambda: anna.node.people.table.get(owner).name == "Bert Berg")
        self.assertEqual(anna.node.people.table.get(owner).nick, "bertie")

    @pytest.mark.full
    async def test_joiner_waits_for_an_offline_inviter_and_can_cancel(self) -> None:
        team = TeamBuilder.of("anna", "hub")
        hub = await self.start_device(team, "hub")
        anna = await self.start_device(
            team, "anna", f"--seed={hub.node.member.address}"
        )
        bert = await self.start_service("bert")
        await wait_until_all_alive(anna.node, hub.node)
        code = replace(await new_code(anna.node), addresses=(hub.node.member.address,))
        await anna.stopService()
        reports: list[str] = []

        waiting = bert.node.enrollment.join(
            code.format(), handle=None, may_leave=False, on_waiting=reports.append
        )
        await wait_until(lambda: reports)
        self.assertIn("The inviter is offline.", reports[0])
        waiting.cancel()
        await self.assertFailure(waiting, CancelledError)

        joining = join(bert.node, code)
        await self.restart(anna)
        self.assertEqual(await joining, "Joined Lab as bert.")

    @pytest.mark.full
    async def test_member_not_linked_to_the_inviter_forwards_a_join_request_to_a_relay(
        self,
    ) -> None:
        """
        A member that has no link to the inviter must forward a join request to the
        inviter's relay. The test cannot control which links are open, so it gives that
        member a routing table without any.
        """
        team = TeamBuilder.of("anna", "hub", "cleo")
        hub = await self.start_device_without_chat(team, "hub")
        seed = f"--seed={hub.member.address}"
        anna = await self.start_device_without_chat(
            team, "anna", "--reachable=no", seed
        )
        cleo = await self.start_device_without_chat(team, "cleo", seed)
        bert = await self.start_without_chat("bert")
        await wait_until_all_alive(anna, hub, cleo)
        routing = SimpleNamespace(
            link_to=lambda _: None,
            addresses_toward=cleo.member.peer.routing.addresses_toward,
        )
        without_links: Any = SimpleNamespace(
            key=cleo.member.key,
            transport=cleo.member.transport,
            peer=SimpleNamespace(
                routing=routing, machines={TEAM: team_of(cleo.member.peer)}
            ),
        )
        relay = JoinRelay(without_links, cleo.team_services().invites.respond)
        cleo.member.transport.on_invite_query = relay.handle_query
        code = replace(
            await new_code(anna.team_services()), addresses=(cleo.member.address,)
        )

        self.assertEqual(await join(bert.team_services(), code), "Joined Lab as bert.")

    @pytest.mark.full
    async def test_host_request_reaches_a_node_that_accepts_no_connections(
        self,
    ) -> None:
        team = TeamBuilder.of("hub", "anna", "cleo")
        hub = await self.start_device_without_chat(team, "hub", "--reachable=yes")
        hidden = ("--reachable=no", f"--seed={hub.member.address}")
        anna = await self.start_device(team, "anna", *hidden)
        cleo = await self.start_device(team, "cleo", *hidden)
        await wait_until_all_alive(hub, anna, cleo)

        async def echo(asker: Asker, request: Echo) -> Echoed:
            return Echoed(f"{request.text} from {asker.person}")

        cleo.node.host_requests.register(Echo, echo)
        echoed = await anna.node.host_requests.ask(cleo.member.key, Echo(text="hi"))

        self.assertEqual(echoed.text, f"hi from {team.person('anna')}")

    @pytest.mark.promise("strangers")
    async def test_forged_requests_are_rate_limited_and_do_not_use_up_the_invite(
        self,
    ) -> None:
        anna = await self.start_device(TeamBuilder(), "anna")
        bert = await self.start_service("bert")
        code = await new_code(anna.node)
        forged = InviteQuery(
            inviter=code.inviter, payload=invite_id(code.secret) + bytes(range(99))
        )

        deliveries: set[InviteDelivery] = set()
        for _ in range(20):
            flood = [
                send_invite_query(
                    bert.node.member.transport, anna.node.member.address, forged, 30
                )
                for _ in range(20)
            ]
            deliveries |= {reply.delivery for _, reply in await DeferredList(flood)}
            if InviteDelivery.BUSY in deliveries:
                break

        self.assertEqual(deliveries, {InviteDelivery.DELIVERED, InviteDelivery.BUSY})
        self.assertEqual(await join(bert.node, code), "Joined Lab as bert.")

    @pytest.mark.promise("strangers")
    def test_one_source_cannot_exhaust_the_overall_rate_limit_for_join_requests(
        self,
    ) -> None:
        limiter = RequestLimiter(rate_per_source=2, total_rate=20)

        self.assertEqual(sum(limiter.allows("flood", 0) for _ in range(1000)), 10)
        self.assertEqual(sum(limiter.allows(site, 0) for site in range(5000)), 90)

    async def test_invite_in_a_shared_key_cluster_fails_and_explains_how_to_add_a_host(
        self,
    ) -> None:
        data_dir: Path = self.make_directory()
        (data_dir / "keyring.json").write_text('["cg8StVXbQJ0gPvMd9o7yrg=="]')
        node = (await self.start_service("anna", data_dir=data_dir)).node

        request = node.invites.create(seconds=60, is_for_device=False)

        await self.assert_refused(request, f"--seed {node.member.address}")
        with self.assertRaises(RefusedError):
            await node.enrollment.create_team("")

    @pytest.mark.full
    async def test_member_of_another_team_must_run_leave_team_to_join_even_if_removed(
        self,
    ) -> None:
        anna = await self.start_device(TeamBuilder(seed=1), "anna")
        code = await new_code(anna.node)
        other_team = TeamBuilder.of("cleo", "bert", "dan")
        other_team.remove("dan")
        bert = await self.start_device(other_team, "bert")
        dan = await self.start_device_without_chat(other_team, "dan")

        await self.assert_refused(join(bert.node, code), "`gossipchat team leave`")
        await self.assert_refused(
            join(dan.team_services(), code), "has been removed from"
        )
        departure = await dan.team_services().enrollment.leave_team()
        await dan.stopService()
        dan = await self.start_without_chat("dan", data_dir=dan.member.settings.data)

        self.assertFalse(departure.needs_removal)
        self.assertTrue((departure.former_data / "team").is_dir())
        self.assertEqual(await join(dan.team_services(), code), "Joined Lab as dan.")

    async def test_joiner_refuses_an_inviter_that_breaks_the_protocol(self) -> None:
        team = TeamBuilder()
        key = team.identities["anna"]
        bert = await self.start_without_chat("bert")
        empty = JoinApproval(statements=(), handle="bert", addresses=())

        code = script_replies(bert, key, empty)
        await self.assert_refused(
            join(bert.team_services(), code), "unexpected response"
        )
        code = script_replies(bert, key, offer_of(team), empty)
        await self.assert_refused(join(bert.team_services(), code), "invalid approval")

        self.assertFalse(is_switch_pending(bert.member.settings.data))

    async def test_joiner_keeps_waiting_after_a_refusal_that_is_not_the_inviters(
        self,
    ) -> None:
        bert = await self.start_without_chat("bert")
        forged = JoinDenial(reason=DenialReason.REVOKED)
        reports: list[str] = []
        code = script_replies(bert, Ed25519PrivateKey.generate(), forged)

        waiting = bert.team_services().enrollment.join(
            replace(code, inviter=bytes(16)).format(),
            handle=None,
            may_leave=False,
            on_waiting=reports.append,
        )
        await wait_until(lambda: reports)
        self.assertIn("Cannot reach the inviter", reports[0])
        script_replies(
            bert, Ed25519PrivateKey.generate(), InviteDelivery.UNKNOWN_INVITER
        )
        await wait_until(lambda: "not in the inviter's team" in reports[-1])

        waiting.cancel()
        await self.assertFailure(waiting, CancelledError)

    async def test_adding_a_server_that_does_not_cooperate_fails_with_the_reason(
        self,
    ) -> None:
        team = TeamBuilder()
        anna = await self.start_device_without_chat(team, "anna")
        key = Ed25519PrivateKey.generate()
        application = server_application(team, key)

        async def assert_fails(
            reason: str, *script: ServerResponse | InviteDelivery
        ) -> None:
            code = replace(script_replies(anna, key, *script), is_for_server=True)
            with self.raises(RefusedError, reason):
                await add_server(anna.member, code.format())

        for_another_key = server_application(team, Ed25519PrivateKey.generate())
        await assert_fails("too many requests", InviteDelivery.BUSY)
        await assert_fails("not the one that printed", InviteDelivery.UNKNOWN_INVITER)
        await assert_fails("unexpected response", ServerJoined())
        await assert_fails("unexpected response", for_another_key)
        self.assertEqual(team_of(anna.member.peer).roster.servers, {})

        full_disk = JoinDenial(reason=DenialReason.UNAVAILABLE)
        used = JoinDenial(reason=DenialReason.USED)
        await assert_fails("not confirmed.*cannot write", application, full_disk)
        await assert_fails("its server is in the team", used)
        self.assertEqual(
            list(team_of(anna.member.peer).roster.servers), [public_key_of(key)]
        )

    async def test_server_is_not_reported_as_added_unless_it_is_admitted_and_responds(
        self,
    ) -> None:
        team = TeamBuilder()
        anna = await self.start_device_without_chat(team, "anna")
        key = Ed25519PrivateKey.generate()
        application = server_application(team, key)
        clock = Clock()
        dialed: list[Address] = []

        async def join_seed(address: Address) -> None:
            dialed.append(address)

        def add_with(driver: object) -> Deferred[Any]:
            code = script_replies(anna, key, application, InviteDelivery.BUSY)
            stand_in: Any = SimpleNamespace(
                key=anna.member.key,
                peer=anna.member.peer,
                transport=anna.member.transport,
                driver=driver,
                reactor=clock,
                is_leaving=False,
                joining=SimpleNamespace(seeds=SimpleNamespace(join=join_seed)),
            )
            text = replace(code, is_for_server=True).format()
            return Deferred.fromCoroutine(add_server(stand_in, text))

        without_effect = SimpleNamespace(request=lambda request: succeed(None))
        await self.assert_refused(add_with(without_effect), "has lost the right")

        adding = add_with(anna.member.driver)
        await wait_until(clock.getDelayedCalls)
        clock.advance(RESTART_TIMEOUT)
        self.assertNoResult(adding)
        clock.advance(1)
        await self.assert_refused(adding, "has not confirmed it")
        self.assertEqual(set(dialed), {anna.member.address})
