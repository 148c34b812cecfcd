"""Tests for the delivery of messages to clients, both live and by replay."""

from gossipchat.chat.model.bodies import Say
from gossipchat.effects import HistoryEnd, HistoryFound
from gossipchat.errors import RefusedError
from gossipchat.frontends.irc.commands.capabilities import MAX_MULTILINE_BYTES
from gossipchat.frontends.irc.dispatcher import PING_AFTER
from gossipchat.frontends.irc.replay import MAX_REPLAYED
from gossipchat.identity.person import PersonKind
from gossipchat.log.entry import MAX_ORDER_KEY
from tests.unit.frontends.irc.builders import Server, commands, result_of, texts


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


def test_rejected_direct_message_gets_401_only_if_the_recipient_is_unknown(
    server: Server,
) -> None:
    anna = server.register("anna")
    server.register("gone").send("QUIT")
    server.node.remote("bert")
    server.node.next_error = RefusedError("bert has a new key")

    replies = anna.send("PRIVMSG nobody :hi", "PRIVMSG gone :hi", "PRIVMSG bert :hi")

    assert commands(replies) == ["401", "401", "531"]
    assert replies[-1].endswith(":bert has a new key")


def test_moved_nick_is_announced_and_can_be_confirmed_from_irc(server: Server) -> None:
    anna = server.register("anna")
    anna.send("JOIN #lobby")
    old = server.node.people.create(PersonKind.ACCOUNT, "finn")
    server.node.people.remove(old.id)
    anna.receive()

    finn = server.register("finn")
    assert "NOTICE anna :The nick finn used to be" in anna.receive()[0]
    finn.send("JOIN #lobby", "PRIVMSG #lobby :one", "PRIVMSG #lobby :two")
    assert commands(anna.receive()) == ["JOIN", "NOTICE", "PRIVMSG", "PRIVMSG"]

    assert commands(anna.send("PRIVMSG finn :hi")) == ["531"]
    anna.send("PRIVMSG *status :verify finn accept")
    assert anna.send("PRIVMSG finn :hi") == []
    assert finn.receive()[-1].endswith("PRIVMSG finn :hi")


def test_offline_person_receives_a_direct_message_when_they_connect(
    server: Server,
) -> None:
    server.account("bert")

    (reply,) = server.sign_in("anna").send("PRIVMSG bert :for later")

    assert " 301 anna bert :Offline" in reply
    assert texts(server.sign_in("bert").welcome) == ["for later"]


def test_direct_message_history_shows_current_nicks_after_both_people_rename(
    server: Server,
) -> None:
    anna = server.sign_in("anna", "draft/chathistory")
    bert = server.node.remote("bert")
    anna.send("PRIVMSG bert :question")
    server.node.receive_message("@anna", "bert", "answer")

    bert.rename("robert")
    anna.send("NICK annie")
    question, answer = anna.send("CHATHISTORY LATEST robert * 9")

    assert question.startswith(":annie!")
    assert question.endswith(" PRIVMSG robert :question")
    assert answer.startswith(":robert!")
    assert answer.endswith(" PRIVMSG annie :answer")


def test_multiline_batch_of_the_maximum_size_is_one_message(server: Server) -> None:
    anna = server.register("anna", "draft/multiline", "batch")
    bert = server.register("bert", "draft/multiline", "batch")
    for client in (anna, bert):
        client.send("JOIN #lobby")
    lines = [f"{number:03}" + "x" * 146 for number in range(200)]
    lines[-1] += "x"
    assert len("\n".join(lines)) == MAX_MULTILINE_BYTES

    def send_batch() -> list[str]:
        contents = [f"@batch=a PRIVMSG #lobby :{line}" for line in lines]
        return anna.send("BATCH +a draft/multiline #lobby", *contents, "BATCH -a")

    send_batch()
    assert server.stored_texts == ["\n".join(lines)]
    assert texts(bert.receive()) == lines

    lines[-1] += "x"
    assert "MULTILINE_MAX_BYTES" in send_batch()[0]
    assert len(server.stored_texts) == 1


def test_redaction_error_distinguishes_unknown_from_forbidden_messages(
    server: Server,
) -> None:
    """A message in a private room counts as unknown for a user who cannot read it."""
    public = server.node.receive_message("#lobby", "bert", "public")
    anna = server.register("anna", "draft/message-redaction")
    anna.send("JOIN #lobby")
    owner = server.node.owner
    family = result_of(owner.create_private_room("family"))
    private_id = result_of(owner.send(family, Say(text="private")))
    anna.send()

    for msgid, code in [
        ("not-an-id", "UNKNOWN_MSGID"),
        (public.id._replace(seq=99), "UNKNOWN_MSGID"),
        (private_id, "UNKNOWN_MSGID"),
        (public.id, "REDACT_FORBIDDEN"),
    ]:
        (reply,) = anna.send(f"REDACT #lobby {msgid}")
        assert f" FAIL REDACT {code} " in reply


def test_clients_are_told_which_moderator_hid_a_message(server: Server) -> None:
    anna = server.register("anna", "draft/message-redaction echo-message")
    anna.send("JOIN #lobby")
    cara = server.register("cara")
    cara.send("JOIN #lobby")
    spam = server.node.receive_message("#lobby", "bert", "spam")
    anna.send()
    cara.send()

    (redaction,) = anna.send(f"REDACT #lobby {spam.id}")
    result_of(server.account("anna").unhide(spam.id))

    assert redaction.endswith(f" REDACT #lobby {spam.id} :Hidden by a moderator (anna)")
    assert [line.partition(" NOTICE #lobby :")[2] for line in cara.send()] == [
        "A message was hidden by a moderator (anna)",
        "A message was unhidden by a moderator (anna)",
    ]


def test_status_user_pins_a_message_and_follows_its_link(server: Server) -> None:
    anna = server.register("anna")
    anna.send("JOIN #lobby")
    cara = server.register("cara")
    cara.send("JOIN #lobby")
    link = server.node.receive_message("#lobby", "bert", "the plan\nstep two").id.link
    anna.send()
    cara.send()

    def ask(text: str) -> list[str]:
        lines = anna.send(f"PRIVMSG *status :{text}")
        return [line.partition(" :")[2] for line in lines if "*status!" in line]

    assert ask("link #lobby bert")[1].strip() == link
    ask(f"pin {link}")

    assert cara.send()[-1].endswith(" NOTICE #lobby :pinned a message")
    assert ask("pins #lobby") == ask("link #lobby")
    assert ask(f"show {link}")[-1] == "step two"
    assert ask("dnd on") == ["Do not disturb is on."]
    assert ask("group bert,cara") == ["guests cannot start a group"]


def test_messages_sent_to_a_dead_connection_are_replayed_after_reconnecting(
    server: Server,
) -> None:
    anna = server.sign_in("anna")
    anna.send("JOIN #lobby", "PRIVMSG #lobby :seen")
    anna.send("PING x")
    server.receive_remote("bert", "unseen")
    server.advance(2 * PING_AFTER)
    assert anna.is_closed

    assert texts(server.sign_in("anna").welcome) == ["unseen"]


def test_history_is_replayed_only_with_timestamps(server: Server) -> None:
    news = server.node.receive_message("#lobby", "bert", "news")
    end = HistoryEnd(news.id.feed, news.id.seq + 5, MAX_ORDER_KEY)
    server.node.member.driver.feed(HistoryFound((end,)))
    server.receive_remote("bert", "history")

    plain = server.register("anna").send("JOIN #lobby")
    timed = server.register("cleo", "server-time").send("JOIN #lobby")

    assert commands(plain).count("PRIVMSG") == 1
    assert sum(" PRIVMSG " in line for line in timed) == 2


def test_truncated_replay_of_missed_messages_starts_with_a_notice(
    server: Server,
) -> None:
    server.sign_in("anna").send("JOIN #lobby", "QUIT")
    for number in range(MAX_REPLAYED + 1):
        server.receive_remote("bert", str(number))

    received = commands(server.sign_in("anna").welcome)

    assert received[-MAX_REPLAYED - 1 :] == ["NOTICE", *["PRIVMSG"] * MAX_REPLAYED]


def test_abandoned_multiline_batch_fails_and_does_not_leak_into_the_next_batch(
    server: Server,
) -> None:
    anna = server.register("anna", "draft/multiline", "batch", "message-tags")
    anna.send("JOIN #lobby")
    server.node.remote("bert")
    anna.send("BATCH +one draft/multiline bert")
    anna.send("@batch=one PRIVMSG bert :psst")

    (reply,) = anna.send("BATCH +two draft/multiline #lobby")
    anna.send("@batch=two PRIVMSG #lobby :hello")
    anna.send("BATCH -two")

    assert "FAIL BATCH MULTILINE_INVALID" in reply
    stored = server.node.stored_messages
    assert [message.text for message in stored if message.kind != "mode"] == ["hello"]


def test_sender_gets_a_notice_if_a_mention_notifies_nobody(server: Server) -> None:
    anna = server.register("anna")
    anna.send("JOIN #lobby")

    (notice,) = anna.send("PRIVMSG #lobby :@bret hello")

    assert "NOTICE anna :Sent to #lobby, but @bret was not notified" in notice
