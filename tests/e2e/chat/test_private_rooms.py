"""Private rooms on real nodes, by the commands that people type."""

import json
import shutil
import socket
from base64 import b64encode
from collections.abc import Sequence
from contextlib import closing

import pytest
from selenium.webdriver.common.keys import Keys

from tests.e2e.harness import Lab, NodeProcess
from tests.e2e.harness.browser import WEB_UI_OPTIONS, open_browsers
from tests.e2e.harness.namespaces import OPEN, NamespaceLab
from tests.e2e.harness.terminal import Tmux
from tests.e2e.usage.test_irc import Irc

pytestmark = pytest.mark.processes

ROOM = "&family"


def people(lab: Lab, count: int, *options: str) -> list[NodeProcess]:
    """A node for each, called as its user; all have heard of all."""
    names = ("anna", "bert", "cleo", "dan", "eve")[:count]
    first = lab.start(names[0], "--nick", names[0], *options)
    rest = [
        lab.launch(one, "--nick", one, *options, seeds=[first]) for one in names[1:]
    ]
    for node in rest:
        node.wait_until_up()
    nodes = [first, *rest]
    lab.wait_for_all_alive(nodes)
    for node in nodes:
        node.say("hello")
    lab.wait_for_each(nodes, lambda node: len(node.texts()) == len(names), "all met")
    return nodes


def found(founder: NodeProcess, *invited: NodeProcess) -> None:
    founder.run_json("room", "family", "--private")
    for node in invited:
        founder.run_json("invite-to", ROOM, node.name)


def readers(node: NodeProcess, room: str = ROOM) -> dict[str, str]:
    """The rank of each member, as *node* has it."""
    ran = node.run_in_process("room", room, "--json")
    return {one["nick"]: one["rank"] for row in ran.rows for one in row["members"]}


def said(node: NodeProcess) -> list[str]:
    rows = node.run_in_process("history", ROOM, "--json").rows
    return [row.get("edited") or row["text"] for row in rows if row["kind"] == "say"]


def have(lab: Lab, nodes: Sequence[NodeProcess], *texts: str) -> None:
    lab.wait_for_each(nodes, lambda node: said(node) == list(texts), "members read", 90)


def carry_the_same(lab: Lab, nodes: Sequence[NodeProcess]) -> None:
    lab.wait_for(lambda: len({one.entries() for one in nodes}) == 1, "all carry it", 90)


def test_three_of_five_have_a_room_through_kills_splits_and_absence(
    wired: NamespaceLab,
) -> None:
    nodes = people(wired, 5, *OPEN)
    anna, bert, cleo, *others = nodes
    cleo.stop()
    anna.run_json("room", "family", "--private", "--topic", "hushed topic")
    anna.run_json("invite-to", ROOM, "bert")
    anna.run_json("invite-to", ROOM, "cleo")
    anna.run_json("mode", ROOM, "+b", "hushed-mask")
    anna.say("hushed one", ROOM)
    anna.kill()
    anna.restart()
    have(wired, [anna, bert], "hushed one")
    carry_the_same(wired, [anna, *others])

    wired.partition(["anna", "bert", "dan"], ["cleo", "eve"])
    cleo.restart()  # all that she learns comes from a node that can't read it
    have(wired, [cleo], "hushed one")
    (room,) = cleo.run_json("room", ROOM)
    assert (room["state"], room["invited_by"]["nick"]) == ("invited", "anna")
    assert room["topic"] == "hushed topic"
    cleo.say("hushed two", ROOM)
    bert.say("hushed three", ROOM)
    wired.heal()
    have(wired, [anna, bert, cleo], "hushed one", "hushed two", "hushed three")

    carry_the_same(wired, nodes)
    for node in others:
        assert node.run_in_process("history", ROOM).returncode != 0
        asked = (["rooms"], ["users"], ["tail"], ["search", "hushed"])
        seen = repr([node.run_json(*words) for words in asked]).encode()
        node.kill()
        files = [
            path for path in [node.log, *node.data_dir.rglob("*")] if path.is_file()
        ]
        seen += b"".join(path.read_bytes() for path in files)
        assert b"hello" in seen
        assert b"hushed" not in seen
        assert b"family" not in seen


def test_members_removed_on_both_sides_of_a_split_are_both_out(
    wired: NamespaceLab,
) -> None:
    anna, bert, cleo, dan = nodes = people(wired, 4, *OPEN)
    found(anna, bert, cleo, dan)
    anna.run_json("mode", ROOM, "+o", "bert")
    wired.wait_for_each(nodes, lambda n: readers(n).get("bert") == "operator", "ranked")
    wired.partition(["anna", "dan"], ["bert", "cleo"])
    anna.run_json("kick", ROOM, "cleo")
    cleo.say("she has not heard", ROOM)
    have(wired, [bert], "she has not heard")
    bert.run_json("kick", ROOM, "dan")
    wired.heal()
    wired.wait_for_each([anna, bert], lambda n: len(readers(n)) == 2, "both out", 90)
    bert.say("among us", ROOM)
    have(wired, [anna, bert], "among us")
    carry_the_same(wired, nodes)
    assert "she has not heard" in repr(bert.run_json("history", ROOM, "--all"))
    for node in (cleo, dan):
        assert "among us" not in repr(node.run_json("history", ROOM, "--all"))
        assert node.run_in_process("say", ROOM, "let me in").returncode != 0


def test_who_is_still_catching_up_waits_before_removing(lab: Lab) -> None:
    anna, bert = people(lab, 2, *lab.no_rate_limit())
    found(anna, bert)
    lab.wait_for(lambda: readers(bert), "bert is invited")
    anna.stop()
    bert.say_many(["while she was away"] * 10_000, ROOM)
    anna.restart()
    lab.wait_for(lambda: anna.entries() > 50, "the first lines")
    anna.run_json("kick", ROOM, "bert")
    carry_the_same(lab, [anna, bert])
    kinds = [row["kind"] for row in anna.messages_by_arrival(ROOM)]
    assert "void" not in kinds
    assert "say" in kinds


def test_what_is_typed_after_a_removal_does_not_overtake_it(lab: Lab) -> None:
    anna, bert = nodes = people(lab, 2)
    found(anna, bert)
    typed = (
        {"do": "kick", "user": "bert", "token": "t"},
        {"do": "say", "text": "phew"},
    )
    lines = [{"v": 1, "id": id, "room": ROOM, **one} for id, one in enumerate(typed, 1)]
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(anna.data_dir / "api.sock"))
        client.sendall("".join(json.dumps(line) + "\n" for line in lines).encode())
        have(lab, [anna], "phew")
        lab.wait_for(lambda: len(readers(anna)) == 1, "bert is out")
    carry_the_same(lab, nodes)
    assert said(bert) == []


def test_all_of_chat_works_in_a_private_room(lab: Lab) -> None:
    anna, bert, cleo = people(lab, 3)
    assert anna.run_in_process("room", "#lobby", "--private").returncode != 0
    assert anna.run_json("room", "ops", "--topic", "on") == [
        {"room": "#ops", "topic": "on"}
    ]
    anna.run_json("room", "family", "--private", "--topic", "Sunday")
    assert "'&family'" in anna.run_in_process("say", "family", "a secret").stderr
    anna.say("no secret", "#family")
    first, second = anna.say("cake", ROOM), anna.say("oops", ROOM)
    anna.run_json("invite-to", ROOM, "bert", "--history")
    anna.run_json("edit", first, "apple pie")
    anna.run_json("redact", second)
    have(lab, [anna, bert], "apple pie", "")
    assert bert.run_json("room", ROOM, "--join")[0]["state"] == "joined"
    assert [row["id"] for row in bert.run_json("search", "pie")] == [first]
    bert.run_json("react", first, "👍")
    lab.wait_for(lambda: "👍" in repr(anna.history(ROOM)), "the reaction")
    receipt = [{"have": ["anna", "bert"], "of": 2, "members": 2, "room": ROOM}]
    lab.wait_for(lambda: anna.run_json("receipt", first) == receipt, "members have it")
    anna.run_json("mode", ROOM, "+m")
    lab.wait_for(
        lambda: bert.run_json("mode", ROOM)[0]["modes"] == "+imns", "moderated"
    )
    assert bert.run_in_process("say", ROOM, "but").returncode != 0

    bert.run_json("invite-to", ROOM, "cleo")
    lab.wait_for(lambda: readers(cleo), "the old room comes first")
    (new,) = bert.run_json("room", ROOM, "--recreate", "cleo")
    assert (new["room"][:8], new["topic"]) == ("&family~", "Sunday")
    ranks = {"bert": "founder", "cleo": "member"}
    lab.wait_for(lambda: readers(cleo, new["room"]) == ranks, "the new room")
    assert new["room"] not in repr(anna.run_json("rooms"))
    assert new["room"] in repr(bert.run_in_process("say", ROOM, "by habit"))


def with_account(node: NodeProcess, name: str, *more: str) -> Irc:
    add = ("gossipchat", "account", "add", name, "--data", str(node.data_dir))
    assert node.lab.run(*add, stdin="a long password\n").returncode == 0
    proof = b64encode(f"\0{name}\0a long password".encode()).decode()
    return Irc(
        node, name, "CAP REQ sasl", "AUTHENTICATE PLAIN", f"AUTHENTICATE {proof}", *more
    )


def test_by_irc_only_the_account_that_was_invited_has_the_room(lab: Lab) -> None:
    home, shared = people(lab, 2, "--irc", "tcp:0")
    modern = "CAP REQ :draft/chathistory draft/message-redaction message-tags"
    anna = Irc(home, "anna")
    anna.send(
        "JOIN &family", "TOPIC &family :hushed topic", "PRIVMSG &family :hushed 1"
    )
    anna.send("INVITE dora@bert &family history")
    dora, emil = (with_account(shared, name, modern) for name in ("dora", "emil"))
    dora.hears("INVITE dora &family")
    dora.send("JOIN &family")
    dora.hears("hushed topic", "TOPIC &family")
    dora.hears("hushed 1", "CHATHISTORY LATEST &family * 9")
    dora.hears("@anna dora")
    dora.hears("&family +ins", "MODE &family")
    dora.send("PRIVMSG &family :hushed 2")
    anna.hears("hushed 2")
    ids = {row["text"]: row["id"] for row in home.history(ROOM)}
    home.run_json("edit", ids["hushed 1"], "hushed one")
    dora.hears("* hushed one")
    dora.send(f"REDACT &family {ids['hushed 2']}")
    have(lab, [home], "hushed one", "")
    dora.send("NICK doro")
    anna.hears(" NICK ")

    assert "family" not in repr(emil.send("LIST", "WHOIS doro", "NAMES") + emil.heard)
    prying = ("JOIN", "NAMES", "WHO", "TOPIC", "MODE", "INVITE emil")
    told = emil.send(*(f"{one} &family" for one in prying), "PRIVMSG &family :hi")
    told += emil.send("CHATHISTORY LATEST &family * 9")
    assert " 473 " in told[0]
    guessed = ids["hushed 1"]  # ids count up
    pried = emil.send(f"REDACT emil {guessed}")
    emil.hears(" 404 ", f"@+draft/react=x;+draft/reply={guessed} TAGMSG emil")
    pried += [one for one in emil.heard if " 404 " in one]
    assert pried
    assert not [one for one in pried if "family" in one or "anna" in one]
    assert not [one for one in told if "hushed" in one or "anna" in one]
    asked = (["rooms"], ["users"], ["tail"], ["search", "hushed"])
    assert "family" not in repr([shared.run_json(*words) for words in asked])

    dora.send("PART &family")
    assert " JOIN " in dora.send("JOIN &family")[0]
    dora.send("INVITE emil &family")
    emil.hears("353 emil @ &family", "JOIN &family")
    anna.send("MODE &family +m")
    dora.hears("MODE &family +m")
    dora.hears(" 404 ", "PRIVMSG &family :but")
    anna.send("KICK &family doro :enough", "PRIVMSG &family :hushed 3")
    anna.hears("KICK &family doro")
    emil.hears("hushed 3")
    dora.hears(" 473 ", "JOIN &family")
    assert "hushed 3" not in repr(dora.heard)
    emil.send("KICK &family emil")
    anna.hears("No longer a member")
    for client in (anna, dora, emil):
        client.leave()


@pytest.mark.xdist_group("browser")
@pytest.mark.skipif(shutil.which("tmux") is None, reason="there is no tmux")
def test_a_page_and_a_terminal_share_private_rooms(lab: Lab) -> None:
    anna, bert, _ = people(lab, 3, *WEB_UI_OPTIONS)
    with open_browsers(anna) as (page,), closing(Tmux(lab, bert, (100, 30))) as screen:
        page.click("button.private")
        page.type("input[name=room]", "family" + Keys.ENTER)
        page.type("input[name=who]", "bert" + Keys.ENTER)
        screen.wait_for("anna invited you to a private room. Accept with /join &family")
        page.press(Keys.ESCAPE)
        page.wait_for(lambda: page.texts(".lock") == ["🔒 2 members"], "the lock")
        page.say("cake")
        page.wait_for(
            lambda: page.texts(".say [title^='2 of 2']"), "both members have it"
        )
        screen.type("/msg &family psst")
        screen.wait_for("/msg is for direct messages")
        screen.type("/join Family")
        screen.wait_for("Type &family for the private room")
        screen.type("/join &family")
        screen.wait_for("<anna> cake")
        page.say("/edit apple pie")
        screen.wait_for("<anna> apple pie")
        screen.type("tea")
        screen.wait_for("✓")
        screen.type("/edit coffee")
        page.wait_for(lambda: "coffee" in page.messages, "the correction")
        screen.type("/redact")
        page.wait_for(lambda: "taken back" in page.messages, "it is taken back")
        page.say("/mode +m")
        screen.wait_for("set mode +m")
        screen.type("/search pie")
        screen.wait_for("&family <anna> apple pie")
        screen.press("Enter")
        page.open()
        page.wait_for(
            lambda: "apple pie" in page.messages and page.texts(".lock"), "history"
        )
        page.click("header .find")
        page.type("input[type=search]", "apple")
        page.wait_for(lambda: "apple pie" in page.texts("#choices")[0], "it is found")
        page.press(Keys.ENTER)
        page.wait_for(lambda: not page.texts("dialog"), "the finder is closed")
        page.click(".lock")
        page.type(".remove", Keys.ENTER)
        screen.press("End")
        screen.wait_for("You were removed from &family")
        page.click("dialog form[method] button")

        screen.type("/private club")
        screen.wait_for("&club 🔒 1")
        screen.type("before anna")
        screen.wait_for("<bert> before anna")
        screen.type("/invite anna history")
        page.wait_for(lambda: "invited" in page.texts(".rooms")[0], "the invitation")
        page.say("/join club")
        page.wait_for(
            lambda: "bert has invited you" in page.texts(".standing")[0], "by whom"
        )
        page.wait_for(lambda: "before anna" in page.messages, "the past")
        page.click(".standing .send")
        page.wait_for(lambda: not page.texts(".standing"), "joined")
        screen.type("/leave-private &club")
        page.wait_for(lambda: page.texts(".lock") == ["🔒 1 member"], "bert has left")
        assert not page.console_errors()


@pytest.mark.soak
def test_all_faces_take_back_what_does_not_count_and_offer_to_repeat_it(
    lab: Lab,
) -> None:
    anna, bert, cleo, dan = nodes = people(lab, 4, *WEB_UI_OPTIONS, "--irc", "tcp:0")
    found(anna, bert, cleo)
    lab.wait_for_each([bert, cleo], lambda node: len(readers(node)) == 3, "invited")
    for node in nodes[1:]:
        node.kill()
    anna.run_json("kick", ROOM, "bert")
    anna.kill()
    for node in nodes[1:]:
        node.restart()
    with open_browsers(cleo) as (page,), closing(Tmux(lab, cleo, (120, 30))) as screen:
        irc = Irc(cleo, "cleo", "CAP REQ :draft/message-redaction message-tags")
        irc.send("JOIN &family")
        screen.wait_for("&family")
        screen.type("/join &family")
        page.say("/join &family")
        bert.run_json("invite-to", ROOM, "dan")
        id = bert.say("too late", ROOM)
        screen.wait_for("too late")
        page.wait_for(lambda: "too late" in page.messages, "the line")
        anna.restart()
        irc.hears(f"REDACT &family {id}")
        irc.hears("to repeat it: /invite dan")
        irc.leave()
        screen.wait_for("To redo this: /invite dan")
        lab.wait_for(lambda: "too late" not in repr(screen.rows), "it is gone")
        assert "To redo this: gossipchat invite-to" in repr(
            cleo.run_in_process("room", ROOM)
        )
        page.wait_for(lambda: "too late" not in page.messages, "it is gone")
        page.wait_for(lambda: "1 change undone" in page.texts(".lock")[0], "the offer")
        page.click(".lock")
        page.type("dialog li .link", Keys.ENTER)
        lab.wait_for(lambda: "dan" in readers(anna), "it is repeated")
        page.click("dialog summary")
        page.click("input[value^=dan]")
        page.click("dialog details .act")
        lab.wait_for(
            lambda: "&family~" in repr(dan.run_json("rooms")), "it is made again"
        )
