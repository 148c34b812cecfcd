"""Tests for commands in a pipeline: streaming input, following and early exits."""

from dataclasses import replace

import msgspec
import pytest

from gossipchat.apps.cli.parameters import clean_text
from gossipchat.base.errors import RefusedError
from gossipchat.chat.model.entries import MAX_TEXT_BYTES
from gossipchat.server.api.chat_api import ChatApi
from gossipchat.server.socket import SocketFrontend
from tests.fakes import CHAT_CONFIG, FakeNode
from tests.reactors import reactor
from tests.unit.apps.cli.builders import run_on, start_on
from tests.unit.server.api.builders import numbered_texts
from tests.unit.server.conftest import ServedNode


def stored_texts(served: ServedNode) -> list[str]:
    return [message.text for message in served.node.stored_messages]


def stored_ids(served: ServedNode) -> list[str]:
    return [str(message.id) for message in served.node.stored_messages]


# --- Sending standard input -----------------------------------------------------------


@pytest.mark.full
async def test_say_sends_each_input_line_without_waiting_for_the_next(
    served: ServedNode,
) -> None:
    command = start_on(served, "say", "lobby", "-", "--json")

    for number in (1, 2, 3):
        command.write(f"line {number}\n")
        await command.wait_for_lines(number)
    command.transport.closeStdin()

    assert await command.ended == 0
    assert stored_texts(served) == ["line 1", "line 2", "line 3"]
    assert [row["id"] for row in command.rows] == stored_ids(served)


@pytest.mark.full
async def test_say_takes_nothing_in_code_for_a_command(served: ServedNode) -> None:
    block = ["```", "/msg bob shown", "```"]
    whole = start_on(served, "say", "lobby", "\n".join(block))
    assert await whole.ended == 0

    piped = start_on(served, "say", "lobby", "-")
    piped.write("\n".join([*block, "/msg bob secret"]))
    piped.transport.closeStdin()

    assert await piped.ended == 1
    assert stored_texts(served) == ["\n".join(block)] * 2


@pytest.mark.full
async def test_say_keeps_code_in_its_block_without_waiting_for_the_end(
    served: ServedNode,
) -> None:
    whole = "see: ```yaml\n- @bob\n\n \t\n\u200b\n  - **a**\n```"
    long = "x" * (MAX_TEXT_BYTES // 2)
    command = start_on(served, "say", "lobby", "-", "--json")

    command.write(f"{whole}\n```sh\n@bob\n")
    await command.wait_for_lines(2)
    command.write(f"{long}\n{long}\n")
    await command.wait_for_lines(4)
    command.write("```\nafter\n```")
    command.transport.closeStdin()

    assert await command.ended == 0
    parts = ["```sh\n@bob", f"```\n{long}", f"```\n{long}"]
    assert stored_texts(served) == [whole, *parts, "after", "```"]


@pytest.mark.parametrize("block", ["```\necho a\necho b", "```\necho a\n```"])
async def test_say_sends_a_block_without_a_final_newline_as_one_message(
    served: ServedNode, block: str
) -> None:
    command = await run_on(served, "say", "lobby", "-", stdin=block)

    assert command.status == 0
    assert stored_texts(served) == [block]


@pytest.mark.full
async def test_say_keeps_the_blank_lines_where_it_splits_a_block(
    served: ServedNode,
) -> None:
    """The block is split by pauses in the input, and by the size of a message."""
    long = "x" * (MAX_TEXT_BYTES - 10)
    pieces = ["```\na\n\n", "\nb\n \n", f"{long}\n" + "\n" * 20 + "c\n", "\n```"]
    command = start_on(served, "say", "lobby", "-", "--json")

    for piece, sent in zip(pieces, (1, 2, 4, 4), strict=True):
        command.write(piece)
        await command.wait_for_lines(sent)
    command.transport.closeStdin()

    assert await command.ended == 0
    code = [text[4:].removesuffix("\n```") for text in stored_texts(served)]
    assert "\n".join(code) == "".join(pieces)[4:-4]


@pytest.mark.full
async def test_say_sends_a_long_input_in_order_and_skips_blank_lines(
    served: ServedNode,
) -> None:
    """The input exceeds the pipelining window and has no final newline."""
    texts = numbered_texts(2000)

    command = await run_on(
        served, "say", "lobby", "-", "--json", stdin="\n  \n\n".join(texts)
    )

    assert command.status == 0
    assert stored_texts(served) == texts
    assert [row["id"] for row in command.rows] == stored_ids(served)


async def test_say_without_json_prints_how_many_input_lines_it_sent(
    served: ServedNode,
) -> None:
    command = await run_on(served, "say", "lobby", "-", stdin="one\ntwo\n")

    assert command.lines == ["Sent 2 messages to lobby."]


async def test_say_retries_rate_limited_lines_without_reordering_or_duplicates(
    served: ServedNode, request: pytest.FixtureRequest
) -> None:
    config = replace(CHAT_CONFIG, say_rate=100, say_burst=3)
    earlier_timers = set(reactor.getDelayedCalls())
    node = FakeNode(reactor=reactor, config=config)

    def stop_node() -> None:
        node.driver.stop()
        for timer in set(reactor.getDelayedCalls()) - earlier_timers:
            timer.cancel()

    request.addfinalizer(stop_node)
    await served.replace_node(node)
    texts = numbered_texts(40)

    stdin = "".join(f"{text}\n" for text in texts)
    command = await run_on(served, "say", "lobby", "-", "--json", stdin=stdin)

    await served.frontend.stopService()  # It has to cancel its own timers.
    assert (command.status, len(command.rows)) == (0, 40)
    assert stored_texts(served) == texts


@pytest.mark.full
async def test_say_stops_at_a_refused_line_and_reports_its_number(
    served: ServedNode,
) -> None:
    command = start_on(served, "say", "lobby", "-", "--json")
    command.write("one\n")
    await command.wait_for_lines(1)

    served.node.next_error = RefusedError("you are banned")
    command.write("two\n")

    assert await command.ended == 1
    assert command.error_line == "gossipchat: line 2 was not sent: you are banned"
    assert len(command.rows) == 1


@pytest.mark.full
@pytest.mark.parametrize("args", [("say", "lobby", "-"), ("chat",)])
async def test_piped_text_stops_at_the_first_line_in_another_encoding(
    served: ServedNode, args: tuple[str, ...]
) -> None:
    command = start_on(served, *args)

    command.transport.write("one\r\ngrüße\r\nthree\r\n".encode("cp1252"))
    command.transport.closeStdin()

    assert await command.ended == 1
    assert "was not sent: it is not valid UTF-8" in command.error_line
    assert stored_texts(served) == ["one"]


@pytest.mark.full
@pytest.mark.parametrize(
    ("args", "encoding"), [(("say", "lobby", "-"), "utf-16"), (("chat",), "utf-8-sig")]
)
async def test_piped_text_with_a_byte_order_mark_is_sent_as_it_reads(
    served: ServedNode, args: tuple[str, ...], encoding: str
) -> None:
    command = start_on(served, *args)

    command.transport.write("grüße\r\n\r\naus Köln".encode(encoding))
    command.transport.closeStdin()

    assert await command.ended == 0
    assert stored_texts(served) == ["grüße", "aus Köln"]


@pytest.mark.full
async def test_argument_in_another_encoding_is_refused(served: ServedNode) -> None:
    command = start_on(served, "say", "lobby", "gr\udcfc\udcdfe")

    assert await command.ended == 2
    assert b"not valid UTF-8" in command.errors
    assert stored_texts(served) == []


def test_argument_in_utf8_is_read_even_in_an_ascii_locale() -> None:
    argument = "\ufeffgrüße".encode().decode("ascii", "surrogateescape")

    assert clean_text(None, None, argument) == "grüße"


@pytest.mark.full
async def test_say_rejects_an_overlong_line_without_waiting_for_the_newline(
    served: ServedNode,
) -> None:
    command = start_on(served, "say", "lobby", "-")

    command.write("x" * 100_000)

    assert await command.ended == 1
    assert "line 1 was not sent: it is too long" in command.error_line


# --- Following and exiting early ------------------------------------------------------


@pytest.mark.full
async def test_idle_follow_command_exits_silently_when_its_output_is_closed(
    served: ServedNode,
) -> None:
    """``tail -f | head -1`` must return even if no further message arrives."""
    follower = start_on(served, "tail", "--since", "0", "--follow")
    served.node.receive_message("lobby", "bob", "hello")
    await follower.wait_for_lines(1)

    follower.transport.closeStdout()

    assert await follower.ended == 0
    assert follower.errors == b""


@pytest.mark.full
@pytest.mark.parametrize(
    "args",
    [
        ["tail", "--since", "0"],
        ["history", "lobby"],
        ["members"],
        ["say", "lobby", "-"],
        ["say", "lobby", "-", "--json"],
    ],
    ids=" ".join,
)
async def test_command_exits_silently_when_it_writes_to_a_closed_pipe(
    served: ServedNode, args: list[str]
) -> None:
    # Only tail prints every message, and so has more output than a pipe can buffer.
    for text in numbered_texts(3000 if args[0] == "tail" else 100):
        served.node.receive_message("lobby", "bob", text)

    command = start_on(served, *args)
    command.transport.closeStdout()
    command.write("a line\n" * 100)
    command.transport.closeStdin()

    assert await command.ended == 0
    assert command.errors == b""


@pytest.mark.full
async def test_follow_command_prints_stored_and_new_messages_exactly_once(
    served: ServedNode,
) -> None:
    for text in numbered_texts(300):
        served.node.receive_message("lobby", "bob", text)
    since = str(served.node.stored_messages[99].n)
    follower = start_on(served, "tail", "lobby", "--since", since, "-f", "--json")

    await run_on(served, "say", "lobby", "-", stdin="x\n" * 1000)

    await follower.wait_for_lines(1200)
    assert [row["id"] for row in follower.rows] == stored_ids(served)[100:]
    await follower.interrupt()


@pytest.mark.full
@pytest.mark.promise("restarts")
async def test_follow_command_resumes_without_gaps_or_duplicates_after_a_restart(
    served: ServedNode,
) -> None:
    follower = start_on(served, "tail", "--since", "0", "--follow", "--json")
    served.node.receive_message("lobby", "bob", "before")
    await follower.wait_for_lines(1)

    await served.frontend.stopService()
    served.node.receive_message("lobby", "bob", "during")
    await follower.until(lambda: b"has stopped" in follower.errors)
    served.frontend = SocketFrontend(ChatApi(served.node), served.path, reactor)
    served.frontend.startService()
    await follower.wait_for_lines(2)
    served.node.receive_message("lobby", "bob", "after")
    await follower.wait_for_lines(3)

    assert [row["text"] for row in follower.rows] == ["before", "during", "after"]
    assert await follower.interrupt() == 130
    assert b"replaced" not in follower.errors


@pytest.mark.full
async def test_follow_command_warns_about_a_number_from_a_replaced_database(
    served: ServedNode,
) -> None:
    storage = served.node.storage
    storage.stored = msgspec.structs.replace(storage.stored, first_n=2)
    for text in ("seen", "news"):
        served.node.receive_message("lobby", "bob", text)

    follower = start_on(served, "tail", "--since", "1", "--follow")

    await follower.wait_for_lines(1)
    assert await follower.interrupt() == 130
    assert follower.errors.count(b"repaired or replaced") == 1
