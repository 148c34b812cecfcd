"""What the demo's page asks for, and who is refused."""

import json
from collections.abc import Iterator
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from gossipchat.demo.page import DemoPage


@pytest.fixture
def page() -> Iterator[DemoPage]:
    serving = DemoPage()
    serving.state = {"hint": "Now heal it"}
    yield serving
    serving.end()


def asked(page: DemoPage, path: str, key: str, pressed: object = None) -> bytes:
    """What *path* is answered to somebody with *key*."""
    root = page.address.partition("#")[0]
    body = None if pressed is None else json.dumps(pressed).encode()
    request = Request(root + path, body, {"X-Demo-Key": key})  # noqa: S310
    with urlopen(request) as answer:  # noqa: S310
        given: bytes = answer.read()
        return given


def test_a_browser_sees_the_state_and_presses_keys(page: DemoPage) -> None:
    assert b"<title>gossipchat demo</title>" in asked(page, "", "")
    assert json.loads(asked(page, "state", page.key)) == page.state
    asked(page, "press", page.key, {"key": "k", "node": "anna"})
    assert page.pressed.get_nowait() == ("k", "anna")


@pytest.mark.parametrize("path", ["state", "press"])
def test_without_the_key_nothing_is_seen_or_pressed(page: DemoPage, path: str) -> None:
    pressed = {"key": "k", "node": "anna"} if path == "press" else None
    with pytest.raises(HTTPError, match="403"):
        asked(page, path, "wrong", pressed)
    assert page.pressed.empty()


@pytest.mark.parametrize("pressed", [7, {}, {"key": "k"}, ["k", "anna"]])
def test_nonsense_presses_nothing(page: DemoPage, pressed: object) -> None:
    with pytest.raises(HTTPError, match="400"):
        asked(page, "press", page.key, pressed)
    assert page.pressed.empty()
