"""Nodes of `--no-chat` among others, as somebody runs them."""

from os import urandom

import pytest

from tests.e2e.faults.test_killed import KNOWN_S
from tests.e2e.harness import Lab, NodeProcess

pytestmark = pytest.mark.processes

LINES = 6500
LINE_BYTES = 8000
"""Of each, so 52 MB are said."""
AT_ONCE = 100


def half_without_chat(lab: Lab) -> tuple[list[NodeProcess], list[NodeProcess]]:
    """Three with, three without; all see all."""
    first = lab.start("anna")
    seed = ("--seed", first.address)
    talking = [first, *(lab.start(name, *seed) for name in ("ben", "cleo"))]
    silent = [lab.start(name, *seed, "--no-chat") for name in ("web-1", "web-2", "db")]
    lab.wait_for(
        lambda: all(len(one.names("alive")) == 6 for one in talking + silent),
        "all see all",
    )
    return talking, silent


def test_who_has_no_chat_keeps_nothing_that_is_said(lab: Lab) -> None:
    """To say something there is refused, with the option's name."""
    talking, silent = half_without_chat(lab)
    refused = silent[0].run_in_process("say", "lobby", "hello")
    assert (refused.returncode, "--no-chat" in refused.stderr) == (1, True)
    text = urandom(LINE_BYTES // 2).hex()
    with talking[0].connect() as client:
        for first in range(0, LINES, AT_ONCE):
            nicks = [f"n{number}" for number in range(first, first + AT_ONCE)]
            client.wait_for_responses(
                [client.send("say", room="lobby", text=text, nick=one) for one in nicks]
            )
    lab.wait_for(
        lambda: all(one.run_json("status")[0]["entries"] > LINES for one in talking),
        "those with chat have it",
        120,
    )
    for node in silent:
        files = {path.name: path.stat().st_size for path in node.data_dir.iterdir()}
        assert set(files) == {"lock", "identity.json", "members.json", "api.sock"}
        assert sum(files.values()) < 10_000


def test_a_killed_process_of_either_kind_is_known_to_all_at_once(lab: Lab) -> None:
    """Those with chat and those without tell each other."""
    talking, silent = half_without_chat(lab)
    for victim in (talking.pop(), silent.pop()):
        seen = [node.follow("members") for node in talking + silent]
        lab.wait_for_each(seen, lambda one: len(one.rows) >= 6, "all are followed")
        victim.kill()
        lab.wait_for_each(
            seen,
            lambda one: any(
                (row["name"], row["status"]) == (victim.name, "dead")  # noqa: B023
                for row in one.rows
            ),
            f"all know that {victim.name} was killed",
            KNOWN_S,
        )
