"""Tests for typed text: slash commands, and keeping private text private."""

import pytest

from gossipchat.api import schema
from gossipchat.api.protocol import JsonObject
from gossipchat.base.errors import RateLimitError
from gossipchat.base.types import PersonId
from gossipchat.cluster.membership.events import Status
from gossipchat.server.api.slash.descriptions import describe_person
from gossipchat.server.api.slash.table import COMMANDS, COMMANDS_BY_NAME
from tests.fakes import FakeNode
from tests.pasted_text import pasted_text
from tests.unit.server.api.builders import InMemoryClient, stall_requests


class Typist(InMemoryClient):
    """
    An API client that types text and switches conversations as the node directs.

    Bob is online in #lobby, where the client starts.
    """

    def __init__(self) -> None:
        self.node = FakeNode()
        self.bob = self.node.add_user("bob", "bob", "lobby")
        super().__init__(self.node)
        self.call("login")
        self.room = self.call("join", room="lobby")["id"]

    def type(self, text: str) -> JsonObject:
        result = self.call("input", room=self.room, text=text)
        self.room = result.get("switch_to", {}).get("id", self.room)
        return result

    def shown(self, text: str) -> str:
        return "\n".join(self.type(text)["lines"])

    def refused(self, text: str) -> str:
        return self.error("input", room=self.room, text=text)

    def texts(self, room: str = "#lobby") -> list[str]:
        return [message["text"] for message in self.items_of("history", room=room)]


@pytest.fixture
def typist() -> Typist:
    return Typist()


@pytest.mark.parametrize(
    ("typed", "sent"),
    [
        ("hello", "hello"),
        ("  indented\n\n    code\n", "  indented\n\n    code"),
        ("//me", "/me"),
        ("/var/log is full", None),
        ("//host/share", "//host/share"),
        ("/* comment */", "/* comment */"),
        ("y/n or w/ help", "y/n or w/ help"),
        ("see https://example.org/query now please", None),
        ("msg received, thanks", None),
        ("/say /msg bob hi", "/msg bob hi"),
        ("/say\n  one\n/two", "  one\n/two"),
        pytest.param("x\n" * 14_000 + "x", None, id="long paste"),
    ],
)
def test_typed_text_is_sent_as_one_message(
    typist: Typist, typed: str, sent: str | None
) -> None:
    assert "sent" in typist.type(typed)

    assert typist.texts() == [sent or typed]


@pytest.mark.parametrize(
    "typed",
    [
        "/mgs bob secret",
        "/dm bob secret",
        "/w bob secret",
        "/msg nobody secret",
        "/msg #lobby secret",
        "/query #lobby secret",
        "/msgbob secret",
        "\\msg bob secret",
        "\\mgs bob secret",
        "\uff0fmsg bob secret",
        "/ msg bob secret",
        " ./msg bob secret",
        "msg bob secret",
        "\ufeffmsg @Bob secret",
        "draft/msg bob secret",
        "draft /query bob secret",
        "first line\n/msg bob secret",
        "first line\n \u200b/whatever secret",
        "/me waves /msg bob secret",
        "/me waves\n/msg bob secret",
        "/topic news /msg bob secret",
        "/topic news\nsecret",
        "/away lunch/msg bob secret",
        "/msg bob hi\n/msg alice secret",
        "/msg/bob secret",
        "/DM/bob secret",
        "/var/log /msg bob secret",
        pytest.param("a/b\n" * 2000 + "/msg bob secret", id="too many to check"),
    ],
)
def test_mistyped_or_misplaced_command_is_never_sent(
    typist: Typist, typed: str
) -> None:
    typist.refused(typed)

    assert list(typist.node.stored_messages) == []


@pytest.mark.parametrize(
    "typed",
    [
        "/msg bob secret",
        "/MSG @Bob secret",
        "\ufeff \u00a0/msg bob secret",
        "\n/msg bob\nsecret\n",
        "/query bob secret",
    ],
)
def test_direct_message_reaches_only_its_recipient(typist: Typist, typed: str) -> None:
    typist.type(typed)

    assert typist.texts("@bob") == ["secret"]
    assert typist.texts("#lobby") == []


@pytest.mark.parametrize(
    "failed_switch",
    [
        "/join &unknown",
        "/jion &family",
        "\\join &family",
        "/join a,b",
        "/go nowhere",
        "/query nobody",
        "/query nobody secret",
        "/msg nobody",
        "/msg &family hello",
        "/private #public",
        "/join #garden\nsecret",
    ],
)
def test_first_message_after_a_failed_conversation_switch_is_refused(
    typist: Typist, failed_switch: str
) -> None:
    """
    The user may not have noticed the failure, so the message could reach the wrong
    people. Later messages are sent as usual.
    """
    for text in ("secret", "/say secret", "/me secret"):
        typist.refused(failed_switch)
        assert "still in #lobby" in typist.refused(text)

    typist.type("sent again")
    assert typist.texts() == ["sent again"]


def test_only_a_failed_conversation_switch_blocks_the_next_message(
    typist: Typist,
) -> None:
    """
    Only a failed attempt to switch conversations makes the node refuse the next
    message, and a later successful switch cancels that.
    """
    typist.refused("/join &unknown")
    typist.type("/join garden")
    typist.type("/go lobby")
    typist.node.next_error = RateLimitError("slow down", 1.0)
    typist.refused("/msg bob hi")

    assert "sent" in typist.type("hello")


def test_text_typed_while_a_room_is_being_created_is_refused(typist: Typist) -> None:
    stalled = stall_requests(typist.node)
    assert typist.request(1, "input", room="#lobby", text="/private family") == []

    assert "still switching" in typist.refused("secret")
    assert len(stalled) == 1


def test_private_room_name_without_its_ampersand_is_refused_as_ambiguous(
    typist: Typist,
) -> None:
    typist.type("/private family")

    assert "'&family'" in typist.refused("/join family")
    assert "'&family'" in typist.error("say", room="Family", text="secret")
    assert "'&family'" in typist.error("say", room="family", text="secret", nick="bot")
    assert typist.type("/join #family")["switch_to"]["kind"] == "public"
    assert "#family or &family" in typist.refused("/go family")


def test_edit_may_start_with_a_slash_only_if_the_original_message_did(
    typist: Typist,
) -> None:
    plain = typist.type("hello")["sent"]["id"]
    verbatim = typist.type("/say /etc is a directory")["sent"]["id"]

    typist.error("input", room="#lobby", text="/msg bob secret", editing=plain)
    typist.call("input", room="#lobby", text="/etc is a folder", editing=verbatim)

    assert typist.texts() == ["hello", "/etc is a folder"]


def test_retry_with_the_same_token_sends_once(typist: Typist) -> None:
    for _ in range(2):
        typist.call("input", room="#lobby", text="/msg bob hi", token="t")

    assert typist.texts("@bob") == ["hi"]


def test_edit_react_and_delete_commands_apply_to_the_last_message(
    typist: Typist,
) -> None:
    typist.type("one")
    typist.type("twp")
    typist.node.receive_message("lobby", "bob", "three")

    for command in ("/edit two", "/react +", "/react ! alice"):
        typist.type(command)
    _, two, three = typist.items_of("history", room="#lobby")
    assert (two["text"], two["reactions"][0]["emoji"]) == ("two", "!")
    assert three["reactions"][0]["nicks"] == ["alice"]

    typist.type("/delete")
    typist.type("/redact")
    assert typist.texts() == ["", "", "three"]
    assert "no recent message" in typist.refused("/delete")


def test_go_command_accepts_a_conversation_number_a_name_prefix_or_a_nick(
    typist: Typist,
) -> None:
    typist.type("/join garden")

    names = [
        typist.type(f"/go {to}")["switch_to"]["name"] for to in ("2", "gar", "bob")
    ]

    assert names == ["#lobby", "#garden", "@bob"]


def test_private_room_invitation_is_accepted_by_the_join_command_but_not_by_go(
    typist: Typist,
) -> None:
    bob = InMemoryClient(typist.bob.node)
    bob.call("create_room", room="club", private=True)
    bob.call("invite_to", room="&club", user="alice")

    assert "bob invited you" in typist.shown("/go &club")
    assert "bob invited you" not in typist.shown("/join &club")
    assert "You left &club" in typist.shown("/leave-private &club")


def test_archived_room_is_unlisted_until_it_is_restored(typist: Typist) -> None:
    typist.type("/join typo")
    typist.type("oops")

    assert "/unarchive #typo" in typist.shown("/archive")
    assert "#typo" not in typist.shown("/rooms")
    assert "#typo" in typist.shown("/rooms archived")
    typist.type("/unarchive #typo")
    assert "#typo" in typist.shown("/rooms")


@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        (["/topic news", "/topic"], "Topic: news"),
        (["/topic news", '/t ""', "/topic"], "#lobby has no topic"),
        (["/nick anna"], "known as anna"),
        (["/name Alice Jones", "/who alice"], "alice (Alice Jones) is online"),
        (["/away tea", "/whois alice"], "Away: tea"),
        (["/who"], "Online in #lobby: alice and bob"),
        (["/private a", "/invite bob", "/promote bob", "/who"], "bob, admin"),
        (["/mute", "/ignore bob"], "Muted: #lobby, @bob"),
        (["/mute bob", "/unignore bob"], "No rooms or people"),
        (["/verify bob"], "Safety number of bob"),
        (["/sessions"], "No browsers"),
        (["/private a", "/invite bob history", "/who"], "bob, invited"),
        (["/help"], "/unarchive"),
    ],
)
def test_slash_command_returns_its_output_as_lines_of_text(
    typist: Typist, commands: list[str], expected: str
) -> None:
    for command in commands[:-1]:
        typist.type(command)

    assert expected in typist.shown(commands[-1])


@pytest.mark.parametrize(
    ("typed", "result"),
    [
        (":q", {"action": "quit"}),
        ("/exit", {"action": "quit"}),
        ("/go", {"action": "choose"}),
        ("/people", {"action": "people"}),
        ("/mentions", {"action": "mentions"}),
        ("/search from:bob x", {"action": "search", "argument": "from:bob x"}),
        ("/notify off", {"action": "notify", "argument": "off"}),
        (" \n", {}),
    ],
)
def test_command_that_the_client_must_perform_is_returned_as_an_action(
    typist: Typist, typed: str, result: JsonObject
) -> None:
    assert typist.type(typed) == result


def test_commands_are_listed_and_no_two_share_a_name(typist: Typist) -> None:
    listed = typist.items_of("commands")

    assert [row["name"] for row in listed] == [command.name for command in COMMANDS]
    assert sum(1 + len(row["aliases"]) for row in listed) == len(COMMANDS_BY_NAME)
    assert typist.refused("/kick") == "usage: /kick NICK [REASON]"


def test_who_command_lists_people_on_an_unreachable_node_as_offline(
    typist: Typist,
) -> None:
    typist.node.update_member(FakeNode.make_member("bob", Status.DEAD))

    assert typist.shown("/who") == "Online in #lobby: alice\nOffline: bob"


def test_notify_command_shows_and_sets_the_notification_level_of_a_conversation(
    typist: Typist,
) -> None:
    assert "mentions and replies" in typist.shown("/notify")
    assert "all messages" in typist.shown("/notify all")
    assert "all messages" in typist.shown("/notify")
    assert typist.refused("/notify loud").startswith("usage: /notify [all|")


def test_join_command_refuses_a_second_argument(
    typist: Typist,
) -> None:
    typist.refused("/join team chat")
    assert "#team" not in typist.shown("/rooms")


def test_summary_of_a_topic_change_has_no_markdown(typist: Typist) -> None:
    typist.type("/topic ship **today**")

    summaries = [message.get("summary") for message in typist.items_of("tail")]

    assert "alice changed the topic to: ship today" in summaries


def test_sender_is_told_about_mentions_that_notify_nobody(typist: Typist) -> None:
    assert "lines" not in typist.type("@bob, @here: see `@property`")
    assert typist.shown("@bbo/@channel") == (
        "Sent, but @bbo was not notified (nobody has that nick);"
        " @channel was not notified (use @here to notify everyone)."
    )

    typist.call("create_room", room="&board", private=True)
    sent = typist.call("say", room="&board", text="bob would know")
    assert "warning" not in sent
    for request in ("reply", "edit"):
        warning = typist.call(request, target=sent["id"], text="@bob?")["warning"]
        assert warning == "@bob was not notified (they are not in this conversation)"


def test_read_command_dismisses_one_conversation_or_all(typist: Typist) -> None:
    typist.call("join", room="ops")
    for room in ("lobby", "ops"):
        typist.node.receive_message(room, "bob", "news")

    assert typist.shown("/read") == "Marked #lobby as read."
    assert not typist.items_of("unread", room="lobby")
    assert typist.items_of("unread", room="ops")

    typist.type("/read all")
    assert not typist.items_of("unread", room="ops")


def test_bare_name_means_a_room_before_a_bot_but_not_before_a_person(
    typist: Typist,
) -> None:
    typist.call("say", room="#alerts", text="disk full", nick="alerts")
    typist.type("/join #bob")

    assert typist.type("/go alerts")["switch_to"]["name"] == "#alerts"
    assert typist.type("/go @alerts")["switch_to"]["name"] == "@alerts"
    assert typist.type("/go ale")["switch_to"]["name"] == "#alerts"
    assert "#bob or @bob" in typist.refused("/go bob")
    assert "#alerts or @alerts" in typist.refused("/mute alerts")


@pytest.mark.parametrize("seed", range(20))
def test_pasted_text_is_sent_and_saved_unchanged(typist: Typist, seed: int) -> None:
    first = pasted_text(seed).replace("ben", "bob")
    second = pasted_text(seed + 100).replace("ben", "bob")

    target = typist.type(first)["sent"]["id"]
    assert typist.texts() == [first]
    typist.call("input", room=typist.room, text=second, editing=target)
    assert typist.texts() == [second]


@pytest.mark.parametrize("command", ["/me ", "/edit ", "/edit\n", "/msg bob "])
def test_code_after_a_command_is_not_another_command(
    typist: Typist, command: str
) -> None:
    code = "```\n/build\n/msg bob hi\n```"
    typist.type("first")

    typist.type(command + code)

    assert typist.texts("@bob" if "/msg" in command else "#lobby")[-1] == code


@pytest.mark.parametrize(
    "text", ["```\na\n```\n/msg bob secret", "`a` /msg bob `secret`", "./msg bob `a`"]
)
def test_command_next_to_code_is_still_refused(typist: Typist, text: str) -> None:
    assert "looks like a command" in typist.refused(text)


def test_unfenced_script_may_have_a_path_on_a_line_of_its_own(typist: Typist) -> None:
    script = "set -e\n/build\n  /opt\necho done"

    typist.type(script)

    assert typist.texts() == [script]
    for line in ("/part", "/dm", "/mesg bob secret"):
        assert "line 2 looks like a command" in typist.refused(f"set -e\n{line}")


@pytest.mark.parametrize(
    "text",
    [
        *("ok /msg bob secret", ".msg bob secret", "msg bob secret", "/dm nobody hi"),
        *("/mgs nobody hi", "/mssg nobody hi", "/msgbob hi", "/tell bob: secret"),
        *("/jion ops", "/enter #ops", "see\n/msg bob hi", "/var is /msg bob secret"),
    ],
)
def test_caption_that_looks_like_a_command_is_refused(
    typist: Typist, text: str
) -> None:
    assert "looks like a command" in typist.error("caption", text=text)


def test_msg_with_another_key_for_its_slash_is_refused(typist: Typist) -> None:
    assert "sent" in typist.type(".msg files need Outlook")
    assert "looks like a command" in typist.refused(".msg bob secret")


def test_whois_counts_the_sign_in_links_after_the_first() -> None:
    for count, links in ((2, "a new sign-in link"), (3, "2 new sign-in links")):
        wren = schema.PersonInfo(
            id=PersonId("1"),
            nick="wren",
            handle="wren",
            conversation=schema.ConversationId("@1"),
            admin_sign_ins=count,
        )
        assert f"  Admins have created {links} for them." in describe_person(wren)


def test_history_can_include_what_closed_or_reopened_a_room(typist: Typist) -> None:
    for text in ("/join #ops", "hello", "/archive", "/unarchive #ops"):
        typist.type(text)

    *_, archived, restored = typist.items_of("history", room="#ops", room_changes=True)

    assert archived["summary"].endswith("archived the room")
    assert restored["summary"].endswith("restored the room")
    assert typist.texts("#ops") == ["hello"]


def test_caption_may_have_paths_and_code(typist: Typist) -> None:
    paths = ("/var is full", "/root too", "/var/log", "df:\n/home is full")
    for text in (*paths, "`/msg bob hi`", "```\n/msg bob hi\n```"):
        assert typist.call("caption", text=text) == {"text": text}
    assert typist.call("caption", text="/say /msg bob hi") == {"text": "/msg bob hi"}


def test_unchanged_edit_does_not_mark_the_message(typist: Typist) -> None:
    target = typist.type("hello")["sent"]["id"]

    typist.type("/edit hello")
    typist.call("input", room=typist.room, text="hello\n", editing=target)

    assert not typist.items_of("history", room="#lobby")[0].get("edited")
