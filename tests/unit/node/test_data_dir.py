"""The data directory: nobody else reads what is secret, and what is kept comes back."""

import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.defer import execute
from twisted.internet.task import Clock, deferLater

from gossipchat.errors import StoreError
from gossipchat.membership.events import (
    ForgetMember,
    KeyTask,
    PersistCounter,
    PersistMember,
)
from gossipchat.node import data_dir
from gossipchat.node.data_dir import (
    KeyringManager,
    MemberFile,
    lock_data_dir,
    read_keyring,
)
from gossipchat.node.settings import NO_DATA_DIR
from gossipchat.store.store import Store
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.keyring import KeyRing, format_key, format_keyring_file
from tests.unit.node.builders import outcome

OLD, NEW = bytes(16), bytes(range(16))
RING = format_keyring_file([OLD]).encode()
BEN = PersistMember(NodeName("b\udcffn"), Address("10.0.0.1", 1), AuthorKey(OLD), 5)
CLEO = PersistMember(NodeName("cleo"), Address("2001:db8::1", 1), None, 9, left=True)


@pytest.fixture(autouse=True)
def careless() -> Iterator[None]:
    """Of a user who lets everybody read, and write, everything."""
    before = os.umask(0)
    yield
    os.umask(before)


def modes(folder: Path) -> set[int]:
    return {file.stat().st_mode & 0o777 for file in folder.iterdir()}


def test_all_is_ours_alone_even_when_it_was_put_back_open(tmp_path: Path) -> None:
    os.close(lock_data_dir(tmp_path))
    data_dir.replace_file(tmp_path / "keyring.json", RING)
    key = data_dir.read_identity(tmp_path).public_key()
    assert modes(tmp_path) == {0o600}
    for _ in range(2):
        store = Store(tmp_path / "gossipchat.db")
        store.open()
        assert data_dir.read_identity(tmp_path).public_key() == key
        read_keyring(tmp_path / "keyring.json", is_ours=True)
        found = modes(tmp_path)
        store.close()
        assert found == {0o600}
        for file in tmp_path.glob("*.*"):
            file.chmod(0o644)


def test_a_key_ring_elsewhere_or_behind_a_link_is_left_open(tmp_path: Path) -> None:
    (tmp_path / "shared").write_bytes(RING)
    (tmp_path / "link").symlink_to("shared")
    read_keyring(tmp_path / "shared", is_ours=False)
    read_keyring(tmp_path / "link", is_ours=True)
    assert modes(tmp_path) == {0o666}


def test_a_broken_key_ring_is_explained_and_not_printed(tmp_path: Path) -> None:
    for text in "", "[]", "{}", "[1]", '["AAAA"]', '["not base64"]', "[" * 100_000:
        (tmp_path / "ring").write_text(text)
        with pytest.raises(StoreError, match=r"ring is no key ring: want .* one\)$"):
            read_keyring(tmp_path / "ring", is_ours=False)


@pytest.mark.parametrize("link", [os.symlink, os.link])
def test_no_secret_is_written_into_what_was_there(tmp_path: Path, link: Any) -> None:
    theirs, secret = tmp_path / "theirs", tmp_path / "secret"
    theirs.touch()
    link(theirs, tmp_path / "secret.new")
    data_dir.replace_file(secret, b"{}")
    assert (theirs.read_text(), secret.read_text()) == ("", "{}")


def test_our_group_may_write_in_the_directory_but_no_others(tmp_path: Path) -> None:
    os.chown(tmp_path, -1, os.getegid())
    tmp_path.chmod(0o775)
    os.close(lock_data_dir(tmp_path))
    tmp_path.chmod(0o757)
    with pytest.raises(StoreError, match=r"chmod go-w .*--data DIR"):
        lock_data_dir(tmp_path)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a directory away")
def test_a_directory_of_another_user_is_refused(tmp_path: Path) -> None:
    """Its owner can replace all that is in it."""
    os.chown(tmp_path, 65534, 65534)
    with pytest.raises(StoreError, match=r"another user's.*chown"):
        lock_data_dir(tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_keys_are_kept_before_they_are_used_one_task_a_time(tmp_path: Path) -> None:
    clock, ring, path = Clock(), KeyRing([OLD]), tmp_path / "keyring.json"
    path.symlink_to("real.json")
    used: list[object] = []
    slowly = partial(deferLater, clock, 1)
    keeper = KeyringManager(ring, path, slowly, lambda: used.append(ring.keys))
    for task in ("install", NEW), ("use", NEW), ("remove", OLD):
        done = outcome(keeper.perform(KeyTask(7, *task)))
    assert ring.keys == (OLD,)
    for keys in (OLD, NEW), (NEW, OLD), (NEW,):
        clock.advance(1)
        assert used.pop() == read_keyring(path, False).keys == keys
    assert (done[0].task, done[0].ok, done[0].primary) == (7, True, format_key(NEW))
    assert path.is_symlink() and modes(tmp_path) == {0o600}


@pytest.mark.parametrize(
    ("operation", "key", "why"),
    [
        ("list", None, ""),
        ("install", OLD, ""),
        ("use", OLD, ""),
        ("use", NEW, "install it first"),
        ("remove", OLD, "primary"),
        ("install", b"short", "16, 24 or 32"),
        ("install", NEW, "/nowhere/ring: No such file"),
    ],
)
def test_keys_that_stay_as_they_are(operation: str, key: bytes, why: str) -> None:
    keeper = KeyringManager(KeyRing([OLD]), Path("/nowhere/ring"), execute, pytest.fail)
    (done,) = outcome(keeper.perform(KeyTask(7, operation, key)))
    assert (done.ok, done.keys) == (not why, (format_key(OLD),))
    assert why in done.message
    keeper.ring = None
    (done,) = outcome(keeper.perform(KeyTask(7, operation, key)))
    assert not done.ok and "no key ring" in done.message


def test_members_are_kept_in_a_moment_and_counters_at_once(tmp_path: Path) -> None:
    """Over a damaged file. Who was alive last comes first."""
    (tmp_path / "members.json").write_text('{"members": [{"name"')
    reopen = partial(MemberFile, clock := Clock(), tmp_path)
    file = reopen()
    file.remember([BEN, CLEO])
    assert reopen().open()[0] == ()
    clock.advance(data_dir.WRITE_DELAY)
    assert reopen().open()[0] == (CLEO, BEN)
    file.remember([PersistCounter("clock", 7), ForgetMember(BEN.name)])
    assert reopen().open()[1] == {"clock": 7}
    file.flush()
    assert (reopen().open()[0], clock.getDelayedCalls()) == ((CLEO,), [])


def test_the_file_of_members_keeps_its_shape(tmp_path: Path) -> None:
    """Else an upgraded node finds nobody, and obeys old events again."""
    cleo = '"name":"Y2xlbw==","host":"2001:db8::1","port":1,"key":null,"wall_ms":9'
    text = '{"members":[{' + cleo + ',"left":true}],"counters":{"clock":7}}'
    (tmp_path / "members.json").write_text(text)
    assert MemberFile(Clock(), tmp_path).open() == ((CLEO,), {"clock": 7})


@pytest.mark.parametrize("folder", [NO_DATA_DIR, Path("/nowhere")])
def test_members_that_can_not_be_kept_stop_nobody(folder: Path) -> None:
    file = MemberFile(clock := Clock(), folder)
    file.remember([BEN, PersistCounter("clock", 1)])
    assert clock.getDelayedCalls() == []
