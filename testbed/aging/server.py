"""
An aging team that also has a server, with hosted devices, push and webhooks.

The server comes online as often as a laptop does, at the end of the day. It then
catches up, posts an alert for each day since its last visit, and serves the phones.
Its visits form a cycle of three (see ``Phase``), so it is restored far more often than
a real one would be.

Its sessions, subscriptions, webhooks and hosted devices are the real ones. HTTP, the
push service and the transport of host requests are left out.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, TypeVar, cast

from twisted.internet.defer import Deferred, ensureDeferred

from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.model.bodies import Invitation, Say
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.node.datadir.hosted_keys import read_hosted_keys
from gossipchat.chat.node.services.alerts.push import PushSubscription
from gossipchat.chat.node.services.alerts.web_push import Target
from gossipchat.chat.node.services.alerts.webhooks import (
    AddWebhook,
    Destination,
    RemoveWebhook,
    WebhookAdded,
)
from gossipchat.chat.node.services.people.accounts import Login, SessionKind
from gossipchat.chat.node.services.team.host import CreateLink, OfferDevice
from gossipchat.chat.node.services.team.host_requests import Asker, HostRequest
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.team.person import OWNER, person_id
from gossipchat.cluster.log.chains import TipsByDevice
from gossipchat.server.web.slack_payloads import parse_request
from testbed.aging.devices import (
    LINGER_SECONDS,
    REQUEST_TIMEOUT,
    Client,
    Device,
    Network,
    RunningDevice,
)
from testbed.aging.ledger import PrivateRoomRecord
from testbed.aging.team import AgingTeam, Person

T = TypeVar("T")

SERVER = "hub"

ALERT_ROOM = "#alerts"

PHONES = 2
"""The number of people with computers who have a hosted device too."""


class Phase(Enum):
    """What is special about one of the server's visits."""

    CHANGE = 0
    """Hosted devices come and go, and a webhook is added."""
    REVOKE = 1
    """The server is backed up. A webhook and a session are then revoked."""
    RESTORE = 2
    """The backup is restored, every other time as an undetectable snapshot."""


class Push(NamedTuple):
    endpoint: str
    message: str


class PushService:
    """A stand-in for ``PushClient`` that records what it is sent."""

    def __init__(self) -> None:
        self.received: list[Push] = []

    async def check(self, target: Target) -> None:
        pass

    async def send(self, target: Target, text: bytes, **options: object) -> None:
        self.received.append(Push(target.endpoint, json.loads(text)["message"]))


class RunningServer(RunningDevice):
    """One run of the server, which also starts the services that laptops do without."""

    def __init__(self, network: Network, device: Device) -> None:
        self.push_service = PushService()
        super().__init__(network, device, authors=None)

    def answer(self, asker: Asker, request: HostRequest[T]) -> T:
        """Carry out a host request, as if it had arrived and been authenticated."""
        _, handler = self.host_requests._handlers[request.__struct_config__.tag]
        answering: Deferred[T] = ensureDeferred(cast(Any, handler(asker, request)))
        return self.network.wait(answering)

    def post(self, secret: str, text: str) -> bool:
        """Post an alert, and return False if no webhook has the secret."""
        webhook = self.webhooks.find(secret.encode())
        if webhook is not None:
            body = json.dumps({"text": text}).encode()
            posting = self.webhooks.post(
                webhook, parse_request("application/json", body)
            )
            self.network.wait(Deferred.fromCoroutine(posting))
        return webhook is not None

    def login(self, token: str) -> Login | None:
        return self.accounts.check_token(token, SessionKind.BROWSER)

    def _start(self) -> None:
        self.web_url = self.member.frontends["web"] = f"https://{SERVER}.example/"
        # Without membership, the roster says who could return the server's feeds.
        cast(Any, self.member).names = lambda: self.roster.nodes
        # Sessions have to expire in virtual time.
        self.accounts._wall_ms = lambda: self.wall_ms
        self.push._client = cast(Any, self.push_service)
        self.push.start(self.storage.stored.last_n)
        super()._start()
        self.member.resources.on_close(self.revocations.close, self.push.stop)
        Deferred.fromCoroutine(self.revocations.run())


@dataclass(eq=False)
class Phone:
    """A browser that uses a hosted device."""

    person: Person
    device: str
    hosted_on: int
    """The day on which the hosted device was added."""
    token: str = ""
    signed_in_on: int = 0
    computer: AuthorKey | None = None
    """The computer that asked for the sign-in link, and that the session ends with."""
    endpoint: str = ""


class TeamWithServer(AgingTeam):
    """
    An ``AgingTeam`` with a server, two people with phones and one with only a phone.

    Attributes:
        server: The server's device.
        server_class: Runs the server. A test can plant a bug in a subclass.
        webhooks: The webhooks of ``ALERT_ROOM`` that must work, oldest first.
        revoked_webhooks: The secrets that must never work again.
    """

    server_class = RunningServer

    def __init__(self, home: Path, **options: Any) -> None:
        super().__init__(home, **options)
        self._publish(self.builder.add_server(SERVER))
        self.server = Device(
            name=SERVER,
            nick=SERVER,
            person=self.builder.person(SERVER),
            private_key=self.builder.identities[SERVER].private_bytes_raw(),
            directory=home / SERVER,
            roster=self._owners_machine.roster,
        )
        self._checked_keys.add(self.server.key)
        self.counts["devices"] += 1
        self.webhooks: list[WebhookAdded] = []
        self.revoked_webhooks: list[str] = []
        self._private_webhook: WebhookAdded | None = None
        self._bots_room: PrivateRoomRecord | None = None
        self._phones: list[Phone] = []
        self._revoked_tokens: list[str] = []
        self._revoked_endpoints: set[str] = set()
        self._backed_up_on = 0
        self._restored_feeds = 0
        self._server_problems: list[str] = []

    def settle(self) -> None:
        # A new hosted device gets its keys from the laptops, so the server comes last.
        super().settle()
        self._visit_server(self._idle)

    def problems(self) -> list[str]:
        """Also describe what has gone wrong on the server, on any day so far."""

        def check(server: RunningServer) -> None:
            clients = [self._client(server, phone) for phone in self._phones]
            self._server_problems += self._problems_of(server, clients)
            saved = read_hosted_keys(self.server.directory, server.roster)
            hosted = {self.builder.device(phone.device) for phone in self._phones}
            if {keys.device for keys in saved} != hosted:
                self._report("the saved keys are not those of the hosted devices")

        self._visit_server(check)
        return super().problems() + self._server_problems

    def max_feed_count(self) -> int:
        return super().max_feed_count() + self._restored_feeds

    # --- The server's visits ----------------------------------------------------------

    def _end_day(self) -> None:
        visit, remainder = divmod(self.day, self._habits.days_between_visits)
        if remainder:
            return
        self.counts["starts"] += 1
        phase = Phase((visit - 1) % len(Phase))
        if phase is Phase.REVOKE:
            self.server.back_up()
            self._backed_up_on = self.day
        elif phase is Phase.RESTORE:
            self._restore_server()
        self._visit_server(partial(self._serve, phase))

    def _restore_server(self) -> None:
        counts = self.counts
        is_snapshot = counts["server backups"] > counts["server snapshots"]
        self.server.restore(is_snapshot=is_snapshot)
        counts["server snapshots" if is_snapshot else "server backups"] += 1
        # The hosted devices' feeds are replaced or forked along with the server's.
        self._restored_feeds += (1 + len(self._phones)) * (3 if is_snapshot else 1)
        for phone in self._phones:
            if phone.signed_in_on >= self._backed_up_on:
                self._forget_session(phone)

    def _visit_server(self, use: Callable[[RunningServer], None]) -> None:
        network = self._network
        revoked_endpoints = set(self._revoked_endpoints)
        self._relay.learn(self._owners_machine.roster)
        server = network.add(self.server_class(network, self.server))
        self._catch_up(server)
        self._try_revoked_credentials(server)
        for session in server.accounts.sessions():
            subscription = server.push.subscription_of(session.id)
            if subscription is not None and subscription.endpoint in revoked_endpoints:
                self._report("a revoked push subscription is back")

        use(server)
        network.run(LINGER_SECONDS)
        network.stop(server)
        for push in server.push_service.received:
            if push.endpoint in revoked_endpoints:
                self._report("a revoked push subscription was notified")

    def _serve(self, phase: Phase, server: RunningServer) -> None:
        if phase is Phase.CHANGE:
            self._change_hosting(server)
            self._add_webhooks(server)
        for phone in self._phones:
            self._open_app(server, phone)
        self._expect_push(server)
        self._post_alerts(server)
        for phone in self._phones:
            client = self._client(server, phone)
            self._use(phone.person, client, knows_rooms=phone.hosted_on < self.day)
        if phase is Phase.REVOKE:
            self._revoke(server)

    def _try_revoked_credentials(self, server: RunningServer) -> None:
        if any(map(server.login, self._revoked_tokens)):
            self._report("a revoked session works")
        for secret in self.revoked_webhooks:
            if server.post(secret, "an alert through a revoked webhook"):
                self._report("a revoked webhook works")

    def _revoke(self, server: RunningServer) -> None:
        old = self.webhooks.pop(0)
        server.answer(self._admin, RemoveWebhook(id=old.webhook.id))
        self.revoked_webhooks.append(old.secret)
        self.counts["webhooks removed"] += 1

        # Someone without a computer would need a second link from an admin, which
        # everyone who writes to them would have to confirm.
        phone = next((phone for phone in self._phones if phone.person.devices), None)
        if phone is not None:
            login = server.login(phone.token)
            assert login is not None
            self._network.wait(server.accounts.revoke(login.session))
            self._forget_session(phone)
            self.counts["sign-outs"] += 1

    def _report(self, problem: str) -> None:
        self._server_problems.append(f"{SERVER}: on day {self.day}, {problem}")

    @property
    def _admin(self) -> Asker:
        return self._asker(self.staff[0])

    def _asker(self, person: Person) -> Asker:
        is_admin = person.nick == self.builder.owner
        return Asker(person.id, person.devices[0].key, is_admin=is_admin)

    # --- Webhooks ---------------------------------------------------------------------

    def _add_webhooks(self, server: RunningServer) -> None:
        request = AddWebhook(destination=Destination(name=ALERT_ROOM), nick="alerts")
        while len(self.webhooks) < 2:
            self.webhooks.append(server.answer(self._admin, request))
        if self._private_webhook is None:
            owner = self.staff[0]
            record = next(r for r in self.ledger.private if r.founder == owner.nick)
            destination = Destination(private_id=record.id)
            request = AddWebhook(destination=destination, nick="pager")
            self._private_webhook = server.answer(self._admin, request)
            bot = self._private_webhook.webhook.bot
            owner.tasks.append(partial(self._invite_bot, record, bot))

    def _invite_bot(
        self, record: PrivateRoomRecord, bot: PersonId, client: Client
    ) -> None:
        room = self._enter(client, record)
        self._network.wait(client.view.sending.send(room, Invitation(person=bot)))
        self._bots_room = record

    def _post_alerts(self, server: RunningServer) -> None:
        """Post an alert for each day and one in private, and discuss the last one."""
        texts = self.ledger.public[ALERT_ROOM]
        for _ in range(self._habits.days_between_visits):
            self._post(server, self._rng.choice(self.webhooks), texts)
        if self._private_webhook is not None and self._bots_room is not None:
            self._post(server, self._private_webhook, self._bots_room.texts)
            self.counts["private alerts"] += 1

        client = self._client(server, self._rng.choice(self._phones))
        room = PublicRoom(RoomName(ALERT_ROOM))
        (alert,) = self._network.wait(client.view.history.page(room, limit=1))
        text = f"a reply to {alert.text}"
        self._reply(client, alert, text, in_thread=True)
        texts.append(text)

    def _post(
        self, server: RunningServer, webhook: WebhookAdded, texts: list[str]
    ) -> None:
        self.counts["alerts"] += 1
        text = f"alert {self.counts['alerts']} from day {self.day}"
        assert server.post(webhook.secret, text), "a valid webhook is gone"
        texts.append(text)

    # --- Phones -----------------------------------------------------------------------

    def _client(self, server: RunningServer, phone: Phone) -> Client:
        return Client(phone.person.nick, server.view(phone.person.id), server)

    def _open_app(self, server: RunningServer, phone: Phone) -> None:
        """Connect, after signing in if that is due, and renew the push subscription."""
        if phone.computer and phone.computer not in server.roster.devices:
            self._forget_session(phone)
            self._try_revoked_credentials(server)
        if not phone.token:
            self._sign_in(server, phone)
        login = server.login(phone.token)
        assert login is not None, f"{phone.device} was signed out by day {self.day}"
        disconnect = server.accounts.open_session(login, on_end=lambda: None)
        disconnect()

        self._revoked_endpoints.add(phone.endpoint)
        self.counts["push subscriptions"] += 1
        # A real node refuses this address, and so will not try to reach the internet.
        phone.endpoint = f"https://127.0.0.1/{self.counts['push subscriptions']}"
        subscription = PushSubscription(
            session=login.session,
            person=login.person,
            endpoint=phone.endpoint,
            p256dh="",
            auth="",
            shows_private_text=False,
        )
        self._network.wait(server.push.subscribe(subscription))

    def _sign_in(self, server: RunningServer, phone: Phone) -> None:
        person = phone.person
        asker = self._asker(person) if person.devices else self._admin
        url = server.answer(asker, CreateLink(person=person.id)).url
        link = server.accounts.redeem_link(url.partition("#")[2])
        assert link is not None
        token = server.accounts.create_browser_token(
            link.person, "phone", creator=link.creator
        )
        phone.token = self._network.wait(token)
        phone.signed_in_on = self.day
        phone.computer = asker.device

    def _forget_session(self, phone: Phone) -> None:
        """Record that a phone's session and subscription must never work again."""
        self._revoked_tokens.append(phone.token)
        self._revoked_endpoints.add(phone.endpoint)
        phone.token = ""

    def _expect_push(self, server: RunningServer) -> None:
        """Write to the person who has only a phone, and wait until it is notified."""
        phone = next(phone for phone in self._phones if not phone.person.devices)
        sender = self._relay.client
        text = f"a question from day {self.day}"
        sending = sender.view.sending.send(
            sender.view.names.direct(phone.person.id), Say(text=text)
        )
        push = Push(phone.endpoint, str(self._network.wait(sending)))
        self.ledger.direct[frozenset({sender.nick, phone.person.nick})].append(text)
        received = server.push_service.received
        self._network.run_until(lambda: push in received, REQUEST_TIMEOUT)
        if push not in received:
            self._report(f"{phone.device} was not notified")

    # --- Hosted devices ---------------------------------------------------------------

    def _change_hosting(self, server: RunningServer) -> None:
        """Replace the person without a computer, and the oldest of the other phones."""
        for person in [person for person in self.staff if not person.devices]:
            self._dismiss(person)
        if self._phones:
            self._end_hosting(self._phones[0])
        self._announce(server)

        while len(self._phones) < PHONES:
            hosted = [phone.person for phone in self._phones]
            others = [p for p in self.staff if p.is_checked and p not in hosted]
            self._host(server, self._rng.choice(others))
        self._hire_without_a_computer(server)
        self._announce(server)

    def _announce(self, server: RunningServer) -> None:
        for node in (server, self._relay):
            node.learn(self._owners_machine.roster)
        self._network.run(LINGER_SECONDS)

    def _host(self, server: RunningServer, person: Person) -> None:
        server.answer(self._asker(person), OfferDevice())
        name = f"{person.nick}-phone{next(self._numbers)}"
        self._link_phone(server, person, name, to=person.devices[0].name)

    def _hire_without_a_computer(self, server: RunningServer) -> None:
        offer = server.answer(self._admin, OfferDevice(is_for_newcomer=True))
        owner = self.staff[0]
        person = Person(
            nick=f"person{len(self._ids)}",
            id=person_id(offer.device, OWNER),
            is_checked=True,
            founder=owner.nick,
        )
        self._ids[person.nick] = person.id
        self.staff.append(person)
        self._link_phone(server, person, person.nick, to=None)
        owner.tasks.append(
            partial(self._invite, self.ledger.rooms_of(owner.nick)[0], person)
        )

    def _link_phone(
        self, server: RunningServer, person: Person, name: str, *, to: str | None
    ) -> None:
        assert server.host is not None
        keys = server.host.keys_of(person.id)
        assert keys is not None
        self._publish(self.builder.host(name, on=SERVER, to=to, keys=keys))
        person.keys.add(keys.device)
        self._checked_keys.add(keys.device)
        self._phones.append(Phone(person=person, device=name, hosted_on=self.day))
        self.counts["devices"] += 1

    def _end_hosting(self, phone: Phone) -> None:
        primary = phone.person.devices[0].name
        tips = self._cutoffs(phone.person)
        roster = self._owners_machine.roster
        self._publish(
            self.builder.unlink(phone.device, by=primary, view=roster, tips=tips)
        )
        self._forget_phone(phone)

    def _dismiss(self, person: Person) -> None:
        super()._dismiss(person)
        for phone in self._phones_of(person):
            self._forget_phone(phone)

    def _forget_phone(self, phone: Phone) -> None:
        self._forget_session(phone)
        self._phones.remove(phone)
        del self.builder.hosted[phone.device]
        self.counts["hosted devices removed"] += 1

    def _cutoffs(self, person: Person) -> TipsByDevice:
        tips_of = self._relay.peer.replication.log.cutoff_tips
        hosted = [self.builder.device(each.device) for each in self._phones_of(person)]
        return {**super()._cutoffs(person), **{key: tips_of(key) for key in hosted}}

    def _phones_of(self, person: Person) -> list[Phone]:
        return [phone for phone in self._phones if phone.person is person]
