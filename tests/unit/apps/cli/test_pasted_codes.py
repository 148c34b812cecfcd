"""Tests for reading a code as it arrives from a mail program or a saved file."""

import io

import pytest

from gossipchat.apps.cli.commands.invites import read_code
from gossipchat.base.types import Address
from gossipchat.chat.team.joining.join_code import SECRET_BYTES, JoinCode
from gossipchat.cluster.wire.frames import FINGERPRINT_BYTES

CODE = JoinCode(
    inviter=bytes(FINGERPRINT_BYTES),
    secret=bytes(range(SECRET_BYTES)),
    addresses=(Address("192.0.2.1", 7946),),
)
TEXT = CODE.format()


class Terminal(io.TextIOWrapper):
    def isatty(self) -> bool:
        return True


@pytest.mark.parametrize(
    "content",
    [
        f"{TEXT[:72]}\r\n{TEXT[72:]}\r\n".encode(),
        f"\n> {TEXT[:30]}\n>\n> {TEXT[30:60]}\n\n> {TEXT[60:]}\n\nBye, Anna".encode(),
        TEXT.upper().encode("utf-8-sig"),
        f"{TEXT[:40]}\r\n{TEXT[40:]}\r\n".encode("utf-16"),
        f"```\n{TEXT[:6]}-\n{TEXT[6:]}\n```\n".encode(),
    ],
    ids=["wrapped", "quoted", "capitals", "utf-16", "fenced"],
)
def test_piped_code_is_read_however_it_was_saved(
    monkeypatch: pytest.MonkeyPatch, content: bytes
) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(content)))

    assert JoinCode.parse(read_code("Code")) == CODE


@pytest.mark.parametrize(
    ("last_line", "expected"), [(TEXT[72:], TEXT), ("", TEXT[:72])]
)
def test_typed_code_ends_when_it_is_whole_or_at_an_empty_line(
    monkeypatch: pytest.MonkeyPatch, last_line: str, expected: str
) -> None:
    keys = io.BytesIO(f"{TEXT[:72]}\n{last_line}\nyes\n".encode())
    monkeypatch.setattr("sys.stdin", Terminal(keys))

    assert read_code("Code") == expected
    assert keys.read() == b"yes\n"
