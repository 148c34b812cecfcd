"""Invitations: one line, made here and taken there."""

from functools import partial
from pathlib import Path

import pytest

from gossipchat.errors import RefusedError, UsageError
from gossipchat.membership.events import Member, Status
from gossipchat.node.data_dir import read_keyring
from gossipchat.node.invites import ALL_INTERFACES, InviteManager
from gossipchat.tap import build_settings
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.keyring import KeyRing

KEY = bytes(range(32))
LINE = "gossipchat:10.0.0.2:7946/AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8"


def node(data: Path, key: bytes = b"", hosts: str = "", **typed: str) -> InviteManager:
    """It knows members at *hosts*, called so. A restart leaves a file."""
    members = [
        Member(NodeName(host), Address(host, 1), Status.ALIVE, 1, AuthorKey(KEY))
        for host in hosts.split()
    ]
    read = partial(build_settings, {"data": str(data), **typed}, {})
    ring = KeyRing([key]) if key else None
    return InviteManager(read(), read, ring, members.copy, (data / "restarted").touch)


@pytest.mark.parametrize(("label", "size"), [("", 16), ("work", 24), ("ä %2/", 32)])
def test_who_accepts_has_all_at_the_next_start(
    tmp_path: Path, label: str, size: int
) -> None:
    """However the line was wrapped. Who invites comes first, then two others."""
    hosts = "127.0.0.1 10.0.0.1 10.0.0.2 10.0.0.3 fd00::1"
    host = node(tmp_path, KEY[:size], hosts, listen="[::]:1", label=label)
    line = host.create("fd00::1")
    (tmp_path / "network.json").write_text('{"label": "of before", "later": [1]}')
    node(tmp_path).accept(f" {line[:30]}\n  {line[30:]}\n")
    assert (tmp_path / "restarted").exists()
    settings = node(tmp_path).settings
    assert settings.seeds == (("fd00::1", 1), ("10.0.0.1", 1), ("10.0.0.2", 1))
    assert (settings.listen, settings.label) == ((ALL_INTERFACES, 7946), label)
    assert read_keyring(tmp_path / "keyring.json", True).keys == (KEY[:size],)
    assert node(tmp_path, listen="[::1]:7").settings.listen == ("::1", 7)


def test_what_is_refused_changes_nothing(tmp_path: Path) -> None:
    for line in "", "hi", LINE[1:], LINE[:24], LINE[:-9], "gossipchat:/", LINE + "/%ff":
        with pytest.raises(UsageError, match="paste the whole line"):
            node(tmp_path).accept(line)
    for call, why in (
        (partial(node(tmp_path).create, "zoe"), "this machine alone"),
        (node(tmp_path, hosts="a b").open, "other members and no key"),
        (partial(node(tmp_path, hosts="a b").accept, LINE), "other members and no key"),
        (partial(node(tmp_path, b"x" * 16).accept, LINE), "another cluster"),
        (node(tmp_path, listen="127.0.0.1:7000").open, "started with --listen"),
        (partial(node(tmp_path, seed="a:1").accept, LINE), "started with --seed"),
        (partial(node(tmp_path, label="x").accept, LINE), "started with --label"),
    ):
        with pytest.raises(RefusedError, match=why):
            call()
    assert list(tmp_path.iterdir()) == []
