"""IRC clients at the nodes of a cluster."""

from __future__ import annotations

import re
import socket
import ssl
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, closing
from random import Random

import pytest

from gossipchat.frontends.irc.connection import COMMANDS
from tests.e2e.harness import Lab, NodeProcess
from tests.e2e.harness.browser import WEB_UI_OPTIONS, open_browsers
from tests.e2e.harness.terminal import Tmux

pytestmark = pytest.mark.processes

IRC = re.compile(r" irc=127\.\S*:(\d+)")


def port_of(node: NodeProcess) -> int:
    """Where IRC clients connect."""
    where = IRC.search(node.output())
    assert where is not None, f"no irc= in {node.output()}"
    return int(where[1])


class Irc:
    """A client; *more*: what it says while it registers."""

    def __init__(self, node: NodeProcess, nick: str, *more: str) -> None:
        self._lab = node.lab
        self.heard: list[str] = []
        self._socket = socket.create_connection(("127.0.0.1", port_of(node)), 20)
        self._lines = self._socket.makefile("r", encoding="utf-8", newline="\r\n")
        self._pings = 0
        self.send(
            "CAP LS", f"NICK {nick}", f"USER {nick} 0 * :{nick}", *more, "CAP END"
        )

    def hears(self, words: str, *asking: str) -> None:
        """Until a line with *words* has come; *asking* is sent again and again."""

        def has_come() -> bool:
            self.send(*asking)
            return any(words in line for line in self.heard)

        self._lab.wait_for(has_come, f"a client hears {words!r}")

    def quit(self) -> None:
        """Until the node has let it go."""
        self._socket.sendall(b"QUIT\r\n")
        self._lines.read()
        self.leave()

    def send(self, *lines: str) -> list[str]:
        """Send *lines*; what came until all of them had been dealt with."""
        self._pings += 1
        token = f"token{self._pings}"
        text = "".join(f"{line}\r\n" for line in (*lines, f"PING {token}"))
        self._socket.sendall(text.encode())
        heard: list[str] = []
        for line in self._lines:
            if line.endswith(f"{token}\r\n"):
                self.heard += heard
                return heard
            heard.append(line.rstrip("\r\n"))
        raise AssertionError(f"the node hung up after {heard}")

    def leave(self) -> None:
        """Without a word, as when the network goes."""
        self._lines.close()
        self._socket.close()


def texts(lines: list[str]) -> list[str]:
    """What was said in rooms."""
    said = [line.partition(" PRIVMSG #") for line in lines]
    return [rest.partition(" :")[2] for _, found, rest in said if found]


@pytest.fixture
def nodes(lab: Lab) -> Iterator[list[NodeProcess]]:
    yield lab.cluster("one", "two", options=("--irc", "tcp:0"))


def test_who_comes_back_gets_what_was_missed_once(
    lab: Lab, nodes: list[NodeProcess]
) -> None:
    """On another node than those who talk."""
    anna, bert = Irc(nodes[0], "anna"), Irc(nodes[1], "bert")
    anna.send("JOIN #room")
    bert.send("JOIN #room")
    heard: list[str] = []

    def hears(person: Irc, wanted: list[str]) -> bool:
        heard.extend(texts(person.send()))
        return heard == wanted

    def is_gone() -> bool:
        return all(user["nick"] != "bert" for user in nodes[1].run_json("users"))

    anna.send("PRIVMSG #room :one")
    lab.wait_for(lambda: hears(bert, ["one"]), "bert hears anna")
    bert.leave()
    lab.wait_for(is_gone, "bert's node has noticed")
    anna.send("PRIVMSG #room :two", "PRIVMSG #room :three")
    lab.wait_for(lambda: nodes[1].texts("room")[-1:] == ["three"], "all is there")
    for wanted in (["two", "three"], []):
        again = Irc(nodes[1], "bert")
        assert texts(again.send("JOIN #room")) == wanted
        again.leave()
        lab.wait_for(is_gone, "bert's node has noticed")


def test_rules_hold_at_every_node_and_in_every_face(
    lab: Lab, nodes: list[NodeProcess]
) -> None:
    anna, bert = Irc(nodes[0], "anna"), Irc(nodes[1], "bert")
    assert any("353" in line and "@anna" in line for line in anna.send("JOIN #room"))
    anna.send("MODE #room +m")

    def is_moderated() -> bool:
        return any(" 324 bert #room +mn" in line for line in bert.send("MODE #room"))

    lab.wait_for(is_moderated, "the other node knows the rule")
    bert.hears("@anna", "NAMES #room")  # who finds a room empty is its operator
    bert.send("JOIN #room")
    answer = bert.send("PRIVMSG #room :hello")
    assert any(" 404 bert #room " in line for line in answer), answer
    refused = nodes[1].run_in_process("say", "room", "hello", "--nick", "bert")
    assert (refused.returncode, "operators" in refused.stderr) == (1, True)

    def sees_bert() -> bool:
        return any(
            "353" in line and "bert" in line for line in anna.send("NAMES #room")
        )

    lab.wait_for(sees_bert, "anna sees bert")
    anna.send("KICK #room bert :enough")
    lab.wait_for(
        lambda: any("KICK #room bert :enough" in line for line in bert.send()),
        "bert is told",
    )
    answer = bert.send("PART #room")
    assert any(" 442 " in line for line in answer), answer


def test_who_is_invisible_or_comes_back_at_once_is_so_at_all_nodes(
    nodes: list[NodeProcess],
) -> None:
    anna, bert = Irc(nodes[0], "anna"), Irc(nodes[1], "bert")
    anna.send("JOIN #room")
    bert.hears("@anna", "NAMES #room")
    bert.send("MODE bert +i", "AWAY :hiding")
    anna.hears("hiding", "WHOIS bert")
    assert [line.split()[1] for line in anna.send("WHO be*")] == ["315"]
    bert.send("JOIN #room")
    anna.hears(":bert!")
    anna.send("MODE #room +v bert", "KICK #room bert")
    anna.heard.clear()
    bert.hears("KICK #room bert")
    bert.send("JOIN #room")
    anna.hears("JOIN #room")
    anna.hears("MODE #room +v bert")


def test_all_faces_show_the_same_when_two_sides_come_together(lab: Lab) -> None:
    """People, lines, topic and rules, though what has lost is the last to come."""
    here = lab.start("here", "--irc", "tcp:0", "--nick", "paula", *WEB_UI_OPTIONS)
    there = lab.start("there", "--irc", "tcp:0")
    anna, bert = Irc(here, "anna"), Irc(there, "bert")
    bert.send("JOIN #lobby", "TOPIC #lobby :older", "MODE #lobby +lb 5 eve")
    bert.send("PRIVMSG #lobby :from there")
    anna.send("JOIN #lobby", "TOPIC #lobby :newer", "MODE #lobby +l 9")
    with (
        open_browsers(here) as (page,),
        closing(Tmux(lab, here, (120, 50))) as terminal,
    ):
        terminal.wait_for("newer")
        here.run_json("join", there.address)
        page.say("from the page")
        terminal.type("from the terminal")
        for text in ("from there", "from the page", "from the terminal"):
            anna.hears(text)
            terminal.wait_for(f"> {text}")
            page.wait_for(lambda: text in page.messages, "it has the line")  # noqa: B023

        anna.hears("MODE #lobby +b eve!*@*")
        anna.hears("MODE #lobby +o bert")
        assert not [line for line in anna.heard if "older" in line or "+lb" in line]
        bert.hears("TOPIC #lobby :newer")
        bert.hears("MODE #lobby +l 9")
        bert.hears(":paula!")
        page.say("/mode")
        terminal.type("/mode")
        for rule in ("limit: 9", "operators: anna, bert", "banned: eve!*@*"):
            terminal.wait_for(rule)
            page.wait_for(lambda: rule in page.texts("body")[0], "it has the rule")  # noqa: B023
        assert "newer" in terminal.rows[0]
        assert page.texts("main .about") == ["newer"]
        page.wait_for(lambda: "bert" in page.texts("nav.rooms")[0], "it lists bert")


def test_500_users_of_one_node_are_known_at_another(
    lab: Lab, nodes: list[NodeProcess]
) -> None:
    with ExitStack() as stack:
        for number in range(500):
            stack.callback(Irc(nodes[0], f"u{number}").leave)
        lab.wait_for(lambda: len(nodes[1].run_json("users")) == 500, "all are known")
    lab.wait_for(lambda: nodes[1].run_json("users") == [], "all have left")


# --- One node, which these tests share.

one_node = pytest.mark.xdist_group("irc")

MODERN = "CAP REQ :draft/chathistory message-tags server-time echo-message"


@pytest.fixture(scope="module")
def node(shared: Lab) -> NodeProcess:
    return shared.start(
        "one", "--irc", "tcp:0", *shared.config_option("chat.say_rate = 25")
    )


def tag(name: str, line: str) -> str:
    return str(re.findall(f"[@;]{name}=([^; ]+)", line)[0])


@one_node
def test_what_is_pasted_stays_in_order_and_nothing_is_refused(
    node: NodeProcess,
) -> None:
    fast, pasted = Irc(node, "fast"), [str(number) for number in range(60)]
    fast.send("JOIN #paste", *(f"PRIVMSG #paste :{text}" for text in pasted[:50]))
    fast.send(*(f"TOPIC #paste :{text}" for text in pasted[50:]))
    assert node.texts("paste") == pasted


@one_node
def test_who_pages_by_time_gets_all_that_was_said_at_once(node: NodeProcess) -> None:
    pager, said = Irc(node, "pager", MODERN), [str(number) for number in range(15)]
    pager.send("JOIN #pages", *(f"PRIVMSG #pages :{text}" for text in said))
    lines = pager.send("CHATHISTORY LATEST #pages * 2")
    while page := pager.send(
        f"CHATHISTORY BEFORE #pages timestamp={tag('time', lines[0])} 2"
    ):
        lines[:0] = page
    assert texts(lines) == said


@one_node
def test_an_id_shows_nobody_a_line_of_another_place(node: NodeProcess) -> None:
    writer, spy = Irc(node, "writer", MODERN), Irc(node, "spy", MODERN)
    id = tag("msgid", writer.send("PRIVMSG writer :a secret")[0])
    spy.send("JOIN #spy")
    assert spy.send(f"CHATHISTORY AROUND #spy msgid={id} 5") == []
    assert (
        "INVALID_PARAMS" in spy.send(f"CHATHISTORY TARGETS msgid={id} msgid={id} 5")[0]
    )


@one_node
def test_a_reaction_is_taken_back_for_all_faces(node: NodeProcess) -> None:
    fan = Irc(node, "fan", MODERN)
    id = tag("msgid", fan.send("JOIN #fans", "PRIVMSG #fans :look")[-1])
    for what, is_there in (("react", True), ("unreact", False)):
        (echo,) = fan.send(f"@+reply={id};+draft/{what}=👍 TAGMSG #fans")
        assert f"+draft/{what}=👍" in echo
        assert bool(node.history("fans")[0].get("reactions")) == is_there


@one_node
def test_each_device_of_an_account_has_its_nick_and_what_it_missed(
    node: NodeProcess,
) -> None:
    """They say NICK before they log in, as all clients do."""
    add = ("gossipchat", "account", "add", "dora", "--data", str(node.data_dir))
    assert node.lab.run(*add, stdin="a long password\n").returncode == 0
    proof = b64encode(b"\0dora\0a long password").decode()
    sasl = ("CAP REQ sasl", "AUTHENTICATE PLAIN", f"AUTHENTICATE {proof}")
    as_phone = ("USER dora@phone 0 * :Dora", *sasl)
    desk, phone = Irc(node, "dora", *sasl), Irc(node, "dora", *as_phone)
    desk.send("JOIN #home", "PRIVMSG #home :one")
    phone.hears("353 dora = #home")
    phone.quit()
    desk.send("PRIVMSG #home :two")
    assert texts(Irc(node, "dora", *as_phone).heard) == ["two"]
    assert texts(Irc(node, "dora", *sasl).heard) == []
    assert " 433 " in Irc(node, "dora").heard[-1]


@one_node
def test_the_same_port_speaks_tls(node: NodeProcess) -> None:
    assert ssl.get_server_certificate(("127.0.0.1", port_of(node)))
    context = ssl.create_default_context(cafile=node.data_dir / "irc.pem")
    plain = socket.create_connection(("127.0.0.1", port_of(node)), 20)
    with context.wrap_socket(plain, server_hostname="gossipchat") as secure:
        secure.sendall(b"PING :sealed\r\n")
        assert b"PONG" in secure.recv(512)


ODD_WORDS = (
    *(
        "#odd",
        "#odd",
        "#odd",
        "odd",
        "odd",
        "#",
        "*",
        "0",
        "-1",
        "9" * 30,
        "²",
        ",",
        ":",
    ),
    *(
        "+",
        "-",
        "+o",
        "+b",
        "+l",
        "-k",
        "+kl",
        "+x",
        "%a,",
        "\1ACTION",
        "\u00a0",
        "a@b",
    ),
    *("LATEST", "AROUND", "BETWEEN", "TARGETS", "LS", "draft/multiline", "*status"),
    *("timestamp=0001-01-01", "timestamp=9999-12-31T23:59:59Z", "x" * 150),
    *(f"msgid={'0' * 64}/{'f' * 16}/{'9' * 19}", f"{'0' * 64}/{'f' * 16}/{'9' * 19}"),
)


def test_no_command_with_odd_words_meets_a_mistake(lab: Lab) -> None:
    """One would cost the connection, and stand in the log."""
    node = lab.start("one", "--irc", "tcp:0", *lab.config_option("chat.say_rate = 0"))
    more = "CAP REQ :draft/multiline draft/read-marker draft/message-redaction"
    odd, chance = Irc(node, "odd", MODERN, more), Random(1)
    history = [f"CHATHISTORY {how} #odd" for how in ("BEFORE", "AROUND", "BETWEEN")]
    names = sorted(COMMANDS.keys() - {"QUIT", "POST", "OPER"})
    in_room = ("MODE #odd", "MODE #odd +k", "MARKREAD #odd", "REDACT #odd")
    for begin in (*names, *history, *in_room):
        words = [chance.choices(ODD_WORDS, k=chance.randrange(4)) for _ in range(150)]
        odd.send("NICK odd", "JOIN #odd", *(" ".join([begin, *one]) for one in words))
