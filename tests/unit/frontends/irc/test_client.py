"""Tests for the order in which a client's commands run, and for the limits on it."""

from twisted.internet.defer import Deferred

from gossipchat.errors import RateLimitError
from gossipchat.frontends.irc.dispatcher import MAX_QUEUED_BYTES, PING_AFTER
from tests.unit.frontends.irc.builders import Server, commands


def test_rate_limited_message_is_retried_before_later_commands_run(
    server: Server,
) -> None:
    anna = server.register("anna")
    anna.send("JOIN #lobby")
    server.node.next_error = RateLimitError("rate limited", 3.0)

    assert anna.send("PRIVMSG #lobby one", "PRIVMSG #lobby two", "PING x") == []
    assert "one" not in server.stored_texts

    server.advance(3.0)
    assert server.stored_texts[-2:] == ["one", "two"]
    assert commands(anna.receive()) == ["PONG"]


def test_pong_is_delayed_until_earlier_messages_are_on_disk(server: Server) -> None:
    anna = server.register("anna")
    anna.send("JOIN #lobby")
    write: Deferred[None] = Deferred()
    server.node.next_write = write

    assert anna.send("PRIVMSG #lobby one", "PING x") == []

    write.callback(None)
    server.advance()
    assert commands(anna.receive())[-1] == "PONG"


def test_connection_is_paused_while_its_input_queue_is_full(server: Server) -> None:
    anna = server.register("anna")
    anna.send("JOIN #lobby")
    server.node.next_error = RateLimitError("rate limited", 3.0)
    text = "x" * 400
    line = f"PRIVMSG #lobby :{text}"
    count = MAX_QUEUED_BYTES // len(line) + 5

    anna.send(*[line] * count)
    assert anna.is_paused

    server.advance(3.0)
    assert not anna.is_paused
    assert server.stored_texts.count(text) == count


def test_client_does_not_time_out_while_waiting_for_the_rate_limit(
    server: Server,
) -> None:
    anna = server.register("anna")
    anna.send("JOIN #lobby")
    server.node.next_error = RateLimitError("rate limited", 3 * PING_AFTER)

    anna.send("PRIVMSG #lobby a", "PRIVMSG #lobby b", "PRIVMSG #lobby c")
    for _ in range(3):
        server.advance(PING_AFTER)

    assert server.stored_texts[-3:] == ["a", "b", "c"]


def test_irc_response_carries_the_label_tag_of_its_command(server: Server) -> None:
    """
    Several replies are sent as a labeled batch, and a single reply carries the label
    itself. A command without replies gets a labeled ACK.
    """
    anna = server.register("anna", "labeled-response", "batch", "echo-message")

    opening, *contents, _ = anna.send("@label=7 JOIN #lobby")
    assert opening.startswith("@label=7 :irc.test BATCH +")
    assert all(line.startswith("@batch=") for line in contents)

    (echo,) = anna.send("@label=8 PRIVMSG #lobby :hello")
    assert echo.startswith("@label=8 :anna!")

    assert anna.send("@label=9 PONG x") == ["@label=9 :irc.test ACK"]


def test_client_that_disconnects_during_join_is_not_added_to_the_room(
    server: Server,
) -> None:
    anna = server.register("anna")
    user = anna.state.user
    assert user is not None
    history_read: Deferred[None] = Deferred()
    server.node.next_history_read = history_read

    assert anna.send("JOIN #new") == []
    anna.state.disconnect("Killed")
    history_read.callback(None)
    server.advance()

    assert not user.rooms
