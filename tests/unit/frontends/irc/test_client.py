"""An IRC client at a node: in which order it is served, and what it can't do."""

from pathlib import Path

import pytest
from msgspec.structs import replace
from twisted.internet.address import UNIXAddress
from twisted.internet.defer import Deferred
from twisted.internet.testing import StringTransport

from gossipchat.errors import RateLimitError
from gossipchat.frontends.irc.client import (
    MAX_UNREAD_BYTES,
    MAX_WAITING_BYTES,
    PING_AFTER,
    REGISTER_WITHIN,
)
from gossipchat.frontends.irc.config import IrcSettings
from gossipchat.frontends.irc.connection import MAX_CLIENTS, IrcConnection
from gossipchat.frontends.irc.history import PUSHED
from gossipchat.node.api import PrivateRoom, RoomMember, Status, User, user_id
from gossipchat.node.user_files import Accounts
from gossipchat.types import EntryId, RoomName
from tests.fakes import FakeNode
from tests.unit.frontends.irc.builders import Person, Server, commands


@pytest.fixture
def server() -> Server:
    return Server()


def test_clients_and_other_faces_hear_each_other(server: Server) -> None:
    anna, bert = server.client("anna"), server.client("bert")
    anna.say("JOIN #lobby")
    assert "353" in commands(bert.say("JOIN #lobby"))
    anna.heard()
    bert.say("PRIVMSG #lobby :hello you", "PRIVMSG #lobby :\1ACTION waves\1")
    heard = [line.partition(" ")[2] for line in anna.heard()]
    assert heard == [
        "PRIVMSG #lobby :hello you",
        "PRIVMSG #lobby :\1ACTION waves\1",
    ]
    assert [
        line.text for line in server.node.stored_messages if line.kind == "emote"
    ] == ["waves"]
    server.hear("clara", "from another node")
    joined, said = anna.heard()
    assert joined.endswith(" JOIN #lobby")
    assert said.startswith(":clara")
    assert said.endswith("PRIVMSG #lobby :from another node")


def test_who_speaks_too_fast_waits_and_loses_nothing(server: Server) -> None:
    """And what comes behind that comes behind it."""
    anna = server.client("anna")
    anna.say("JOIN #lobby")
    server.node.next_error = RateLimitError("too fast", 3.0)
    assert anna.say("PRIVMSG #lobby one", "PRIVMSG #lobby two", "PING x") == []
    assert "one" not in [line.text for line in server.node.stored_messages]
    server.pass_time(3.0)
    assert [line.text for line in server.node.stored_messages][-2:] == ["one", "two"]
    assert commands(anna.heard()) == ["PONG"]


def test_a_pong_comes_when_all_that_was_said_is_on_disk(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    anna = server.client("anna")
    anna.say("JOIN #lobby")
    written: Deferred[EntryId] = Deferred()
    monkeypatch.setattr(server.node, "say", lambda *_: written)
    assert anna.say("PRIVMSG #lobby one", "PING x") == []
    line = server.node.receive_message("#lobby", "alice", "x")
    written.callback(line.id)
    server.pass_time()
    assert commands(anna.heard())[-1] == "PONG"


def test_who_does_not_read_loses_the_connection_alone(server: Server) -> None:
    anna, bert = server.client("anna"), server.client("bert")
    for person in (anna, bert):
        person.say("JOIN #lobby")
    anna.unread = MAX_UNREAD_BYTES + 1
    heard = bert.say("PRIVMSG #lobby :hello")
    assert anna.is_closed
    assert not bert.is_closed
    assert "QUIT" in commands(heard)


def test_who_sends_more_than_is_handled_is_read_no_further(server: Server) -> None:
    anna = server.client("anna")
    anna.say("JOIN #lobby")
    server.node.next_error = RateLimitError("too fast", 3.0)
    line = f"PRIVMSG #lobby :{'x' * 400}"
    said = MAX_WAITING_BYTES // len(line) + 5
    anna.say(*[line] * said)
    assert anna.is_paused
    server.pass_time(3.0)
    assert not anna.is_paused
    assert sum(one.text == "x" * 400 for one in server.node.kept) == said


def test_strangers_need_the_password() -> None:
    server = Server(IrcSettings(password="sesame"))
    words = "NICK eve", "USER eve 0 * :Eve"
    stranger = Person(server, trusted=False)
    assert commands(stranger.say("PASS millet", *words)) == ["464", "ERROR"]
    assert stranger.is_closed
    friend = Person(server, trusted=False)
    assert commands(friend.say("PASS sesame", *words))[0] == "001"


def test_another_user_of_the_machine_stays_outside_without_one(server: Server) -> None:
    stranger = Person(server, trusted=False)
    stranger.say("NICK eve", "USER eve 0 * :Eve")
    assert stranger.is_closed


def test_an_answer_has_the_label_of_its_request(server: Server) -> None:
    anna = server.client("anna", "labeled-response", "batch", "echo-message")
    joined = anna.say("@label=7 JOIN #lobby")
    assert joined[0].startswith("@label=7 :irc.test BATCH +")
    assert all(line.startswith("@batch=") for line in joined[1:-1])
    (echo,) = anna.say("@label=8 PRIVMSG #lobby :hello")
    assert echo.startswith("@label=8 :anna!")
    assert anna.say("@label=9 PONG x") == ["@label=9 :irc.test ACK"]


def test_a_nick_belongs_to_one_client_only(server: Server) -> None:
    server.client("anna")
    other = Person(server)
    assert commands(other.say("NICK Anna", "USER x 0 * :x")) == ["433"]
    assert commands(other.say("NICK anna_"))[0] == "001"


def test_long_texts_and_line_ends_become_several_lines(server: Server) -> None:
    server.node.add_user("clara", "clara", "lobby")
    anna = server.client("anna")
    modern = server.client("bert", "draft/multiline", "batch")
    for person in (anna, modern):
        person.say("JOIN #lobby")
    anna.heard()
    server.hear("clara", f"first\n{'word ' * 120}")
    lines = anna.heard()
    assert len(lines) == 3
    assert all(len(line.encode()) <= 510 for line in lines)
    assert "".join(line.partition(" :")[2] for line in lines[1:]) == "word " * 120
    batch = modern.heard()
    assert commands(batch)[0] == "BATCH"
    assert "draft/multiline-concat" in batch[3]


def test_who_is_cut_off_is_told_once_and_once_that_all_is_well(server: Server) -> None:
    anna = server.client("anna")
    for name in ("north", "south"):
        server.node.update_member(FakeNode.member(name, Status.DEAD))
    assert anna.heard() == []
    server.pass_time(30.0)
    (told,) = anna.heard()
    assert "north, south" in told
    for name in ("north", "south"):
        server.node.update_member(FakeNode.member(name, Status.ALIVE))
    (told,) = anna.heard()
    assert "reached again" in told


def test_a_guest_gets_no_nick_that_is_the_owners() -> None:
    """Who had it would read what is written to them."""
    server = Server(IrcSettings(password="sesame"))
    guest = Person(server, trusted=False)
    guest.say("PASS sesame")
    assert commands(guest.say(f"NICK {server.node.nick}")) == ["433"]
    assert commands(guest.say("NICK guest", "USER g 0 * :g"))[0] == "001"


def test_no_web_page_speaks_irc_in_the_name_of_its_reader(server: Server) -> None:
    """Any site may have a browser send a form to a port of its own machine."""
    browser = Person(server)
    form = ("NICK anna", "USER anna 0 * :anna", "JOIN #lobby", "PRIVMSG #lobby :mine")
    browser.say("POST / HTTP/1.1", "Host: 127.0.0.1:7000", "", *form)
    assert browser.is_closed
    assert not server.network.own
    assert "mine" not in [line.text for line in server.node.stored_messages]


def test_who_is_gone_while_a_password_is_looked_at_does_not_come_in(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nobody would ever end that session, and its nick would be taken for good."""
    looked_at: Deferred[list[str]] = Deferred()
    monkeypatch.setattr(server.network, "in_thread", lambda *_: looked_at)
    slow = Person(server, trusted=False)
    slow.client.account = "slow"
    slow.say("USER slow 0 * :slow", "NICK other")
    server.pass_time(REGISTER_WITHIN)
    assert slow.is_closed
    looked_at.callback([])
    server.pass_time()
    assert not server.network.own


def test_who_is_gone_enters_no_room(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    anna = server.client("anna")
    user = anna.client.user
    looked_up: Deferred[list[object]] = Deferred()
    monkeypatch.setattr(server.node, "span", lambda *_: looked_up)
    anna.say("JOIN #new")
    anna.client.end("killed")
    looked_up.callback([])
    server.pass_time()
    assert user is not None
    assert not user.rooms


def test_nobody_registers_the_account_of_the_nodes_own_user(tmp_path: Path) -> None:
    """With it come their rights in rooms."""
    server = Server(IrcSettings(password="sesame", registration="open"))
    server.node.accounts = Accounts(tmp_path)
    eve = Person(server, trusted=False)
    eve.say("PASS sesame", "NICK eve", "USER eve 0 * :eve")
    assert eve.client.user is not None
    (refused,) = eve.say(f"REGISTER {server.node.account.upper()} * secret")
    assert "ACCOUNT_EXISTS" in refused
    assert server.node.accounts.names == []


def test_pings_over_websocket_fill_no_memory(server: Server) -> None:
    """Where the client never reads the answers."""
    wire = StringTransport(peerAddress=UNIXAddress(None))
    connection = IrcConnection(server.network, lambda: None)  # type: ignore[arg-type, return-value]
    connection.makeConnection(wire)  # type: ignore[no-untyped-call]
    connection.dataReceived(
        b"GET / HTTP/1.1\r\nUpgrade: websocket\r\nSec-WebSocket-Key: x\r\n"
        b"Sec-WebSocket-Version: 13\r\n\r\n"
    )
    connection.pauseProducing()
    ping = b"\x89\xfe\x10\x00" + bytes(4 + 4096)
    for _ in range(2 * MAX_UNREAD_BYTES // 4096):
        if not wire.disconnecting:
            connection.dataReceived(ping)
    assert len(wire.value()) < 1.1 * MAX_UNREAD_BYTES
    assert wire.disconnecting


def test_silent_strangers_keep_nobody_out(server: Server) -> None:
    anna = server.client("anna")
    strangers = [Person(server, trusted=False) for _ in range(MAX_CLIENTS - 1)]
    wire = StringTransport(peerAddress=UNIXAddress(None))
    connection = IrcConnection(server.network, lambda: None)  # type: ignore[arg-type, return-value]
    connection.makeConnection(wire)  # type: ignore[no-untyped-call]
    assert not wire.disconnecting
    assert not anna.is_closed
    assert sum(one.is_closed for one in strangers) == 1


def test_a_split_and_its_end_are_one_batch_each(server: Server) -> None:
    anna = server.client("anna", "batch")
    far = [server.node.add_user(nick, "far", "lobby") for nick in ("bert", "cleo")]
    cut = [server.node.update_user(replace(one, reachable=False)) for one in far]
    anna.say("JOIN #lobby")
    gone = [replace(one, here=False) for one in cut]
    for users, batch, command in ((gone, "netsplit", "QUIT"), (far, "netjoin", "JOIN")):
        for user in users:
            server.node.update_user(user)
        first, *inside, last = anna.say()
        assert first.endswith(f" {batch} *.net *.split")
        name = last.rpartition("BATCH -")[2]
        assert [line.split()[:3:2] for line in inside] == [
            [f"@batch={name}", command]
        ] * 2


def test_what_went_into_a_dead_connection_comes_again(server: Server) -> None:
    anna = server.client("anna")
    anna.say("JOIN #lobby", "PRIVMSG #lobby :seen")
    anna.say("PING x")
    server.hear("bert", "unseen")
    server.pass_time(2 * PING_AFTER)
    assert anna.is_closed
    heard = server.client("anna").say("JOIN #lobby")
    assert [line.split(":")[-1] for line in heard if "PRIVMSG" in line] == ["unseen"]


def test_who_has_missed_more_than_is_pushed_is_told(server: Server) -> None:
    server.client("anna").say("JOIN #lobby", "QUIT")
    for number in range(PUSHED + 1):
        server.hear("bert", str(number))
    heard = commands(server.client("anna").say("JOIN #lobby"))
    assert heard[-PUSHED - 1 :] == ["NOTICE", *["PRIVMSG"] * PUSHED]


def test_who_waits_for_long_is_not_taken_for_silent(server: Server) -> None:
    anna = server.client("anna")
    anna.say("JOIN #lobby")
    server.node.next_error = RateLimitError("too fast", 3 * PING_AFTER)
    anna.say(*(f"PRIVMSG #lobby {text}" for text in "abc"))
    for _ in range(3):
        server.pass_time(PING_AFTER)
    assert [line.text for line in server.node.stored_messages][-3:] == ["a", "b", "c"]


@pytest.mark.parametrize("is_listed", [False, True])
def test_who_has_just_come_joins_before_speaking(
    server: Server, is_listed: bool
) -> None:
    """Also where one may speak from outside, as who is here for long does."""
    anna, node = server.client("anna"), server.node
    anna.say("JOIN #lobby")
    if is_listed:
        node.update_user(replace(node.add_user("bert", "bert"), since_ms=node.wall_ms))
    server.hear("bert", "faster than the news")
    node.add_user("bert", "bert", "lobby")
    node.add_user("cleo", "cleo")
    server.hear("cleo", "from outside")
    assert commands(anna.heard()) == ["JOIN", "PRIVMSG", "PRIVMSG"]


def family(server: Server, *users: User, joined: bool = True) -> None:
    """*users* are the members of &family now."""
    members = tuple(
        RoomMember(user_id(one), one.nick, one.node, False, False, joined or not place)
        for place, one in enumerate(users)
    )
    room = PrivateRoom(RoomName("&family"), b"", "joined", members[0], members)
    vars(server.node)["private_room"] = lambda *_: room
    server.network.private.changed(room.name)
    server.pass_time(2)


def test_no_join_is_missed_in_a_private_room(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    anna = server.client("anna")
    (own,) = server.node.users()
    bert = server.node.add_user("bert", "bert", "lobby")
    anna.say("JOIN #lobby")
    family(server, own)
    pushed: Deferred[None] = Deferred()
    monkeypatch.setattr(server.network.replay, "push", lambda *_: pushed)
    assert "366" in commands(anna.say("JOIN &family"))
    family(server, own, bert, joined=False)  # while what she has missed is read
    pushed.callback(None)
    server.pass_time(2)
    assert commands(anna.heard()) == ["NOTICE", "JOIN"]

    family(server, own, bert)
    assert anna.heard() == [":irc.test NOTICE &family :bert has taken the invitation"]

    server.node.update_user(replace(bert, here=False))
    server.node.receive_message("&family", "bert", "by a command, without logging in")
    assert commands(anna.say()) == ["QUIT", "JOIN", "PRIVMSG"]
    server.node.update_user(bert)
    assert "&family" not in repr(anna.say())
