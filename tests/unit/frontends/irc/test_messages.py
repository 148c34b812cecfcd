"""Tests for the delivery of messages to clients, both live and by replay."""

import pytest

from gossipchat.errors import RefusedError
from gossipchat.frontends.irc.dispatcher import PING_AFTER
from gossipchat.frontends.irc.replay import MAX_REPLAYED
from gossipchat.node.api import UNKNOWN_RECIPIENT
from tests.unit.frontends.irc.builders import Server, commands


def test_client_receives_messages_from_local_clients_and_other_nodes(
    server: Server,
) -> None:
    anna = server.register("anna")
    bert = server.register("bert")
    anna.send("JOIN #lobby")
    assert "353" in commands(bert.send("JOIN #lobby"))
    anna.receive()

    sent = ["PRIVMSG #lobby :hello there", "PRIVMSG #lobby :\1ACTION waves\1"]
    bert.send(*sent)
    assert [line.partition(" ")[2] for line in anna.receive()] == sent
    stored = server.node.stored_messages
    assert [message.text for message in stored if message.kind == "emote"] == ["waves"]

    server.receive_remote("clara", "from another node")
    join, privmsg = anna.receive()
    assert join.endswith(" JOIN #lobby")
    assert privmsg.startswith(":clara")
    assert privmsg.endswith("PRIVMSG #lobby :from another node")


def test_message_is_split_at_line_breaks_and_at_the_length_limit(
    server: Server,
) -> None:
    """A client with draft/multiline receives the same lines as one batch."""
    server.node.add_user("clara", "clara", "lobby")
    basic = server.register("anna")
    multiline = server.register("bert", "draft/multiline", "batch")
    basic.send("JOIN #lobby")
    multiline.send("JOIN #lobby")
    basic.receive()
    long_line = "word " * 120

    server.receive_remote("clara", f"first\n{long_line}")

    lines = basic.receive()
    assert len(lines) == 3
    assert all(len(line.encode()) <= 510 for line in lines)
    assert "".join(line.partition(" :")[2] for line in lines[1:]) == long_line
    batch = multiline.receive()
    assert commands(batch)[0] == "BATCH"
    assert "draft/multiline-concat" in batch[3]


@pytest.mark.parametrize(
    ("reason", "numeric"),
    [
        pytest.param(f"{UNKNOWN_RECIPIENT} bert", "401", id="unknown-recipient"),
        pytest.param("bert has a new key", "531", id="other-reason"),
    ],
)
def test_rejected_direct_message_gets_401_only_if_the_recipient_is_unknown(
    server: Server, reason: str, numeric: str
) -> None:
    anna = server.register("anna")
    server.node.next_error = RefusedError(reason)

    replies = anna.send("PRIVMSG bert :hello")

    assert replies == [f":irc.test {numeric} anna bert :{reason}"]


def test_redaction_error_distinguishes_unknown_from_forbidden_messages(
    server: Server,
) -> None:
    """A message in a private room counts as unknown for a user who cannot read it."""
    anna = server.register("anna", "draft/message-redaction")
    anna.send("JOIN #lobby")
    public = server.node.receive_message("#lobby", "bert", "public")
    private = server.node.receive_message("&family", "bert", "private")
    anna.send()

    for msgid, code in [
        ("not-an-id", "UNKNOWN_MSGID"),
        (public.id._replace(seq=99), "UNKNOWN_MSGID"),
        (private.id, "UNKNOWN_MSGID"),
        (public.id, "REDACT_FORBIDDEN"),
    ]:
        server.node.next_error = RefusedError("not allowed")
        (reply,) = anna.send(f"REDACT #lobby {msgid}")
        assert f" FAIL REDACT {code} " in reply


def test_messages_sent_to_a_dead_connection_are_replayed_after_reconnecting(
    server: Server,
) -> None:
    anna = server.register("anna")
    anna.send("JOIN #lobby", "PRIVMSG #lobby :seen")
    anna.send("PING x")
    server.receive_remote("bert", "unseen")
    server.advance(2 * PING_AFTER)
    assert anna.is_closed

    lines = server.register("anna").send("JOIN #lobby")

    assert [line.split(":")[-1] for line in lines if "PRIVMSG" in line] == ["unseen"]


def test_truncated_replay_starts_with_a_notice(server: Server) -> None:
    server.register("anna").send("JOIN #lobby", "QUIT")
    for number in range(MAX_REPLAYED + 1):
        server.receive_remote("bert", str(number))

    received = commands(server.register("anna").send("JOIN #lobby"))

    assert received[-MAX_REPLAYED - 1 :] == ["NOTICE", *["PRIVMSG"] * MAX_REPLAYED]


def test_lines_of_an_abandoned_batch_are_reported_and_reach_no_other_target(
    server: Server,
) -> None:
    anna = server.register("anna", "draft/multiline", "batch", "message-tags")
    anna.send("JOIN #lobby")
    anna.send("BATCH +one draft/multiline bert")
    anna.send("@batch=one PRIVMSG bert :psst")

    (reply,) = anna.send("BATCH +two draft/multiline #lobby")
    anna.send("@batch=two PRIVMSG #lobby :hello")
    anna.send("BATCH -two")

    assert "FAIL BATCH MULTILINE_INVALID" in reply
    stored = server.node.stored_messages
    assert [message.text for message in stored if message.kind != "mode"] == ["hello"]
