"""Lines, and what else can be said: on real nodes, seen from the others."""

from pathlib import Path

import pytest

from gossipchat.errors import RateLimitError
from tests.e2e.harness import Lab

pytestmark = pytest.mark.processes


def test_edits_redactions_and_reactions_are_seen_and_found_by_all(lab: Lab) -> None:
    """All nodes show the same; only who said a line may change it."""
    anna, ben = lab.cluster("anna", "ben")
    one, two = anna.say("helo"), anna.say("oops")
    anna.run_json("edit", one, "hello")
    assert anna.run_json("redact", two, "--token=t") == anna.run_json(
        "redact", two, "--token=t"
    )
    lab.wait_for(lambda: "helo" in ben.texts(), "ben has the line")
    ben.run_json("react", one, "\N{THUMBS UP SIGN}", "--nick", "benny")

    def same() -> bool:
        rows = [node.comparable_history() for node in (anna, ben)]
        return rows[0] == rows[1] and "reactions" in rows[0][0]

    lab.wait_for(same, "both show the same")
    shown, taken_back = ben.history()
    assert (shown["text"], shown["edited"]) == ("helo", "hello")
    assert shown["reactions"] == {"\N{THUMBS UP SIGN}": ["benny"]}
    assert (taken_back["text"], taken_back["redacted"]) == ("", True)
    for node in (anna, ben):
        assert [row["id"] for row in node.run_json("search", "hello")] == [one]
        assert (
            node.run_json("search", "oops")
            == node.run_json("search", "hello", "you")
            == []
        )
    for words in (["edit", one, "mine"], ["redact", one]):
        assert ben.run_cli(*words).returncode == 1


def test_a_private_message_reaches_who_was_away_though_its_author_is_gone(
    lab: Lab,
) -> None:
    """Sealed, kept by a third node, which can read neither it nor that it is one."""
    anna, ben, cleo = lab.cluster("anna", "ben", "cleo")
    lab.wait_for(
        lambda: anna.run_in_process("say", "@cleo", "hi").returncode == 0,
        "cleo is known",
    )
    assert cleo.stop() == 0
    id = anna.say("the key is under the mat", "@cleo")
    lab.wait_for(lambda: "ben" in anna.run_json("receipt", id)[0]["have"], "ben has it")
    anna.kill()
    cleo.restart()
    lab.wait_for(lambda: len(cleo.history("@anna")) == 2, "cleo has it")
    row = cleo.history("@anna")[-1]
    assert (row["text"], row["kind"]) == ("the key is under the mat", "private")
    assert row["room"].startswith("@")
    assert ben.run_json("tail") == []
    assert ben.run_json("search", "mat") == []
    assert ben.stop() == 0
    files = filter(Path.is_file, ben.data_dir.rglob("*"))
    assert not any(b"under the mat" in path.read_bytes() for path in files)


def test_a_flood_is_refused_and_nothing_else(lab: Lab) -> None:
    """Three at once, one a second; another user goes on, and `say -` waits."""
    anna = lab.start(
        "anna", *lab.config_option("[chat]\nsay_burst = 3\nsay_rate = 1\n")
    )

    with anna.connect() as door, pytest.raises(RateLimitError, match="too fast"):
        for _ in range(20):  # a command for each could be slow enough to pass
            door.request("say", room="lobby", text="again", nick="hasty")
    anna.say("somebody else")
    anna.say_many("1234567", "--nick=patient", "ops")
    assert anna.texts("ops") == [*"1234567"]


@pytest.mark.daily
def test_a_line_said_on_any_is_shown_on_all_once_in_its_room(lab: Lab) -> None:
    """Two equal texts are two messages; `lobby` and `#lobby` are one room."""
    nodes = lab.cluster("anna", "ben", "cleo")
    watching = [node.follow("tail", "lobby", "--since", "0") for node in nodes]
    nodes[0].say("out there", "garden")
    said = [node.say("ok", room) for room in ("lobby", "#lobby") for node in nodes]
    lab.wait_for_texts(nodes, *["ok"] * 6)
    lab.wait_for_each(watching, lambda seen: len(seen.rows) >= 6, "all is shown")
    for seen in watching:
        assert sorted(row["id"] for row in seen.rows) == sorted(said)
    lab.wait_for(lambda: nodes[1].texts("garden") == ["out there"], "the garden's line")
    assert {row["room"] for row in nodes[1].run_json("rooms")} == {"#lobby", "#garden"}
