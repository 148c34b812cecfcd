"""Tests for the data directory: permissions, the keyring and the member file."""

import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.defer import execute
from twisted.internet.task import Clock, deferLater

from gossipchat.base.errors import StorageError
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.chat.storage.storage import Storage
from gossipchat.cluster.member.data_dir import (
    WRITE_DELAY,
    KeyringManager,
    MemberFile,
    lock_data_dir,
    read_identity,
    read_keyring,
)
from gossipchat.cluster.member.state_files import replace_file
from gossipchat.cluster.membership.events import (
    ForgetMember,
    KeyTask,
    PersistCounter,
    PersistMember,
)
from gossipchat.cluster.membership.remembered import MAX_DEPARTED, MAX_MEMBERS
from gossipchat.cluster.wire.keyring import KeyRing, format_key, format_keyring_file
from testbed.inline import inline_files
from tests.privileges import requires_other_users
from tests.unit.chat.node.builders import outcome

OLD_KEY = bytes(16)
NEW_KEY = bytes(range(16))
KEYRING_CONTENT = format_keyring_file([OLD_KEY]).encode()

BEN = PersistMember(
    name=NodeName("b\udcffn"),  # A name from the network need not be valid UTF-8.
    address=Address("10.0.0.1", 1),
    key=AuthorKey(bytes(16)),
    wall_ms=5,
)
CLEO = PersistMember(
    name=NodeName("cleo"),
    address=Address("2001:db8::1", 1),
    key=None,
    wall_ms=9,
    left=True,
)


@pytest.fixture(autouse=True)
def permissive_umask() -> Iterator[None]:
    """Make sure that no test passes merely because of the user's umask."""
    previous = os.umask(0)
    yield
    os.umask(previous)


def file_modes(directory: Path) -> set[int]:
    return {file.stat().st_mode & 0o777 for file in directory.iterdir()}


def test_files_are_private_even_if_restored_with_loose_permissions(
    tmp_path: Path,
) -> None:
    os.close(lock_data_dir(tmp_path))
    replace_file(tmp_path / "keyring.json", KEYRING_CONTENT)
    public_key = read_identity(tmp_path).public_key()
    assert file_modes(tmp_path) == {0o600}

    for _ in range(2):
        storage = Storage(tmp_path / "gossipchat.db")
        storage.open()
        assert read_identity(tmp_path).public_key() == public_key
        read_keyring(tmp_path / "keyring.json", is_ours=True)
        modes_while_open = file_modes(tmp_path)
        storage.close()
        assert modes_while_open == {0o600}
        for file in tmp_path.glob("*.*"):
            file.chmod(0o644)


def test_external_or_symlinked_keyring_keeps_its_permissions(tmp_path: Path) -> None:
    (tmp_path / "shared").write_bytes(KEYRING_CONTENT)
    (tmp_path / "link").symlink_to("shared")

    read_keyring(tmp_path / "shared", is_ours=False)
    read_keyring(tmp_path / "link", is_ours=True)

    assert file_modes(tmp_path) == {0o666}


def test_invalid_keyring_error_explains_the_format_without_quoting_the_file(
    tmp_path: Path,
) -> None:
    contents = ["", "[]", "{}", "[1]", '["AAAA"]', '["not base64"]', "[" * 100_000]
    expected = r"ring is not a valid keyring; expected .* a copy from another member"
    for content in contents:
        (tmp_path / "ring").write_text(content)
        with pytest.raises(StorageError, match=expected):
            read_keyring(tmp_path / "ring", is_ours=False)


@pytest.mark.parametrize("make_link", [os.symlink, os.link])
def test_replacing_a_file_does_not_follow_a_symlink_planted_by_an_attacker(
    tmp_path: Path, make_link: Any
) -> None:
    attackers_file = tmp_path / "attacker"
    attackers_file.touch()
    make_link(attackers_file, tmp_path / "secret.new")

    replace_file(tmp_path / "secret", b"{}")

    assert attackers_file.read_text() == ""
    assert (tmp_path / "secret").read_text() == "{}"


def test_data_dir_may_be_writable_by_our_group_but_not_by_others(
    tmp_path: Path,
) -> None:
    os.chown(tmp_path, -1, os.getegid())
    tmp_path.chmod(0o775)
    os.close(lock_data_dir(tmp_path))

    tmp_path.chmod(0o757)
    with pytest.raises(StorageError, match=r"chmod go-w .*another data directory"):
        lock_data_dir(tmp_path)


@pytest.mark.promise("strangers")
@requires_other_users
def test_data_dir_owned_by_another_user_is_rejected(tmp_path: Path) -> None:
    """The owner of a directory can replace every file in it."""
    os.chown(tmp_path, 65534, 65534)

    with pytest.raises(StorageError, match=r"belongs to another user.*chown"):
        lock_data_dir(tmp_path)

    assert list(tmp_path.iterdir()) == []


def test_key_changes_are_serialized_and_persisted_before_they_take_effect(
    tmp_path: Path,
) -> None:
    clock = Clock()
    ring = KeyRing([OLD_KEY])
    path = tmp_path / "keyring.json"
    path.symlink_to("real.json")
    applied: list[object] = []
    manager = KeyringManager(
        ring=ring,
        path=path,
        in_thread=partial(deferLater, clock, 1),  # Each write takes one second.
        on_change=lambda: applied.append(ring.keys),
    )

    manager.perform(KeyTask(7, "install", NEW_KEY))
    manager.perform(KeyTask(7, "use", NEW_KEY))
    last_result = outcome(manager.perform(KeyTask(7, "remove", OLD_KEY)))
    assert ring.keys == (OLD_KEY,)

    for expected_keys in [(OLD_KEY, NEW_KEY), (NEW_KEY, OLD_KEY), (NEW_KEY,)]:
        clock.advance(1)
        assert applied.pop() == expected_keys
        assert read_keyring(path, is_ours=False).keys == expected_keys

    (done,) = last_result
    assert done.task == 7
    assert done.ok
    assert done.primary == format_key(NEW_KEY)
    assert path.is_symlink()
    assert file_modes(tmp_path) == {0o600}


@pytest.mark.parametrize(
    ("operation", "key", "error"),
    [
        pytest.param("list", None, "", id="list"),
        pytest.param("install", OLD_KEY, "", id="install-existing-key"),
        pytest.param("use", OLD_KEY, "", id="use-primary-key"),
        pytest.param("use", NEW_KEY, "install it first", id="use-unknown-key"),
        pytest.param("remove", OLD_KEY, "primary", id="remove-primary-key"),
        pytest.param("install", b"short", "16, 24 or 32", id="invalid-key"),
        pytest.param(
            "install", NEW_KEY, "/nowhere/ring: No such file", id="disk-error"
        ),
    ],
)
def test_redundant_or_failed_key_operation_leaves_the_keys_unchanged(
    operation: str, key: bytes | None, error: str
) -> None:
    manager = KeyringManager(
        ring=KeyRing([OLD_KEY]),
        path=Path("/nowhere/ring"),
        in_thread=execute,
        on_change=pytest.fail,
    )

    (done,) = outcome(manager.perform(KeyTask(7, operation, key)))
    assert done.ok == (not error)
    assert done.keys == (format_key(OLD_KEY),)
    assert error in done.message

    manager.ring = None
    (done,) = outcome(manager.perform(KeyTask(7, operation, key)))
    assert not done.ok
    assert "no keyring" in done.message


def test_member_file_is_limited_and_retains_the_members_seen_last(
    tmp_path: Path,
) -> None:
    clock = Clock()
    file = MemberFile(inline_files(tmp_path, clock))
    older = [
        PersistMember(NodeName(f"m{n}"), BEN.address, wall_ms=BEN.wall_ms - 1)
        for n in range(MAX_MEMBERS + 100)
    ]

    file.remember([*older, BEN])
    clock.advance(WRITE_DELAY)

    assert (tmp_path / "members.json").read_text().count('"name"') == MAX_MEMBERS
    assert MemberFile(inline_files(tmp_path, clock)).open()[0][0] == BEN


def test_member_file_saves_members_after_a_delay_and_counters_immediately(
    tmp_path: Path,
) -> None:
    """The file starts out corrupt. Members are loaded most recently seen first."""
    (tmp_path / "members.json").write_text('{"members": [{"name"')
    clock = Clock()

    def saved_members() -> tuple[PersistMember, ...]:
        return MemberFile(inline_files(tmp_path, clock)).open()[0]

    file = MemberFile(inline_files(tmp_path, clock))
    file.remember([BEN, CLEO])
    assert saved_members() == ()
    clock.advance(WRITE_DELAY)
    assert saved_members() == (BEN, CLEO)

    file.remember([PersistCounter("clock", 7), ForgetMember(BEN.name)])
    _, counters = MemberFile(inline_files(tmp_path, clock)).open()
    assert counters == {"clock": 7}

    clock.advance(WRITE_DELAY)
    assert saved_members() == (CLEO,)
    assert clock.getDelayedCalls() == []


def test_member_file_format_is_stable(tmp_path: Path) -> None:
    """A format change would make upgraded nodes forget members and replay events."""
    (tmp_path / "members.json").write_text(
        '{"members":[{"name":"Y2xlbw==","host":"2001:db8::1","port":1,"key":null,'
        '"wall_ms":9,"left":true}],"counters":{"clock":7}}'
    )

    assert MemberFile(inline_files(tmp_path)).open() == ((CLEO,), {"clock": 7})


def test_member_file_skips_saving_if_there_is_no_directory() -> None:
    clock = Clock()

    MemberFile(inline_files(None, clock)).remember([BEN, PersistCounter("clock", 1)])

    assert clock.getDelayedCalls() == []


def test_failure_to_replace_a_file_leaves_no_temporary_file(tmp_path: Path) -> None:
    occupied = tmp_path / "state"
    occupied.mkdir()

    with pytest.raises((IsADirectoryError, PermissionError)):
        replace_file(occupied, b"content")

    assert list(tmp_path.iterdir()) == [occupied]


def test_identity_is_not_replaced_when_its_file_cannot_be_examined(
    tmp_path: Path,
) -> None:
    """A loop of symbolic links stands in for a disk that reports an I/O error."""
    path = tmp_path / "identity.json"
    path.symlink_to(path)

    with pytest.raises(StorageError, match=r"cannot read .*identity\.json"):
        read_identity(tmp_path)

    assert path.is_symlink()


def test_all_devices_of_a_large_team_are_remembered_after_they_leave(
    tmp_path: Path,
) -> None:
    clock = Clock()
    laptops = [
        PersistMember(NodeName(f"m{n}"), BEN.address, left=True, is_team_device=True)
        for n in range(10 * MAX_DEPARTED)
    ]

    MemberFile(inline_files(tmp_path, clock)).remember(laptops)
    clock.advance(WRITE_DELAY)

    members, _ = MemberFile(inline_files(tmp_path, clock)).open()
    assert members == tuple(laptops)


def test_members_that_have_left_neither_displace_nor_precede_the_others(
    tmp_path: Path,
) -> None:
    clock = Clock()
    file = MemberFile(inline_files(tmp_path, clock))
    server = PersistMember(NodeName("server"), BEN.address, wall_ms=1)
    departed = [
        PersistMember(NodeName(f"m{n}"), BEN.address, wall_ms=2, left=True)
        for n in range(MAX_MEMBERS)
    ]

    file.remember([server, *departed])
    clock.advance(WRITE_DELAY)

    members, _ = MemberFile(inline_files(tmp_path, clock)).open()
    assert members == (server, *departed[:MAX_DEPARTED])


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_keyring_from_windows_has_the_same_keys(tmp_path: Path, encoding: str) -> None:
    key = bytes(range(16))
    (tmp_path / "ring").write_bytes(f'["{format_key(key)}"]\r\n'.encode(encoding))

    assert list(read_keyring(tmp_path / "ring", is_ours=False).keys) == [key]
