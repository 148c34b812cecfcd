"""What callers give is checked before anything happens; watchers are called back."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest

from gossipchat.errors import UsageError
from gossipchat.node.calls import Signal, Watchers, public
from tests.shell.node.builders import logging_failures


@public
def call(
    name: str = "",
    payload: bytes = b"",
    seeds: Sequence[str] = (),
    tags: Mapping[str, str] | None = None,
    seconds: float = 1.0,
    watcher: Callable[[int], None] = lambda number: None,
    keyring: Sequence[str] | Path | None = None,
    is_open: bool = False,
) -> str:
    return "done"


async def sleeper(number: int) -> None:
    """Nobody would await it."""


@pytest.mark.parametrize(
    ("argument", "right", "wrong"),
    [
        ("name", ["web"], [b"web"]),
        ("payload", [b""], ["text", {"a": 1}, 5]),
        ("seeds", [("a", "b")], ["127.0.0.1:7946", [7946]]),
        ("tags", [{"http": "80"}, None], [{"http": 80}, {1: "x"}, [("a", "b")]]),
        ("seconds", [2], ["1", True, float("nan")]),
        ("watcher", [print], [None, sleeper]),
        ("keyring", [Path("keyring.json")], [[b"key"]]),
        ("is_open", [True], [1]),
    ],
)
def test_the_signature_decides(argument: str, right: Any, wrong: Any) -> None:
    assert {call(**{argument: value}) for value in right} == {"done"}
    for value in wrong:
        with pytest.raises(UsageError, match=f"^call: {argument} is .*, but "):
            call(**{argument: value})


def test_keys_stay_out_of_what_an_error_prints() -> None:
    """It may end up in a log."""
    with pytest.raises(UsageError, match="keyring is str, but"):
        call(keyring="AAECAwQFBgcICQoLDA0ODw==")


def test_an_unknown_argument_is_a_type_error_as_everywhere() -> None:
    """Python says it best."""
    with pytest.raises(TypeError, match="nonsense"):
        call(nonsense=1)  # type: ignore[call-arg]


def test_each_watcher_hears_until_it_stops_though_one_raises() -> None:
    changed, seen = list[int](), list[int]()
    watchers: Watchers[int] = Watchers(lambda: changed.append(len(watchers)))
    stops = watchers.add(list[int]().remove), watchers.add(seen.append)
    with logging_failures(ValueError, ValueError):
        watchers.tell(1)
        watchers.tell(2)
    for stop in 2 * stops:
        stop()
    watchers.tell(3)
    assert (seen, changed) == ([1, 2], [1, 0])


def test_a_watcher_that_an_earlier_one_has_stopped_hears_nothing() -> None:
    watchers: Watchers[str] = Watchers()
    watchers.add(lambda _: stop())
    stop: Callable[[], None] = watchers.add(pytest.fail)
    watchers.tell("it was called")


def test_thousands_may_wait_for_a_signal_again_when_it_has_come() -> None:
    signal, got = Signal[int](), list[int]()
    for _ in range(2000):
        signal.wait().addCallback(lambda _: signal.wait()).addCallback(got.append)
    signal.fire(1)
    assert got == [1] * 2000
