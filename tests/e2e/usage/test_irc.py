"""Tests for the IRC frontend, using a minimal client against real nodes."""

from __future__ import annotations

import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from random import Random

import pytest

from gossipchat.server.irc.commands.table import COMMANDS
from gossipchat.server.irc.protocol import Capability
from testbed.lab import Lab, NodeProcess
from testbed.lab.irc import WITH_IRC, Irc, connect_as_owner, irc_port, new_password

pytestmark = pytest.mark.processes


def channel_messages(lines: list[str]) -> list[str]:
    """Extract the text of each PRIVMSG that was sent to a channel."""
    parts = [line.partition(" PRIVMSG #") for line in lines]
    return [rest.partition(" :")[2] for _, found, rest in parts if found]


def test_client_gets_what_it_missed_exactly_once_across_a_restart(lab: Lab) -> None:
    anna, bert = lab.cluster("anna", "bert", options=(*WITH_IRC, *lab.no_rate_limit()))
    password = new_password(bert)
    client = Irc(bert, password, "server-time")
    anna.say("seen")
    client.wait_for(":seen")
    client.quit()
    missed = [f"missed {number}" for number in range(300)]
    with ThreadPoolExecutor(30) as senders:
        list(senders.map(anna.say, missed))
    missed = anna.texts()[1:]
    assert len(missed) == 300
    bert.stop()
    bert.restart()

    for expected in (missed, []):
        client = Irc(bert, password, "server-time")
        anna.say("live")
        client.wait_for(":live")
        client.quit()
        assert channel_messages(client.received) == [*expected, "live"]


def test_port_is_closed_until_a_password_exists(lab: Lab) -> None:
    node = NodeProcess(lab, "anna", ("--web", "none"))
    node.start()
    assert "port is closed" in node.run_in_process("irc").stdout
    assert node.status()["frontends"]["irc"] == "none"

    (settings,) = node.run_json("irc", "--new-password", "--nick", "cron")
    assert (settings["host"], settings["port"]) == ("127.0.0.1", irc_port(node))
    node.stop()
    node.start()
    bot = Irc(node, settings["password"])
    bot.wait_for(" 001 cron ")

    (session,) = node.run_json("sessions", "--account", "cron")
    node.run_json("sessions", "--revoke", session["id"])
    assert "signed out" in bot.read_until_closed()


def test_settings_pin_the_certificate_that_is_served_also_after_a_restart(
    lab: Lab,
) -> None:
    """The certificate's file is written in the background, after the port is open."""
    node = lab.start("anna", "--irc", "tcp:0:interface=0.0.0.0")
    fingerprint = node.request("irc_settings")["fingerprint"]

    node.stop()
    node.start()

    certificate = ssl.get_server_certificate(("127.0.0.1", irc_port(node)))
    assert sha256(ssl.PEM_cert_to_DER_cert(certificate)).hexdigest() == fingerprint


def test_pasted_lines_arrive_in_order_over_tls_despite_the_rate_limit(lab: Lab) -> None:
    node = lab.start("anna", *WITH_IRC, *lab.config_option("chat.say_rate = 25"))
    pasted = [str(number) for number in range(60)]
    lines = [f"PASS {new_password(node)}", "NICK a", "USER a 0 * :a"]
    lines += [f"PRIVMSG #paste :{text}" for text in pasted]

    certificate = ssl.get_server_certificate(("127.0.0.1", irc_port(node)))
    context = ssl.create_default_context(cadata=certificate)
    plain = socket.create_connection(("127.0.0.1", irc_port(node)), 60)
    with context.wrap_socket(plain, server_hostname="localhost") as secure:
        secure.sendall("\r\n".join([*lines, "QUIT", ""]).encode())
        while secure.recv(4096):
            pass

    assert node.texts("paste") == pasted


UNUSUAL_ARGUMENTS = (
    # Valid targets are repeated so that they are chosen more often.
    *("#odd", "#odd", "#odd", "odd", "odd"),
    *("#", "*", "0", "-1", "9" * 30, "²", ",", ":"),
    *("+", "-", "+o", "+b", "+l", "-k", "+kl", "+x"),
    *("%a,", "\1ACTION", "\u00a0", "a@b"),
    *("LATEST", "AROUND", "BETWEEN", "TARGETS", "LS", "&odd", "*status"),
    *("timestamp=0001-01-01", "timestamp=9999-12-31T23:59:59Z", "x" * 150),
    *(f"msgid={'0' * 64}/{'f' * 16}/{'9' * 19}", f"{'0' * 64}/{'f' * 16}/{'9' * 19}"),
)


def test_commands_with_unusual_arguments_never_raise_an_exception(lab: Lab) -> None:
    """An exception would close the connection and leave a traceback in the log."""
    node = lab.start("one", *WITH_IRC, *lab.config_option("chat.say_rate = 0"))
    client = connect_as_owner(node, *Capability)
    rng = Random(1)
    history_commands = [
        f"CHATHISTORY {subcommand} #odd"
        for subcommand in ("BEFORE", "AROUND", "BETWEEN")
    ]
    commands = sorted(COMMANDS.keys() - {"QUIT"})
    channel_commands = ("MODE #odd", "PRIVMSG *status #odd")
    for prefix in (*commands, *history_commands, *channel_commands):
        lines = []
        for _ in range(60):
            arguments = rng.choices(UNUSUAL_ARGUMENTS, k=rng.randrange(4))
            lines.append(" ".join([prefix, *arguments]))
        client.send("NICK odd", "JOIN #odd", *lines)
    client.quit()
