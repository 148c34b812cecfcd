"""
Prove that no request shows a person another person's direct messages or private rooms.

Vera has an account on the node, a direct conversation with Bob and a private room. An
intruder on the same node sends every request in the request table, and every slash
command, aimed at them. Two things must hold for each probe:

- No response contains one of Vera's secrets, unless the intruder supplied it.
- The responses are the same as for a conversation or a message that does not exist.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product

import pytest

from gossipchat.api import schema
from gossipchat.api.protocol import JsonObject
from gossipchat.base.types import PersonId
from gossipchat.chat.model.conversation import DirectConversation
from gossipchat.server.api.chat_handlers import HANDLERS
from gossipchat.server.api.slash.table import COMMANDS_BY_NAME
from tests.fakes import FakeNode
from tests.unit.server.api.builders import InMemoryClient, items

SECRET_WORD = "quetzal"
SECRET_ROOM = "&hideout"
SECRET_EMOJI = "\N{LOBSTER}"

ROOM = "<room>"
"""In a probe, stands for each of the conversations that the intruder aims at."""

MESSAGE = "<message>"
"""In a probe, stands for each of the messages that the intruder aims at."""

LINK = f"gossipchat://message/{MESSAGE}"

IN_ROOM = {"room": ROOM, "text": "hi"}
AT_MESSAGE = {"target": MESSAGE, "text": SECRET_EMOJI}
THREAD_PROBES: list[JsonObject] = [
    {"target": MESSAGE},
    {"target": MESSAGE, "room": ROOM},
    {"target": MESSAGE, "room": "#lobby"},
]
FOLLOW: list[JsonObject] = [{}, {"follow": True}]
STREAMS = ("receipts", "watch_notices", "watch_status", "watch_typing")

NO_FIELDS: list[JsonObject] = [{}]

TYPED_INPUT: list[JsonObject] = [
    IN_ROOM,
    {"room": "#lobby", "text": "hi", "editing": MESSAGE},
    {"room": "#lobby", "text": "hi", "reply_to": MESSAGE},
    {"room": ROOM, "text": "/reply vera hi"},
    {"room": "#lobby", "text": f"/open {LINK}"},
    *(
        {"room": room, "text": f"{command} {arguments}"}
        for command in dict.fromkeys(row.name for row in COMMANDS_BY_NAME.values())
        for room, arguments in [
            (ROOM, ""),
            (ROOM, "vera"),
            ("#lobby", ""),
            ("#lobby", "vera"),
            ("#lobby", "hideout"),
            ("#lobby", "hid"),
            ("#lobby", ROOM),
        ]
        # These take a new name, and are covered by the tests at the end.
        if command not in ("/private", "/nick")
        # This would make the name public, where later probes would find it.
        and (command, arguments) != ("/topic", ROOM)
    ),
]

PROBES: dict[str, list[JsonObject]] = {
    "say": [
        IN_ROOM,
        IN_ROOM | {"nick": "vera"},
        {"room": "#lobby", "text": "hi", "token": "t"},
    ],
    "me": [IN_ROOM],
    "notice": [IN_ROOM],
    "topic": [IN_ROOM],
    "edit": [AT_MESSAGE, AT_MESSAGE | {"nick": "vera"}],
    "threads": [{}],
    "add_webhook": [{"room": ROOM, "nick": "alerts", "confirm": True}],
    "webhooks": [{}, {"room": ROOM}],
    "remove_webhook": [{"webhook": "1a2b3c4d5e6f"}],
    "thread": THREAD_PROBES,
    "follow_thread": THREAD_PROBES,
    "reply": [AT_MESSAGE, AT_MESSAGE | {"thread": True}, AT_MESSAGE | {"nick": "vera"}],
    "react": [AT_MESSAGE],
    "unreact": [AT_MESSAGE],
    "redact": [{"target": MESSAGE}, {"target": MESSAGE, "token": "t"}],
    "hide": [{"target": MESSAGE}, {"target": MESSAGE, "token": "t"}],
    "hide_from": [{"user": "vera", "since": "2020-01-01T00:00:00Z"}],
    "unhide": [{"target": MESSAGE}, {"target": MESSAGE, "token": "t"}],
    "pin": [{"target": MESSAGE}, {"target": MESSAGE, "token": "t"}],
    "unpin": [{"target": MESSAGE}],
    "pins": [{"room": ROOM}, {"room": "@bob"}, {"room": "@vera,@bob"}],
    "message": [{"target": MESSAGE}, {"target": LINK}],
    "do_not_disturb": [{}],
    "tail": [
        {"since": 0},
        {"since": 0, "unordered": True},
        {"last": 1000, "follow": True},
        {"room": ROOM, "since": 0},
        {"room": ROOM, "follow": True},
        {"room": "@bob", "since": 0, "follow": True},
        {"room": "@vera", "since": 0, "follow": True},
    ],
    "history": [
        {"thread": MESSAGE},
        {"room": "#lobby", "thread": MESSAGE},
        {"room": ROOM, "all": True},
        {"room": ROOM, "oldest": True},
        {"room": "@bob", "all": True},
        {"room": "@vera", "all": True},
        {"room": "#lobby", "before": MESSAGE},
        {"room": "#lobby", "after": MESSAGE},
    ],
    "search": [
        {"words": SECRET_WORD[:4]},
        {"words": "from:vera"},
        {"words": LINK},
        {"words": SECRET_WORD[:4], "before": MESSAGE},
        {"words": f"{SECRET_WORD[:4]} from:bob"},
        {"words": f"{SECRET_WORD[:4]} in:{ROOM}"},
        {"words": f"{SECRET_WORD[:4]} in:@bob"},
        {"words": f"{SECRET_WORD[:4]} in:hideout"},
        {"words": SECRET_WORD[:4], "room": ROOM},
    ],
    "receipt": [{"target": MESSAGE}],
    "receipts": NO_FIELDS,
    "upload": [{"room": ROOM, "name": "a.txt", "size": 1}],
    "upload_data": [{"upload": "0"}],
    "send_file": [{"upload": "0", "reply_to": MESSAGE}],
    "cancel_upload": [{"upload": "0"}],
    "download": [{"target": MESSAGE}],
    "file": [{"target": MESSAGE}],
    "files": [{}, {"room": ROOM}, {"room": "@bob"}, {"room": "@vera"}],
    "fetch_file": [{"target": MESSAGE}],
    "cancel_fetch": [{"target": MESSAGE}],
    "watch_files": NO_FIELDS,
    "mentions": [*NO_FIELDS, {"before": MESSAGE}],
    "typing": [{"room": ROOM}],
    "watch_typing": NO_FIELDS,
    "set_notifications": [{"room": ROOM, "level": "all"}],
    "notifications": [{"private_text": True}],
    "push": NO_FIELDS,
    "subscribe_push": [{"endpoint": "", "p256dh": "x", "auth": "x"}],
    "unsubscribe_push": NO_FIELDS,
    "send_test_push": NO_FIELDS,
    "commands": NO_FIELDS,
    "input": TYPED_INPUT,
    "caption": [{"text": "/var is full"}],
    "conversations": FOLLOW,
    "join": [{"room": ROOM}, {"room": "@bob"}, {"room": "hideout"}],
    "part": [{"room": ROOM}],
    "read": [
        {"room": ROOM, "n": 1000},
        {"room": ROOM, "seen": [1]},
        {"room": ROOM, "seen": [1], "newest_at_input": 0},
    ],
    "read_all": NO_FIELDS,
    "mark_unread": [{"target": MESSAGE}],
    "unread": [{"room": ROOM}, {"room": "#lobby", "thread": MESSAGE}],
    "count_unread": [{"room": ROOM}, {"room": "#lobby", "before": MESSAGE}],
    "outages": [{"room": ROOM, "since": "2020-01-01T00:00Z"}],
    "export": [{"rooms": [ROOM]}, {"rooms": ["#lobby"], "format": "json"}],
    "partitions": FOLLOW,
    "partition_messages": [
        {"partition": 1, "room": ROOM},
        {"partition": 1, "room": "#lobby", "after": MESSAGE},
    ],
    "dismiss_partition": [{"partition": 1}],
    "mute": [{}, {"room": ROOM}],
    "unmute": [{"room": ROOM}],
    "rooms": [{}, {"archived": True}],
    "room": [{"room": ROOM}],
    "create_room": [{"room": ROOM}, {"room": "hideout"}],
    "continue_room": [{"room": ROOM}],
    "leave_room": [{"room": ROOM}],
    "private_rooms": FOLLOW,
    "room_members": [*FOLLOW, {"room": ROOM}],
    "restrict": [{"room": ROOM}],
    "set_room_admin": [{"room": ROOM, "user": "vera"}],
    "kick": [{"room": ROOM, "user": "vera"}],
    "invite_to": [{"room": ROOM, "user": "ivan", "history": True}],
    "archive": [{"room": ROOM}],
    "people": [*FOLLOW, {"online": True, "follow": True}],
    "login": [{"nick": "vera"}, {}],
    "nick": [{"nick": "vera"}, {"name": "vera"}],
    "away": [{"text": "tea"}],
    "verify": [{"user": "vera"}],
    "sessions": [{}, {"account": "vera"}],
    "revoke_session": [{"session": "0"}],
    "link": [{"account": "vera"}],
    "phone": [{"agree": True}],
    "end_hosting": NO_FIELDS,
    "sign_out_hosted": [{"account": "vera"}],
    "link_computer": NO_FIELDS,
    "approve_computer": [{"account": "vera"}],
    "web_access": [{"open": True}],
    "irc_settings": NO_FIELDS,
    "team": FOLLOW,
    "remove": [{"user": "vera"}],
    "servers": NO_FIELDS,
    "add_server": [{"code": "x"}],
    "role": [{"user": "vera", "role": "admin"}],
    "primary_device": [{"user": "vera", "device": "alice"}],
    "owner": [{"user": "vera", "recovery_key": ""}],
    "repeat_change": [{"change": "abcd"}],
    "dismiss_change": [{"change": "abcd"}],
    "accounts": NO_FIELDS,
    "add_account": [{"account": "vera"}],
    "remove_account": [{"account": "nobody"}],
    "version": NO_FIELDS,
    "stop": [{"stream": 1}],
    "resume": [{"stream": 1}],
    "status": NO_FIELDS,
    "watch_status": NO_FIELDS,
    "watch_notices": NO_FIELDS,
    "cluster_outages": NO_FIELDS,
    "members": FOLLOW,
    "create_team": NO_FIELDS,
    "invite": NO_FIELDS,
    "invites": NO_FIELDS,
    "revoke_invite": [{"invite": "0"}],
    "leave_team": NO_FIELDS,
    "accept": [{"code": "x"}],
    "info": NO_FIELDS,
    "node_options": NO_FIELDS,
    "autostart": NO_FIELDS,
    "recovery_key": NO_FIELDS,
    "monitor": FOLLOW,
    "leave": NO_FIELDS,
    "join_cluster": [{"seeds": []}],
    "forget": [{"name": "bob"}],
    "event": [{"name": "x"}],
    "events": FOLLOW,
    "query": [{"name": "x"}],
    "request": [{"name": "x"}],
    "key_owner": [{"key": "x"}],
    "candidates": [{}],
    "keys": [{"operation": "list"}],
    "tags": [{"remove": ["x"]}],
    "kv_get": [{"key": "x"}],
    "kv_put": [{"key": "x", "value": ""}],
    "kv_delete": [{"key": "x"}],
    "kv_list": NO_FIELDS,
    "kv_watch": NO_FIELDS,
    "reachability": NO_FIELDS,
    "rtt": [{"a": "bob"}],
}
"""The ways in which an intruder might use each request. A new request needs a row."""

AIMING_FIELDS = {"room", "target", "before", "after", "editing", "reply_to"}
"""The fields that name a conversation or a message."""


@dataclass(frozen=True)
class Aim:
    """A private name or ID to probe for, paired with a decoy that does not exist."""

    placeholder: str
    real: str
    decoy: str


class Scene:
    """A node on which Vera has secrets, with an account for the intruder Ivan."""

    def __init__(self) -> None:
        self.node = FakeNode()
        self.vera = self.node.people.create_bot("vera").id
        self.ivan = self.node.people.create_bot("ivan").id
        self.bob = self.node.add_user("bob", "bob", "lobby")
        self.direct = DirectConversation.between(self.vera, self.bob.id)
        self.victim = InMemoryClient(self.node, person=self.vera)
        self.message_ids: list[str] = []

        self.node.receive_message("lobby", "bob", "hello")
        self.victim.call("login")
        self.victim.call(
            "create_room", room=SECRET_ROOM, private=True, topic=SECRET_WORD
        )
        self.victim.call("invite_to", room=SECRET_ROOM, user="bob")
        self.victim.call("say", room="@bob", text=SECRET_WORD, token="t")
        self.share_secrets()

    def share_secrets(self) -> None:
        """Fill Vera's private conversations with messages and other activity."""
        incoming = self.node.receive_message(
            "@vera", "bob", f"{SECRET_WORD} @ivan @alice"
        )
        self.message_ids.append(str(incoming.id))
        for room in (SECRET_ROOM, "@bob"):
            text = f"{SECRET_WORD} @ivan @alice @here"
            sent = self.victim.call("say", room=room, text=text)["id"]
            self.message_ids.append(sent)
            self.victim.call("edit", target=sent, text=f"{text}!")
            self.victim.call("react", target=sent, text=SECRET_EMOJI)
            self.victim.call("pin", target=sent)
            self.victim.call("join", room=room)
            self.victim.call("read", room=room, n=1000)
        self.victim.call("mute", room=SECRET_ROOM)
        self.victim.call("unmute", room=SECRET_ROOM)
        self.victim.call("archive", room=SECRET_ROOM, archived=False)
        self.node.clock.advance(5)

    @property
    def aims(self) -> list[Aim]:
        nobody = DirectConversation.between(self.vera, PersonId("f" * 32))
        aims = [
            Aim(ROOM, SECRET_ROOM, "&nowhere"),
            Aim(ROOM, self.direct.id, nobody.id),
        ]
        for message_id in self.message_ids[:3]:
            aims.append(Aim(MESSAGE, message_id, f"{message_id}000"))
        return aims

    def secrets_in(self, responses: list[JsonObject], request: JsonObject) -> list[str]:
        """Return the secrets in the responses, except any that the request supplied."""
        text = json.dumps(responses, ensure_ascii=False)
        supplied = json.dumps(request, ensure_ascii=False)
        secrets = [SECRET_WORD, SECRET_ROOM, SECRET_EMOJI, self.direct.id]
        secrets += [f'"{message_id}"' for message_id in self.message_ids]
        return [
            secret for secret in secrets if secret in text and secret not in supplied
        ]

    def probe(
        self, person: PersonId, name: str, fields: JsonObject
    ) -> list[JsonObject]:
        """Send a request on a new connection, and collect what it returns."""
        client = InMemoryClient(self.node, person=person)
        responses = client.request(1, name, **fields)
        if fields.get("follow") or name in STREAMS:
            self.share_secrets()
        elif not responses:
            self.node.clock.advance(5)
        responses += client.receive()
        client.disconnect()
        return responses


def fill(probe: JsonObject, placeholder: str, value: str) -> JsonObject:
    filled: JsonObject = json.loads(json.dumps(probe).replace(placeholder, value))
    return filled


def aimed_probes(scene: Scene, name: str) -> Iterator[tuple[JsonObject, Aim | None]]:
    for probe in PROBES[name]:
        aims = [aim for aim in scene.aims if aim.placeholder in json.dumps(probe)]
        if not aims:
            yield probe, None
        for aim in aims:
            yield probe, aim


def outcome(responses: list[JsonObject], aimed_at: str) -> str:
    """
    Return the parts of the responses that could reveal whether their target exists.
    """
    # A probe that sends a message gets a new ID each time.
    if responses and "sent" in responses[0].get("ok", {}):
        return "sent"
    return json.dumps(responses).replace(aimed_at.removeprefix("@"), "<aim>")


def test_every_request_has_a_handler_and_is_covered_by_the_privacy_test() -> None:
    assert PROBES.keys() == schema.REQUESTS.keys()
    assert HANDLERS.names == schema.REQUESTS.keys()


@pytest.mark.parametrize("name", schema.REQUESTS)
def test_privacy_test_covers_every_field_that_names_a_conversation_or_message(
    name: str,
) -> None:
    fields = set(schema.REQUESTS[name].__struct_fields__)
    for field in fields & AIMING_FIELDS:
        assert any(probe.get(field) in (ROOM, MESSAGE) for probe in PROBES[name])
    assert all(probe.keys() <= fields for probe in PROBES[name])


@pytest.mark.full
@pytest.mark.parametrize("name", schema.REQUESTS)
def test_request_reveals_nothing_about_another_persons_private_conversations(
    name: str,
) -> None:
    """The intruder is another account, and then the node's owner."""
    scene = Scene()
    intruders = (scene.ivan, scene.node.people.owner)

    for person, (probe, aim) in product(intruders, aimed_probes(scene, name)):
        fields = probe if aim is None else fill(probe, aim.placeholder, aim.real)
        responses = scene.probe(person, name, fields)

        assert scene.secrets_in(responses, fields) == [], fields
        assert '"kind": "internal"' not in json.dumps(responses), fields
        if aim is not None:
            decoy = scene.probe(person, name, fill(probe, aim.placeholder, aim.decoy))
            assert outcome(responses, aim.real) == outcome(decoy, aim.decoy), fields


@pytest.mark.full
@pytest.mark.parametrize(
    "name",
    [
        *("tail", "history", "search", "receipt", "receipts", "input", "conversations"),
        *("join", "rooms", "room", "private_rooms"),
    ],
)
def test_privacy_test_requests_return_the_secrets_when_a_participant_sends_them(
    name: str,
) -> None:
    """Without this control, the probes could pass by looking for the wrong thing."""
    scene = Scene()

    def finds_secret(probe: JsonObject, aim: Aim | None) -> bool:
        fields = probe if aim is None else fill(probe, aim.placeholder, aim.real)
        responses = scene.probe(scene.vera, name, fields)
        return bool(scene.secrets_in(responses, {} if name == "receipt" else fields))

    assert any(finds_secret(probe, aim) for probe, aim in aimed_probes(scene, name))


@pytest.mark.parametrize("intruder", ["account", "owner"])
def test_private_activity_does_not_affect_another_persons_lists_or_streams(
    intruder: str,
) -> None:
    """
    The private messages mention the intruder, who also has direct conversations with
    both of their senders. The intruder's unread counts must not change.
    """
    scene = Scene()
    person = scene.ivan if intruder == "account" else scene.node.people.owner
    client = InMemoryClient(scene.node, person=person)
    for room in ("#lobby", "@bob", "@vera"):
        client.call("say", room=room, text="hello")
    scene.node.clock.advance(60)
    followed = ("conversations", "private_rooms", "people", "tail")
    for request_id, name in enumerate(followed):
        client.request(request_id, name, follow=True)
    client.request(len(followed), "receipts")
    before = [client.items_of(name) for name in ("conversations", "rooms", "people")]

    scene.share_secrets()

    assert client.receive() == []
    assert [
        client.items_of(name) for name in ("conversations", "rooms", "people")
    ] == before
    assert sum(conversation["mentions"] for conversation in before[0]) == 0


@pytest.mark.full
def test_reusing_someones_former_nick_or_room_name_gives_no_access_to_their_data() -> (
    None
):
    scene = Scene()
    scene.victim.call("nick", nick="veronica")
    client = InMemoryClient(scene.node, person=scene.ivan)

    client.call("input", room="#lobby", text="/nick vera")
    own_room = client.call("input", room="#lobby", text="/private hideout")["switch_to"]

    assert own_room["id"] != SECRET_ROOM
    assert client.items_of("history", room=own_room["id"]) == []
    assert client.items_of("history", room="@bob") == []
    assert client.items_of("search", words=SECRET_WORD) == []


@pytest.mark.full
def test_removed_account_can_no_longer_read_its_own_conversations() -> None:
    scene = Scene()
    scene.victim.request(1, "tail", follow=True)

    InMemoryClient(scene.node).call("remove_account", account="vera")
    scene.node.receive_message("lobby", "bob", "later")

    assert items(scene.victim.receive()) == []
    for name, fields in (("history", {"room": "@bob"}), ("search", {"words": "quet"})):
        (response,) = scene.victim.request(2, name, **fields)
        assert response["error"]["kind"] == "refused"


def test_every_request_is_refused_if_the_client_lacks_the_required_access_level() -> (
    None
):
    node = FakeNode()
    account = node.people.create_bot("ivan").id
    levels = {schema.Access.SIGNED_IN: account, schema.Access.OWNER: node.people.owner}

    for level, (name, request_type) in product(levels, schema.REQUESTS.items()):
        if level < request_type.access:
            client = InMemoryClient(node, person=levels[level])
            error = client.error(name, **PROBES[name][0])
            assert error.startswith("only the"), name
