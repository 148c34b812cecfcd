"""Tests for the files that hold each person's choices, such as mutes."""

from pathlib import Path

import pytest
from msgspec import msgpack
from twisted.internet.task import Clock

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import PersonId
from gossipchat.chat.model.conversation import (
    DirectConversation,
    PrivateRoom,
    PublicRoom,
)
from gossipchat.chat.model.room_view import PrivateRoomSummary
from gossipchat.chat.node.services.people.choices import (
    MAX_CHOICE_BYTES,
    MUTED,
    OPEN,
    SAVE_DELAY,
    Choices,
    OpenState,
    Subjects,
)
from gossipchat.chat.node.services.people.preferences import (
    MAX_MUTED,
    MuteTarget,
    PreferenceFiles,
    Preferences,
)
from gossipchat.chat.protocol.core.shared_items import (
    MAX_VALUE_BYTES,
    HeldItem,
    ItemKind,
    SharedItem,
)
from gossipchat.chat.room_names import RoomName
from gossipchat.cluster.log.clock import COUNTER_BITS, MAX_PLAUSIBLE_WALL_MS
from gossipchat.cluster.member.state_files import RETRY_DELAY
from testbed.inline import inline_files
from tests.line_counts import count_lines
from tests.unit.chat.node.builders import outcome

ANNA = PersonId("a" * 32)
BERT = PersonId("b" * 32)
LOBBY = PublicRoom(RoomName("#lobby"))
DIRECT = DirectConversation.between(ANNA, BERT)


class NoRooms:
    def __init__(self) -> None:
        self.by_name: dict[RoomName, PrivateRoomSummary] = {}

    def summary_of(self, id: bytes) -> None:
        return None


def files_in(data_dir: Path, clock: Clock) -> PreferenceFiles:
    return PreferenceFiles(
        inline_files(data_dir, clock), data_dir, rooms=NoRooms(), order_key=int
    )


def load(data_dir: Path, clock: Clock | None = None) -> Preferences:
    return files_in(data_dir, clock or Clock()).of(ANNA)


def save_mute(data_dir: Path, target: MuteTarget, *, is_muted: bool) -> None:
    preferences = load(data_dir)
    preferences.set_muted(target, is_muted=is_muted)
    preferences.choices.file.flush()


def test_conversation_state_is_saved_after_a_delay_or_on_flush(tmp_path: Path) -> None:
    clock = Clock()
    files = files_in(tmp_path, clock)
    choices = files.of(ANNA).choices
    opened = OpenState(is_open=True)

    choices.set(OPEN, LOBBY, opened)
    assert load(tmp_path).choices.all(OPEN) == {}
    clock.advance(SAVE_DELAY)
    assert load(tmp_path).choices.all(OPEN) == {LOBBY: opened}

    choices.set(OPEN, DIRECT, opened)
    choices.file.flush()
    assert load(tmp_path).choices.get(OPEN, DIRECT) == opened
    assert clock.getDelayedCalls() == []


@pytest.mark.parametrize(
    "content", ["", "null", "[1]", '{"bookmarks": 1}', "[" * 9999], ids=range(5)
)
def test_invalid_preferences_file_is_treated_as_empty(
    tmp_path: Path, content: str
) -> None:
    save_mute(tmp_path, BERT, is_muted=True)
    (tmp_path / "conversations" / f"{ANNA}.choices.json").write_text(content)

    assert not load(tmp_path).muted_people


def test_mutes_survive_a_restart(tmp_path: Path) -> None:
    save_mute(tmp_path, BERT, is_muted=True)
    save_mute(tmp_path, LOBBY, is_muted=True)
    assert load(tmp_path).muted_people == {BERT}

    save_mute(tmp_path, BERT, is_muted=False)

    assert load(tmp_path).muted_people == set()
    assert load(tmp_path).muted_conversations == {LOBBY}


def test_mute_that_cannot_be_saved_is_reported_and_saved_later(tmp_path: Path) -> None:
    clock = Clock()
    preferences = load(tmp_path, clock)
    (tmp_path / "conversations").touch()

    preferences.set_muted(BERT, is_muted=True)
    (error,) = outcome(preferences.choices.file.flush())
    assert "cannot write" in str(error)

    (tmp_path / "conversations").unlink()
    clock.advance(RETRY_DELAY)
    assert load(tmp_path).muted_people == {BERT}


def test_number_of_mutes_is_limited(tmp_path: Path) -> None:
    preferences = files_in(tmp_path, Clock()).of(ANNA)
    for number in range(MAX_MUTED):
        preferences.choices.set(MUTED, PersonId(f"{number:032x}"), True)

    with pytest.raises(RefusedError, match="cannot mute more"):
        preferences.set_muted(LOBBY, is_muted=True)


def test_choice_from_another_device_is_saved_without_a_delay(
    tmp_path: Path,
) -> None:
    """The log entry is stored next, after which the node would not fetch it again."""
    mute = SharedItem(ItemKind.CHOICE, b"mute #lobby", msgpack.encode(True), version=1)

    load(tmp_path).choices.merge([HeldItem(mute, frozenset())])

    assert load(tmp_path).is_muted(LOBBY)


def test_change_replaces_a_choice_from_a_device_whose_clock_is_far_ahead(
    tmp_path: Path,
) -> None:
    version = MAX_PLAUSIBLE_WALL_MS << COUNTER_BITS
    mute = SharedItem(ItemKind.CHOICE, b"mute #lobby", msgpack.encode(True), version)
    preferences = load(tmp_path)
    preferences.choices.merge([HeldItem(mute, frozenset())])

    preferences.set_muted(LOBBY, is_muted=False)
    preferences.choices.merge([HeldItem(mute, frozenset())])

    assert not preferences.is_muted(LOBBY)


def test_no_preferences_file_remains_for_a_removed_person(
    tmp_path: Path,
) -> None:
    clock = Clock()
    files = files_in(tmp_path, clock)
    preferences = files.of(ANNA)
    preferences.set_muted(LOBBY, is_muted=True)
    preferences.choices.file.flush()
    preferences.choices.set(OPEN, LOBBY, OpenState(is_open=True))

    files.delete(ANNA)
    clock.advance(SAVE_DELAY)

    assert list((tmp_path / "conversations").iterdir()) == []


@pytest.mark.parametrize(
    "subject",
    [
        "",
        "#not a room",
        "&not-hex",
        "&abcd",
        "@bert",
        "lobby",
        DirectConversation.between(BERT, PersonId("c" * 32)).id,
    ],
)
def test_choice_from_another_device_is_ignored_if_its_subject_is_invalid(
    tmp_path: Path, subject: str
) -> None:
    name = MUTED.prefix + subject.encode()
    mute = SharedItem(ItemKind.CHOICE, name, msgpack.encode(True), version=1)
    choices = load(tmp_path).choices

    choices.merge([HeldItem(mute, frozenset())])

    assert choices.all(MUTED) == {}


def test_choice_about_an_unknown_private_room_is_refused(tmp_path: Path) -> None:
    choices = load(tmp_path).choices

    with pytest.raises(RefusedError, match="no longer available"):
        choices.set(MUTED, PrivateRoom(RoomName("&gone")), True)

    assert choices.items() == []


def unknown_choices(count: int, value: bytes) -> list[HeldItem]:
    names = (f"x{len(value)}-{number} {ANNA}".encode() for number in range(count))
    items = (SharedItem(ItemKind.CHOICE, name, value, version=1) for name in names)
    return [HeldItem(item, frozenset()) for item in items]


def test_choices_beyond_the_limit_evict_those_that_changed_longest_ago(
    tmp_path: Path,
) -> None:
    choices = load(tmp_path).choices
    value = bytes(MAX_VALUE_BYTES)
    flood = unknown_choices(MAX_CHOICE_BYTES // len(value), value)
    half = len(flood) // 2
    choices.set(MUTED, LOBBY, True)
    choices.merge(flood[:half])
    choices.set(MUTED, BERT, True)
    assert choices.all(MUTED).keys() == {LOBBY, BERT}

    choices.merge(flood[half:])

    assert choices.all(MUTED).keys() == {BERT}
    assert sum(len(held.item.value) for held in choices.items()) <= MAX_CHOICE_BYTES


@pytest.mark.full
def test_merging_into_a_full_file_does_not_examine_its_values(tmp_path: Path) -> None:
    def lines_to_merge(saved: list[HeldItem]) -> int:
        subjects = Subjects(ANNA, NoRooms())
        choices = Choices(inline_files(tmp_path), ANNA, saved, subjects, order_key=int)
        seen: list[bool] = []
        choices.watchers.add(lambda target: seen.append(choices.get(MUTED, target)))
        return count_lines(lambda: choices.merge(unknown_choices(16, b"new")))

    full = load(tmp_path).choices
    full.merge(unknown_choices(50_000, b""))

    assert lines_to_merge(full.items()) < 2 * lines_to_merge([])
