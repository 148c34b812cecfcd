"""Tests for sending and receiving messages, and for warnings about their delivery."""

import pytest
from msgspec.structs import replace

from gossipchat.base.errors import RateLimitError
from gossipchat.base.warnings import STORAGE_FAILING
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.model.markup import parse_markup
from gossipchat.chat.model.spans import Code
from gossipchat.cluster.membership.events import Status
from gossipchat.server.irc.commands.status import SLASH_COMMANDS
from gossipchat.server.irc.connection import MAX_INPUT_BYTES
from gossipchat.server.irc.paste import MAX_PAUSE
from testbed.deferreds import result_of
from tests.unit.server.irc.builders import (
    LOBBY,
    FakeClient,
    Server,
    commands,
    texts,
)


def test_message_reaches_the_persons_other_clients_and_is_echoed_only_on_request(
    server: Server,
) -> None:
    plain = server.sign_in()
    echoing = server.sign_in("alice", "echo-message")

    assert plain.send("PRIVMSG #lobby :one") == []
    assert texts(echoing.send("PRIVMSG #lobby :two")) == ["one", "two"]
    assert texts(plain.receive()) == ["two"]


def test_key_in_a_pasted_code_block_does_not_become_a_mention(server: Server) -> None:
    server.node.remote("bert")
    client = server.sign_in()
    block = ["```yaml", "bert: admin", "```"]

    for line in (*block, "bert: see?"):
        client.send(f"PRIVMSG #lobby :{line}")

    assert server.stored_texts == [*block, "@bert: see?"]


@pytest.mark.parametrize("line", ["echo @bert @here", "- **a** ~~b~~", "> `x` _y_"])
def test_line_of_a_pasted_code_block_is_only_code(server: Server, line: str) -> None:
    bert = server.node.remote("bert")
    client = server.sign_in()
    server.node.next_error = RateLimitError("too fast", retry_after=1)

    client.send(*(f"PRIVMSG #lobby :{text}" for text in ("```", line, "```", line)))
    server.advance(1)

    _, inside, _, outside = server.stored_texts
    assert parse_markup(inside, {"bert": bert.id}) == (Code(line),)
    assert outside == line


def test_stray_fence_does_not_turn_later_messages_into_code(server: Server) -> None:
    client = server.sign_in()
    client.send("PRIVMSG #lobby :```")
    server.advance(MAX_PAUSE)

    client.send("PRIVMSG #lobby :@here help")

    assert server.stored_texts == ["```", "@here help"]


def test_direct_message_reports_an_offline_or_unknown_recipient(server: Server) -> None:
    bert = server.node.remote("bert")

    replies = server.sign_in().send("PRIVMSG bert,nobody :hello")

    assert commands(replies) == ["301", "401"]
    assert [message.text for message in bert.node.stored_messages] == ["hello"]


@pytest.mark.parametrize(
    ("typed", "stored"),
    [
        ("Bert: look", "@Bert: look"),
        ("note: bert", "note: bert"),
        ("bert:80", "bert:80"),
    ],
)
def test_only_a_leading_nick_with_a_colon_becomes_a_mention(
    server: Server, typed: str, stored: str
) -> None:
    server.node.remote("bert")
    reader = server.sign_in()

    server.sign_in().send(f"PRIVMSG #lobby :{typed}")

    assert server.stored_texts == [stored]
    assert texts(reader.receive()) == [typed]


@pytest.mark.parametrize(
    ("sent", "shown"),
    [
        ("@here disk full", "[mentions alice] @here disk full"),
        ("ask @alice", "[mentions alice] ask @alice"),
        ("@alice: look", "alice: look"),
        ("ask `@alice`", "ask `@alice`"),
    ],
)
def test_mention_is_labeled_unless_every_client_highlights_it(
    server: Server, sent: str, shown: str
) -> None:
    server.node.remote("bert")
    client = server.sign_in()

    server.receive_remote("bert", sent)

    assert texts(client.receive()) == [shown]


def test_bot_gets_its_mentions_without_a_label(server: Server) -> None:
    bot = server.sign_in("cron")
    bot.send("JOIN #lobby")

    server.sign_in().send("PRIVMSG #lobby :@cron deploy")

    assert texts(bot.receive()) == ["@cron deploy"]


def test_only_mentions_arrive_from_a_room_that_the_person_is_not_in(
    server: Server,
) -> None:
    server.node.remote("bert")
    client = server.sign_in()

    for text in ("hello", "ask @alice"):
        server.node.receive_message("#ops", "bert", text)

    (line,) = client.receive()
    assert line.endswith(" NOTICE alice :[mentions alice] [in #ops] ask @alice")


def test_reply_quotes_its_parent_and_cannot_leave_its_conversation(
    server: Server,
) -> None:
    parent = server.node.receive_message("#lobby", "bert", "lunch?")
    client = server.sign_in("alice", "message-tags", "echo-message")

    refusal, echo = client.send(
        f"@+reply={parent.id} PRIVMSG bert :private",
        f"@+draft/reply={parent.id} PRIVMSG #lobby :yes",
    )

    assert "another conversation" in refusal
    assert f"+reply={parent.id}" in echo
    assert texts([echo]) == ["[re bert: lunch?] yes"]


def test_edits_and_deletions_are_announced(server: Server) -> None:
    bert = server.node.remote("bert")
    message = bert.send(LOBBY, Say(text="tpyo"))
    client = server.sign_in()

    result_of(bert.view.sending.edit(message.id, "typo"))
    assert texts(client.receive()) == ["* typo"]
    result_of(bert.view.sending.delete(message.id))
    assert "bert deleted the message that bert sent" in client.receive()[0]


def test_history_does_not_pass_an_edited_text_off_as_the_original(
    server: Server,
) -> None:
    bert = server.node.remote("bert")
    advice = bert.send(LOBBY, Say(text="go"))
    result_of(server.view_of("alice").sending.reply(advice.id, Say(text="going")))
    result_of(bert.view.sending.edit(advice.id, "stop"))
    client = server.sign_in("alice", "draft/chathistory", "server-time")

    assert texts(client.send("CHATHISTORY LATEST #lobby * 9"))[:2] == [
        "[edited] stop",
        "[re bert (edited, may have read differently): stop] going",
    ]


@pytest.mark.full
def test_rate_limit_slows_a_paste_down_without_losing_or_reordering_it(
    server: Server,
) -> None:
    client = server.sign_in()
    server.node.next_error = RateLimitError("too fast", retry_after=1)
    pasted = [
        f"{number:400}".replace(" ", "x") for number in range(MAX_INPUT_BYTES // 380)
    ]

    assert client.send(*(f"PRIVMSG #lobby :{text}" for text in pasted), "PING x") == []
    assert client.transport.producerState == "paused"
    server.advance(1)

    assert commands(client.receive()) == ["PONG"]
    assert server.stored_texts == pasted


def test_client_with_a_position_from_another_database_is_told_once_and_gets_the_news(
    server: Server,
) -> None:
    password = server.new_password()
    FakeClient(server).sign_in(password).send("QUIT")
    server.gateway.stop()
    storage = server.node.storage
    storage.stored = replace(storage.stored, first_n=1)
    server = Server(server.node)
    server.receive_remote("bert", "news")

    for expected in (["news"], []):
        welcome = FakeClient(server).sign_in(password).welcome
        assert texts(welcome) == expected
        assert ("repaired or replaced" in str(welcome)) == bool(expected)


def test_client_is_told_once_that_messages_expired_while_it_was_away(
    server: Server,
) -> None:
    password = server.new_password()
    server.receive_remote("bert", "seen")
    FakeClient(server).sign_in(password).drop()
    server.receive_remote("bert", "expired")
    server.node.expire_all()

    for expected in (1, 0):
        client = FakeClient(server).sign_in(password)
        assert str(client.welcome).count("may be missing") == expected
        client.drop()


def test_each_password_gets_what_it_missed_once_and_in_order(server: Server) -> None:
    """The first missed message is written to a connection that is already dead."""
    server.receive_remote("bert", "before the first connection")
    password = server.new_password()
    phone = FakeClient(server).sign_in(password)
    desk = server.sign_in()
    server.receive_remote("bert", "seen")
    assert texts(phone.welcome + phone.send("PRIVMSG #lobby :own")) == ["seen"]
    server.receive_remote("bert", "lost")
    phone.drop()
    server.node.receive_message("@alice", "bert", "direct")
    desk.send("PRIVMSG #lobby :from the desk")

    for expected in (["lost", "direct", "from the desk"], []):
        server.gateway.stop()
        server = Server(server.node)
        assert texts(FakeClient(server).sign_in(password).welcome) == expected


@pytest.mark.parametrize(
    ("capability", "expected"),
    [
        ("batch", ["[2023-11-14 22:13 UTC] missed"]),
        ("server-time", ["missed"]),
        ("draft/chathistory", []),
    ],
)
def test_replayed_message_never_looks_new(
    server: Server, capability: str, expected: list[str]
) -> None:
    password = server.new_password()
    FakeClient(server).sign_in(password).drop()
    server.receive_remote("bert", "missed")
    server.node.wall_ms += 60_000

    assert texts(FakeClient(server).sign_in(password, capability).welcome) == expected


@pytest.mark.full
@pytest.mark.promise("key-holders")
def test_client_that_stops_reading_during_a_flood_costs_little_and_misses_nothing(
    server: Server,
) -> None:
    client = server.sign_in()
    client.connection.pauseProducing()

    for number in range(600):
        server.receive_remote("bert", f"{number}\n{'x' * 2000}")

    assert len(client.transport.value()) + server.gateway.totals.size < 300_000
    client.connection.resumeProducing()
    numbers = [int(text) for text in texts(client.receive()) if text.isdigit()]
    assert numbers == list(range(600))


def test_delivery_warnings_reach_every_client_that_connects_while_they_last(
    server: Server,
) -> None:
    node = server.node
    early = server.sign_in()
    node.warn(STORAGE_FAILING.problem("the disk is full"))
    late = server.sign_in()

    for lines in (early.receive(), late.welcome):
        on_server, in_channel = texts(lines, "NOTICE")
        assert on_server == "Warning: Messages cannot be stored: the disk is full."
        assert in_channel == on_server

    node.warn()
    assert "Resolved: Messages cannot be stored." in texts(late.receive(), "NOTICE")


def test_channel_is_told_only_when_every_member_is_unreachable(server: Server) -> None:
    node = server.node
    client = server.sign_in()

    def lines_after(name: str, status: Status) -> str:
        member = node.make_member(name, status)
        node.update_member(replace(member, changed_at=node.clock.seconds()))
        node.wait(15)
        return str(client.receive())

    lines_after("desk", Status.ALIVE)
    assert "NOTICE #lobby" not in lines_after("laptop", Status.DEAD)
    assert "NOTICE #lobby :Warning: desk is" in lines_after("desk", Status.DEAD)
    assert "NOTICE #lobby :Resolved: desk is" in lines_after("desk", Status.ALIVE)


def test_moved_nick_is_announced_and_can_be_confirmed(server: Server) -> None:
    server.node.remote("bert").rename("robert")
    newcomer = server.node.remote("bert", "elsewhere")
    client = server.sign_in()

    newcomer.send(LOBBY, Say(text="it is me"))

    assert "used to be someone else's" in client.receive()[0]
    assert "404" in commands(client.send("PRIVMSG bert :one"))
    client.send("PRIVMSG *status :verify bert accept", "PRIVMSG bert :two")
    assert server.stored_texts == ["it is me", "two"]


def test_status_user_runs_slash_commands_but_creates_no_credentials(
    server: Server,
) -> None:
    server.node.remote("bert")
    client = server.sign_in()

    help_lines = texts(client.send("PRIVMSG *status :irc password"))
    client.send("PRIVMSG *status :mute @bert")
    server.receive_remote("bert", "noise")

    assert {line.split()[0].rstrip(":") for line in help_lines} >= SLASH_COMMANDS
    assert len(server.node.accounts.sessions()) == 1
    assert client.receive() == []


@pytest.mark.parametrize("kind", ["msgid", "timestamp"])
@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("LATEST #lobby * 2", "45"),
        ("LATEST #lobby {4} 9", "5"),
        ("BEFORE #lobby {3} 2", "12"),
        ("AFTER #lobby {1} 2", "23"),
        ("AROUND #lobby {3} 3", "234"),
        ("AROUND #lobby {0} 3", "012"),
        ("BETWEEN #lobby {0} {3} 9", "12"),
        ("BETWEEN #lobby {5} {0} 2", "34"),
    ],
)
def test_chathistory_selects_the_requested_messages(
    server: Server, kind: str, query: str, expected: str
) -> None:
    bounds = []
    for number in range(6):
        message = server.node.receive_message("#lobby", "bert", str(number))
        result_of(server.node.owner.sending.react(message.id, "+"))
        server.node.wall_ms += 1000
        time = f"2023-11-14T22:13:2{number}.000Z"
        bounds.append(f"{kind}={message.id if kind == 'msgid' else time}")
    client = server.sign_in("alice", "draft/chathistory", "batch", "server-time")

    lines = client.send(f"CHATHISTORY {query.format(*bounds)}")

    assert "".join(texts(lines)) == expected
    assert commands([lines[0], lines[-1]]) == ["BATCH", "BATCH"]


def test_page_of_history_does_not_end_between_messages_with_the_same_time(
    server: Server,
) -> None:
    for text in "abc":
        server.node.receive_message("@alice", "bert", text)
    client = server.sign_in("alice", "draft/chathistory", "server-time")
    ever = "timestamp=2000-01-01T00:00:00Z timestamp=2100-01-01T00:00:00Z"

    assert " TARGETS bert " in client.send(f"CHATHISTORY TARGETS {ever} 9")[0]
    assert texts(client.send("CHATHISTORY LATEST bert * 2")) == ["a", "b", "c"]


@pytest.mark.parametrize(
    ("start", "end", "expected"),
    [(2000, 2100, ["bert", "cara"]), (2100, 2000, ["cara", "dan"])],
)
def test_limit_on_targets_counts_from_the_first_timestamp(
    server: Server, start: int, end: int, expected: list[str]
) -> None:
    for nick in ("bert", "cara", "dan"):
        server.node.clock.advance(1)
        server.node.receive_message("@alice", nick, "hello")
    client = server.sign_in("alice", "draft/chathistory")
    bounds = [f"timestamp={year}-01-01T00:00:00Z" for year in (start, end)]

    lines = client.send(f"CHATHISTORY TARGETS {' '.join(bounds)} 2")

    assert [line.split()[-2] for line in lines] == expected
