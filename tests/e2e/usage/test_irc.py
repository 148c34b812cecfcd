"""Tests for the IRC frontend, using a minimal client against real nodes."""

from __future__ import annotations

import re
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, closing
from random import Random

import pytest

from gossipchat.frontends.irc.connection import COMMANDS
from testbed.lab import Lab, NodeProcess
from testbed.lab.browser import WEB_UI_OPTIONS, open_browsers
from testbed.lab.irc import (
    WITH_GUESTS,
    Irc,
    add_account,
    connect_as_owner,
    irc_port,
)
from testbed.lab.terminal import Tmux

pytestmark = pytest.mark.processes


def channel_messages(lines: list[str]) -> list[str]:
    """Extract the text of each PRIVMSG that was sent to a channel."""
    parts = [line.partition(" PRIVMSG #") for line in lines]
    return [rest.partition(" :")[2] for _, found, rest in parts if found]


@pytest.fixture
def nodes(lab: Lab) -> Iterator[list[NodeProcess]]:
    yield lab.cluster("one", "two", options=WITH_GUESTS)


def test_reconnecting_client_receives_missed_messages_exactly_once(
    lab: Lab, nodes: list[NodeProcess]
) -> None:
    """The sender and the recipient are connected to different nodes."""
    login = add_account(nodes[1], "bert")
    anna = Irc(nodes[0], "anna")
    bert = Irc(nodes[1], "bert", *login)
    anna.send("JOIN #room")
    bert.send("JOIN #room")
    received: list[str] = []

    def has_received(client: Irc, expected: list[str]) -> bool:
        received.extend(channel_messages(client.send()))
        return received == expected

    def bert_is_offline() -> bool:
        return all(
            user["nick"] != "bert" for user in nodes[1].run_json("people", "--online")
        )

    anna.send("PRIVMSG #room :one")
    lab.wait_for(lambda: has_received(bert, ["one"]), "bert receives the message")
    bert.close()
    lab.wait_for(bert_is_offline, "bert is offline")
    anna.send("PRIVMSG #room :two", "PRIVMSG #room :three")
    lab.wait_for(
        lambda: nodes[1].texts("room")[-1:] == ["three"], "the messages are replicated"
    )
    for expected in (["two", "three"], []):
        reconnected = Irc(nodes[1], "bert", *login)
        assert channel_messages(reconnected.received) == expected
        reconnected.close()
        lab.wait_for(bert_is_offline, "bert is offline")


def test_channel_modes_and_kicks_apply_across_nodes_and_frontends(
    lab: Lab, nodes: list[NodeProcess]
) -> None:
    anna = Irc(nodes[0], "anna")
    bert = Irc(nodes[1], "bert")
    assert any("353" in line and "@anna" in line for line in anna.send("JOIN #room"))
    anna.send("MODE #room +m")

    def is_moderated() -> bool:
        return any(" 324 bert #room +mn" in line for line in bert.send("MODE #room"))

    lab.wait_for(is_moderated, "the mode reaches the other node")
    # Bert would become an operator if the room still looked empty when he joined.
    bert.wait_for("@anna", "NAMES #room")
    bert.send("JOIN #room")
    replies = bert.send("PRIVMSG #room :hello")
    assert any(" 404 bert #room " in line for line in replies), replies
    result = nodes[1].run_in_process("say", "room", "hello")
    assert result.returncode == 1
    assert "operators" in result.stderr

    def sees_bert() -> bool:
        return any(
            "353" in line and "bert" in line for line in anna.send("NAMES #room")
        )

    lab.wait_for(sees_bert, "anna sees bert")
    anna.send("KICK #room bert :enough")
    lab.wait_for(
        lambda: any("KICK #room bert :enough" in line for line in bert.send()),
        "bert sees the kick",
    )
    replies = bert.send("PART #room")
    assert any(" 442 " in line for line in replies), replies


def test_user_state_changes_propagate_to_other_nodes(
    nodes: list[NodeProcess],
) -> None:
    """Another node sees a user become invisible, and rejoin a room after a kick."""
    anna = Irc(nodes[0], "anna")
    bert = Irc(nodes[1], "bert")
    anna.send("JOIN #room")
    bert.wait_for("@anna", "NAMES #room")
    bert.send("MODE bert +i", "AWAY :hiding")
    anna.wait_for("hiding", "WHOIS bert")
    assert [line.split()[1] for line in anna.send("WHO be*")] == ["315"]
    bert.send("JOIN #room")
    anna.wait_for(":bert!")
    anna.send("MODE #room +v bert", "KICK #room bert")
    anna.received.clear()
    bert.wait_for("KICK #room bert")
    bert.send("JOIN #room")
    anna.wait_for("JOIN #room")
    anna.wait_for("MODE #room +v bert")


def test_all_frontends_show_the_same_state_after_two_clusters_merge(lab: Lab) -> None:
    """
    IRC, the web UI and the terminal agree on users, messages, topic and modes. The
    older topic and limit arrive last but must not replace the newer ones.
    """
    first_node = lab.start("here", *WITH_GUESTS, "--nick", "paula", *WEB_UI_OPTIONS)
    second_node = lab.start("there", *WITH_GUESTS)
    anna = Irc(first_node, "anna")
    bert = Irc(second_node, "bert")
    bert.send("JOIN #lobby", "TOPIC #lobby :older", "MODE #lobby +lb 5 eve")
    bert.send("PRIVMSG #lobby :from there")
    anna.send("JOIN #lobby", "TOPIC #lobby :newer", "MODE #lobby +l 9")
    with (
        open_browsers(first_node) as (browser,),
        closing(Tmux(lab, first_node, (120, 50))) as terminal,
    ):
        terminal.wait_for("newer")
        first_node.run_json("join", second_node.address)
        browser.say("from the page")
        terminal.type("from the terminal")
        # What the first neighbor already had is history, which IRC does not relay.
        anna.wait_for("from the page")
        anna.wait_for("from the terminal")
        for text in ("from there", "from the page", "from the terminal"):
            terminal.wait_for(f"> {text}")
            browser.wait_for(lambda: text in browser.messages, "the message is shown")  # noqa: B023

        anna.wait_for("MODE #lobby +b eve!*@*")
        anna.wait_for("MODE #lobby +o bert")
        assert not [line for line in anna.received if "older" in line or "+lb" in line]
        bert.wait_for("TOPIC #lobby :newer")
        bert.wait_for("MODE #lobby +l 9")
        bert.wait_for(":paula!")
        browser.say("/mode")
        terminal.type("/mode")
        for rule in ("limit: 9", "operators: anna, bert", "banned: eve!*@*"):
            terminal.wait_for(rule)
            browser.wait_for(
                lambda: rule in browser.texts("body")[0],  # noqa: B023
                "the mode is shown",
            )
        assert "newer" in terminal.rows[0]
        assert browser.texts("main .topic") == ["newer"]
        browser.wait_for_text("bert", ".sidebar")


def test_500_users_on_one_node_are_visible_on_another(
    lab: Lab, nodes: list[NodeProcess]
) -> None:
    with ExitStack() as stack:
        for number in range(500):
            stack.callback(Irc(nodes[0], f"u{number}").close)
        lab.wait_for(
            lambda: len(nodes[1].run_json("people", "--online")) == 500,
            "all users are visible",
        )
    lab.wait_for(
        lambda: nodes[1].run_json("people", "--online") == [], "all users are offline"
    )


@pytest.mark.promise("key-holders")
def test_flood_of_line_breaks_does_not_disconnect_clients_in_or_joining_the_room(
    lab: Lab,
) -> None:
    """Each message would be 4,000 lines of IRC if its expansion were not limited."""
    options = (*WITH_GUESTS, *lab.config_option("chat.say_rate = 0"))
    first, second = lab.cluster("one", "two", options=options)
    present = Irc(first, "present")
    present.send("JOIN #lobby")

    with second.connect() as client:
        for number in range(60):
            text = f"number {number}\n" + "a\n" * 4000
            client.request("say", room="lobby", text=text, nick="z" * 32)
    present.wait_for("number 59")
    replayed = Irc(first, "later").send("JOIN #lobby")

    for lines, start in ((present.received, 0), (replayed, 10)):
        numbered = [text for text in channel_messages(lines) if "number" in text]
        assert numbered == [f"number {number}" for number in range(start, 60)]


def test_removed_account_and_revoked_session_are_disconnected(lab: Lab) -> None:
    """The node admits no guests. Its owner connects with a generated password."""
    node = lab.start("one", "--irc", "tcp:0", "--nick", "anna")
    carl = Irc(node, "carl", *add_account(node, "carl"))
    anna = connect_as_owner(node)
    anna.send("JOIN &board", "INVITE carl &board")
    carl.wait_for(" 366 ", "JOIN &board")

    assert node.run_in_process("account", "remove", "carl").returncode == 0
    anna.send("PRIVMSG &board :now that carl is gone")
    last_output = carl.read_until_closed()
    assert "signed out" in last_output
    assert "gone" not in last_output

    (session,) = node.run_json("sessions")
    assert node.run_in_process("sessions", "--revoke", session["id"]).returncode == 0
    assert "signed out" in anna.read_until_closed()


def test_owner_has_the_same_conversations_after_a_rename_and_a_restart(
    lab: Lab,
) -> None:
    node = lab.start("one", *WITH_GUESTS)
    owner = connect_as_owner(node, "CAP REQ draft/read-marker")
    marker = "MARKREAD #room timestamp=2020-01-01T00:00:00.000Z"
    owner.send("JOIN #room", marker, "NICK annie")
    owner.quit()
    assert " 433 " in Irc(node, "annie").received[-1]

    node.stop()
    node.start()
    welcome = connect_as_owner(node, "CAP REQ draft/read-marker").received

    assert any(" 353 annie = #room @annie" in line for line in welcome), welcome
    assert any(line.endswith(marker) for line in welcome), welcome


# The tests marked below share a single node.

uses_shared_node = pytest.mark.xdist_group("irc")

REQUEST_IRCV3_CAPS = "CAP REQ :draft/chathistory message-tags server-time echo-message"


@pytest.fixture(scope="module")
def node(shared: Lab) -> NodeProcess:
    return shared.start(
        "one", *WITH_GUESTS, *shared.config_option("chat.say_rate = 25")
    )


def tag_value(name: str, line: str) -> str:
    return str(re.findall(f"[@;]{name}=([^; ]+)", line)[0])


@uses_shared_node
def test_pasted_lines_are_all_accepted_in_order_despite_the_rate_limit(
    node: NodeProcess,
) -> None:
    client = Irc(node, "fast")
    pasted = [str(number) for number in range(60)]
    client.send("JOIN #paste", *(f"PRIVMSG #paste :{text}" for text in pasted[:50]))
    client.send(*(f"TOPIC #paste :{text}" for text in pasted[50:]))
    assert node.texts("paste") == pasted


@uses_shared_node
def test_paging_by_timestamp_returns_every_message_of_a_burst(
    node: NodeProcess,
) -> None:
    client = Irc(node, "pager", REQUEST_IRCV3_CAPS)
    sent = [str(number) for number in range(15)]
    client.send("JOIN #pages", *(f"PRIVMSG #pages :{text}" for text in sent))
    lines = client.send("CHATHISTORY LATEST #pages * 2")
    while older := client.send(
        f"CHATHISTORY BEFORE #pages timestamp={tag_value('time', lines[0])} 2"
    ):
        lines = older + lines
    assert channel_messages(lines) == sent


@uses_shared_node
def test_chathistory_does_not_leak_a_direct_message_through_its_msgid(
    node: NodeProcess,
) -> None:
    writer = Irc(node, "writer", REQUEST_IRCV3_CAPS)
    spy = Irc(node, "spy", REQUEST_IRCV3_CAPS)
    msgid = tag_value("msgid", writer.send("PRIVMSG writer :a secret")[0])
    spy.send("JOIN #spy")
    (reply,) = spy.send(f"CHATHISTORY AROUND #spy msgid={msgid} 5")
    assert "not found" in reply
    assert (
        "INVALID_PARAMS"
        in spy.send(f"CHATHISTORY TARGETS msgid={msgid} msgid={msgid} 5")[0]
    )


@uses_shared_node
def test_reaction_added_and_removed_over_irc_is_reflected_in_history(
    node: NodeProcess,
) -> None:
    client = Irc(node, "fan", REQUEST_IRCV3_CAPS)
    msgid = tag_value("msgid", client.send("JOIN #fans", "PRIVMSG #fans :look")[-1])
    for action, has_reaction in (("react", True), ("unreact", False)):
        (echo,) = client.send(f"@+reply={msgid};+draft/{action}=👍 TAGMSG #fans")
        assert f"+draft/{action}=👍" in echo
        assert bool(node.history("fans")[0].get("reactions")) == has_reaction


@uses_shared_node
def test_each_device_of_an_account_receives_its_own_missed_messages(
    node: NodeProcess,
) -> None:
    """
    The devices share one nick. Like real clients, each device sends NICK before it
    authenticates.
    """
    sasl = add_account(node, "dora")
    phone_login = ("USER dora@phone 0 * :Dora", *sasl)
    desk = Irc(node, "dora", *sasl)
    phone = Irc(node, "dora", *phone_login)
    desk.send("JOIN #home", "PRIVMSG #home :one")
    phone.wait_for("353 dora = #home")
    phone.quit()
    desk.send("PRIVMSG #home :two")
    assert channel_messages(Irc(node, "dora", *phone_login).received) == ["two"]
    assert channel_messages(Irc(node, "dora", *sasl).received) == []
    assert " 433 " in Irc(node, "dora").received[-1]


@uses_shared_node
def test_irc_port_also_accepts_tls(node: NodeProcess) -> None:
    assert ssl.get_server_certificate(("127.0.0.1", irc_port(node)))
    context = ssl.create_default_context(cafile=node.data_dir / "irc.pem")
    plain = socket.create_connection(("127.0.0.1", irc_port(node)), 20)
    with context.wrap_socket(plain, server_hostname="localhost") as secure:
        secure.sendall(b"PING :encrypted\r\n")
        assert b"PONG" in secure.recv(512)


UNUSUAL_ARGUMENTS = (
    # Valid targets are repeated so that they are chosen more often.
    *("#odd", "#odd", "#odd", "odd", "odd"),
    *("#", "*", "0", "-1", "9" * 30, "²", ",", ":"),
    *("+", "-", "+o", "+b", "+l", "-k", "+kl", "+x"),
    *("%a,", "\1ACTION", "\u00a0", "a@b"),
    *("LATEST", "AROUND", "BETWEEN", "TARGETS", "LS", "draft/multiline", "*status"),
    *("timestamp=0001-01-01", "timestamp=9999-12-31T23:59:59Z", "x" * 150),
    *(f"msgid={'0' * 64}/{'f' * 16}/{'9' * 19}", f"{'0' * 64}/{'f' * 16}/{'9' * 19}"),
)


def test_commands_with_unusual_arguments_never_raise_an_exception(lab: Lab) -> None:
    """An exception would close the connection and leave a traceback in the log."""
    node = lab.start("one", *WITH_GUESTS, *lab.config_option("chat.say_rate = 0"))
    request_drafts = (
        "CAP REQ :draft/multiline draft/read-marker draft/message-redaction"
    )
    client = Irc(node, "odd", REQUEST_IRCV3_CAPS, request_drafts)
    rng = Random(1)
    history_commands = [
        f"CHATHISTORY {subcommand} #odd"
        for subcommand in ("BEFORE", "AROUND", "BETWEEN")
    ]
    commands = sorted(COMMANDS.keys() - {"QUIT", "OPER"})
    channel_commands = ("MODE #odd", "MODE #odd +k", "MARKREAD #odd", "REDACT #odd")
    for prefix in (*commands, *history_commands, *channel_commands):
        lines = []
        for _ in range(150):
            arguments = rng.choices(UNUSUAL_ARGUMENTS, k=rng.randrange(4))
            lines.append(" ".join([prefix, *arguments]))
        client.send("NICK odd", "JOIN #odd", *lines)
