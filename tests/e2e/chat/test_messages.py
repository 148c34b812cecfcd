"""Tests for sending, editing, redacting and reacting to messages across nodes."""

from pathlib import Path

import pytest

from testbed.lab import Lab

pytestmark = pytest.mark.processes


def test_changes_to_a_message_replicate_to_every_node(
    lab: Lab,
) -> None:
    """
    After edits, redactions and reactions, both nodes show the same history and search
    is up to date. Only the author can edit or redact a message.
    """
    anna, ben = lab.cluster("anna", "ben")
    edited_id = anna.say("helo")
    redacted_id = anna.say("oops")
    anna.run_json("edit", edited_id, "hello")
    # Repeating a request with the same token returns the original result.
    redaction = anna.run_json("redact", redacted_id, "--token=t")
    assert anna.run_json("redact", redacted_id, "--token=t") == redaction
    lab.wait_for(lambda: edited_id in ben.ids(), "ben has the message")
    ben.run_json("react", edited_id, "\N{THUMBS UP SIGN}", "--nick", "benny")

    def histories_match() -> bool:
        histories = [node.comparable_history() for node in (anna, ben)]
        return histories[0] == histories[1] and "reactions" in histories[0][0]

    lab.wait_for(histories_match, "both nodes have the same history")
    edited, redacted = ben.history()
    assert (edited["text"], edited["edited"]) == ("hello", True)
    (reaction,) = edited["reactions"]
    assert (reaction["emoji"], reaction["nicks"]) == ("\N{THUMBS UP SIGN}", ["benny"])
    assert (redacted["text"], redacted["redacted"]) == ("", True)

    for node in (anna, ben):
        assert [row["id"] for row in node.run_json("search", "hello")] == [edited_id]
        assert node.run_json("search", "oops") == []
        assert node.run_json("search", "hello", "you") == []

    for args in (["edit", edited_id, "mine"], ["redact", edited_id]):
        assert ben.run_cli(*args).returncode == 1


@pytest.mark.promise("durability")
def test_direct_message_reaches_offline_recipient_after_its_author_crashes(
    lab: Lab,
) -> None:
    """Ben's node stores and relays the encrypted message but cannot read it."""
    anna, ben, cleo = lab.cluster("anna", "ben", "cleo")
    lab.wait_for(
        lambda: anna.run_in_process("say", "@cleo", "hi").returncode == 0,
        "anna can send direct messages to cleo",
    )

    lab.wait_for_nicks([cleo], "anna")
    assert cleo.stop() == 0
    message_id = anna.say("the key is under the mat", "@cleo")
    lab.wait_for(
        lambda: "ben" in anna.run_json("receipt", message_id)[0]["have"],
        "ben has the message",
    )
    anna.kill()

    cleo.restart()
    lab.wait_for(lambda: len(cleo.history("@anna")) == 2, "cleo has the message")
    row = cleo.history("@anna")[-1]
    assert (row["text"], row["kind"]) == ("the key is under the mat", "say")
    assert row["room"] == "@anna"

    assert ben.run_json("tail") == []
    assert ben.run_json("search", "mat") == []
    assert ben.stop() == 0
    files = filter(Path.is_file, ben.data_dir.rglob("*"))
    assert not any(b"under the mat" in path.read_bytes() for path in files)


@pytest.mark.promise("key-holders")
def test_rate_limit_rejects_a_flood_without_affecting_other_users(lab: Lab) -> None:
    """
    The limit is a burst of three messages, then one per second. ``say -`` waits for the
    limit instead of failing.
    """
    anna = lab.start(
        "anna", *lab.config_option("[chat]\nsay_burst = 3\nsay_rate = 1\n")
    )

    with anna.connect() as client:
        hasty = [
            client.send("say", room="lobby", text="again", nick="hasty")
            for _ in range(20)
        ]
        assert "too fast" in client.wait_for_responses(hasty)[-1]["error"]["text"]

    anna.say("somebody else")
    anna.say_many("1234567", "--nick=patient", "ops")
    assert anna.texts("ops") == [*"1234567"]


@pytest.mark.daily
def test_every_node_shows_each_message_once_in_the_right_room(lab: Lab) -> None:
    """
    Sending the same text twice creates two messages. The room name ``lobby`` is short
    for ``#lobby``.
    """
    nodes = lab.cluster("anna", "ben", "cleo")
    followers = [node.follow("tail", "lobby", "--since", "0") for node in nodes]
    nodes[0].say("out there", "garden")
    sent_ids = [node.say("ok", room) for room in ("lobby", "#lobby") for node in nodes]

    lab.wait_for_texts(nodes, *["ok"] * 6)
    lab.wait_for_each(
        followers, lambda follower: len(follower.rows) >= 6, "all messages are shown"
    )
    for follower in followers:
        assert sorted(row["id"] for row in follower.rows) == sorted(sent_ids)
    lab.wait_for(
        lambda: nodes[1].texts("garden") == ["out there"], "the #garden message arrives"
    )
    assert {row["room"] for row in nodes[1].run_json("rooms")} == {"#lobby", "#garden"}
