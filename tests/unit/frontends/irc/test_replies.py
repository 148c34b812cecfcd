"""Tests for replies to and from IRC clients."""

from collections.abc import Callable

import pytest

from gossipchat.api.message_streams import PAGE_SIZE
from gossipchat.chat.model.bodies import Emote, Say
from gossipchat.frontends.irc.protocol import parse_tags
from gossipchat.frontends.irc.rendering import REPLY_TAGS
from testbed.inline import InlineStore
from tests.unit.frontends.irc.builders import (
    LOBBY,
    FakeClient,
    Server,
    commands,
    result_of,
    texts,
)


def join(server: Server, nick: str, *capabilities: str) -> FakeClient:
    client = server.register(nick, *capabilities)
    client.send("JOIN #lobby")
    return client


def parents(line: str) -> list[str | None]:
    tags = parse_tags(line.partition(" ")[0].removeprefix("@"))
    return [tags.get(name) for name in REPLY_TAGS]


def test_thread_reply_is_shown_as_a_reply_and_an_answer_stays_in_the_thread(
    server: Server,
) -> None:
    anna = join(server, "anna", "message-tags")
    basic = join(server, "dora")
    server.receive_remote("clara", "lunch?")
    first = server.node.stored_messages[-1].id
    bert = server.account("bert")
    answer = result_of(bert.reply(first, Say(text="yes"), in_thread=True))
    server.advance()

    assert parents(anna.receive()[-1]) == [str(first)] * 2
    assert texts(basic.receive())[-1] == "[thread, re clara: lunch?] yes"

    anna.send(f"@+reply={answer} PRIVMSG #lobby :me too")
    thread = server.node.stored_messages[-1].thread
    assert thread is not None
    assert thread.id == first


@pytest.mark.parametrize("tag", REPLY_TAGS)
def test_reply_is_relayed_with_tags_or_as_a_quote_depending_on_the_client(
    server: Server, tag: str
) -> None:
    anna = join(server, "anna", "message-tags")
    tagged = join(server, "bert", "message-tags")
    basic = join(server, "dora")
    server.receive_remote("clara", "lunch?")
    parent = server.node.stored_messages[-1].id

    anna.send(f"@{tag}={parent} PRIVMSG #lobby :yes", "PRIVMSG #lobby :at noon")

    assert texts(basic.receive()) == ["lunch?", "[re clara: lunch?] yes", "at noon"]
    lines = tagged.receive()
    assert texts(lines) == ["lunch?", "yes", "at noon"]
    assert parents(lines[-2]) == [str(parent)] * 2
    reply = server.node.stored_messages[-2]
    assert reply.reply_to is not None
    assert (reply.reply_to.id, reply.tags) == (parent, "")


def test_multiline_batch_can_be_a_reply(server: Server) -> None:
    anna = join(server, "anna", "message-tags", "batch", "draft/multiline")
    basic = join(server, "dora")
    server.receive_remote("clara", "lunch?")

    anna.send(
        f"@+reply={server.node.stored_messages[-1].id} BATCH +a draft/multiline #lobby",
        "@batch=a PRIVMSG #lobby :yes",
        "@batch=a PRIVMSG #lobby :at noon",
        "BATCH -a",
    )

    assert texts(basic.receive())[1:] == ["[re clara: lunch?] yes", "at noon"]


def test_replies_in_history_and_replay_reflect_edits_and_deletions_of_the_parent(
    server: Server,
) -> None:
    clara = server.account("clara")
    edited = result_of(clara.send(LOBBY, Say(text="helo")))
    deleted = result_of(clara.send(LOBBY, Say(text="hunter2")))
    result_of(clara.reply(edited, Emote(text="waves")))
    result_of(clara.reply(deleted, Say(text="oops")))
    result_of(clara.edit(edited, "hello"))
    result_of(clara.delete(deleted))
    server.advance()

    replayed = server.register("dora").send("JOIN #lobby")
    anna = join(server, "anna", "message-tags", "draft/chathistory")
    history = [
        line for line in anna.send("CHATHISTORY LATEST #lobby * 9") if texts([line])
    ]

    assert texts(replayed) == [
        "hello",
        "\1ACTION waves [re clara: hello (edited)]\1",
        "[re a deleted message from clara] oops",
    ]
    assert [parents(line)[0] for line in history] == [None, str(edited), str(deleted)]


def test_reply_to_a_message_in_another_conversation_is_refused(server: Server) -> None:
    anna = join(server, "anna", "message-tags")
    server.receive_remote("clara", "public")
    parent = server.node.stored_messages[-1].id
    anna.receive()

    (error,) = anna.send(f"@+reply={parent} PRIVMSG clara :private")

    assert commands([error]) == ["531"]
    assert server.stored_texts == ["public"]


def test_reply_does_not_overtake_its_parent_in_a_backlog(server: Server) -> None:
    """
    When many messages are queued, a message from a local IRC client normally skips the
    queue. A reply must not, if its parent is still queued.
    """
    anna = join(server, "anna", "message-tags")
    basic = join(server, "dora")
    server.node.add_user("clara", "clara", "lobby")
    for number in range(200):
        parent = server.node.receive_message("#lobby", "clara", str(number))

    anna.send(f"@+reply={parent.id} PRIVMSG #lobby :yes")

    assert texts(basic.receive())[-2:] == ["199", "[re clara: 199] yes"]


def test_reply_does_not_overtake_a_parent_that_is_being_read_from_the_store(
    server: Server,
) -> None:
    """
    The parent and the reply are in the backlog's second page. That page is too large
    for memory, so its last messages are read again one by one.
    """
    anna = join(server, "anna", "message-tags")
    basic = join(server, "dora")
    server.node.add_user("clara", "clara", "lobby")
    first = server.node.receive_message("#lobby", "clara", "first")
    server.advance()
    reads: list[Callable[[], None]] = []
    assert isinstance(server.node.store, InlineStore)
    server.node.store.pending_reads = reads
    # A late message has to be read back, so the following ones pile up behind it.
    server.node.receive_late_message("#lobby", "clara", "late", after=first)
    for text in ["short"] * PAGE_SIZE + ["long " * 5000] * 15:
        server.node.receive_message("#lobby", "clara", text)
    parent = server.node.receive_message("#lobby", "clara", "ready?")
    server.advance()

    anna.feed(f"@+reply={parent.id} PRIVMSG #lobby :yes")
    server.advance()
    while reads:
        reads.pop()()  # The newest read goes first, so the reply joins the backlog.
        server.advance()

    assert texts(basic.receive())[-2:] == ["ready?", "[re clara: ready?] yes"]
