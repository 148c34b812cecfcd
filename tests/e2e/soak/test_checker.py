"""
Check each rule of the soak test on a doctored history.

Every test starts from a small history that keeps all promises. Anna, Bert and Carl are
in the team, and Anna and Bert share a private room. Anna sends a public message, a
private one, a direct one and a file, Bert replies, and a checkpoint follows.
"""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from tests.e2e.soak import history as h
from tests.e2e.soak.checker import check, is_safe, why_not_recovered
from tests.e2e.soak.history import FaultKind, Outcome, WriteKind
from tests.e2e.soak.planted_bugs import PACKAGE_DIR, PLANTED_BUGS
from tests.e2e.soak.rules import RECOVERY_RULES, SAFETY_RULES

EVERYONE = ("anna", "bert", "carl")
PAIR = ("anna", "bert")
ROOM = "&plans"

END = 1000.0
"""The time of the last checkpoint."""


class Story:
    """
    A builder for soak test histories. Each person has one device with the same name.
    """

    def __init__(self) -> None:
        self.now = 1.0
        self.events: list[h.Event] = [
            *(h.DeviceAdded(at=0, device=name, person=name) for name in EVERYONE),
            *(h.RoomInvitation(at=0, started=0, room=ROOM, person=p) for p in PAIR),
        ]
        self.snapshots = {
            name: h.Snapshot(
                device=name,
                members=dict.fromkeys(EVERYONE, "alive"),
                room_members={ROOM: PAIR} if name in PAIR else {},
                cluster_key="first key",
            )
            for name in EVERYONE
        }
        self.checkpoint()
        self.public = self.send("anna", "#lobby", to=EVERYONE)
        self.reply = self.send(
            "bert",
            "#lobby",
            to=EVERYONE,
            kind=WriteKind.REPLY,
            target=self.public.marker,
        )
        self.file = self.send(
            "anna", "#lobby", to=EVERYONE, kind=WriteKind.FILE, digest="content"
        )
        self.private = self.send("anna", ROOM, to=PAIR, room_members=PAIR)
        self.direct = self.send("anna", "@anna:bert", to=PAIR)

    def tick(self) -> float:
        self.now += 1
        return self.now

    def send(
        self, device: str, conversation: str, to: tuple[str, ...] = (), **fields: Any
    ) -> h.Write:
        """Record that a user sent something (by default a message), and deliver it."""
        marker = h.format_marker(int(self.now))
        write = h.Write(
            started=self.tick(),
            at=self.tick(),
            device=device,
            kind=WriteKind.SAY,
            conversation=conversation,
            marker=marker,
            text=marker,
            outcome=Outcome.ACKNOWLEDGED,
            id=f"id/{marker}",
        )
        write = replace(write, **fields)
        self.events.append(write)
        for name in to:
            self.deliver(name, write)
        return write

    def deliver(self, device: str, write: h.Write, **fields: Any) -> None:
        """Add a message to a device's tail and history."""
        row = replace(row_for(write), **fields)
        self.events.append(h.Shown(at=self.tick(), device=device, row=row))
        self.alter(device, rows=(*self.snapshots[device].rows, row))

    def alter(self, *devices: str, **fields: Any) -> None:
        for device in devices:
            self.snapshots[device] = replace(self.snapshots[device], **fields)

    def alter_row(self, write: h.Write, *devices: str, **fields: Any) -> None:
        for device in devices:
            rows = self.snapshots[device].rows
            altered = (replace(r, **fields) if r.id == write.id else r for r in rows)
            self.alter(device, rows=tuple(altered))

    def drop_row(self, write: h.Write, *devices: str) -> None:
        for device in devices:
            rows = self.snapshots[device].rows
            self.alter(device, rows=tuple(row for row in rows if row.id != write.id))

    def fault(self, kind: FaultKind, started: float, at: float, **fields: Any) -> None:
        self.events.append(h.Fault(kind=kind, started=started, at=at, **fields))

    def remove_carl(self) -> None:
        self.events.append(
            h.DevicesRemoved(
                started=self.tick(), at=self.tick(), by="anna", devices=("carl",)
            )
        )
        self.alter(*PAIR, members=dict.fromkeys(PAIR, "alive"), cluster_key="new key")
        self.alter("carl", is_removed=True)

    def kick_bert(self) -> None:
        self.events.append(
            h.RoomKick(
                started=self.tick(), at=self.tick(), by="anna", room=ROOM, person="bert"
            )
        )
        self.alter("anna", room_members={ROOM: ("anna",)})
        self.alter("bert", room_members={})

    def invite_carl(self, *, with_history: bool) -> None:
        self.events.append(
            h.RoomInvitation(
                started=self.tick(),
                at=self.tick(),
                room=ROOM,
                person="carl",
                with_history=with_history,
            )
        )
        self.alter(*EVERYONE, room_members={ROOM: EVERYONE})

    def checkpoint(self) -> None:
        self.events.append(replace(self.last_checkpoint(), at=self.tick()))

    def last_checkpoint(self) -> h.Checkpoint:
        return h.Checkpoint(at=END, snapshots=tuple(self.snapshots.values()))

    def violated_rules(self) -> set[str]:
        violations = check([*self.events, self.last_checkpoint()])
        return {violation.rule for violation in violations}


def row_for(write: h.Write) -> h.Row:
    return h.Row(
        id=f"id/{write.marker}",
        conversation=write.conversation,
        sender=write.device,
        sort_key=write.marker,
        text=write.text,
        reply_to=f"id/{write.target}" if write.target else None,
    )


@pytest.fixture
def story() -> Story:
    story = Story()
    assert not story.violated_rules()
    return story


def test_saved_soak_test_history_is_loaded_unchanged(
    story: Story, tmp_path: Path
) -> None:
    recorder = h.Recorder(tmp_path / "history")
    for event in (*story.events, story.last_checkpoint()):
        recorder.record(event)
    recorder.close()

    assert h.load_history(tmp_path / "history") == recorder.events()


def test_checker_waits_for_a_missing_message_but_fails_at_once_on_leaked_text(
    story: Story,
) -> None:
    assert not why_not_recovered(story.events, story.last_checkpoint())

    story.drop_row(story.public, "carl")
    assert "carl lacks" in why_not_recovered(story.events, story.last_checkpoint())
    assert is_safe([*story.events, story.last_checkpoint()])

    story.deliver("carl", story.direct)
    assert not is_safe([*story.events, story.last_checkpoint()])


def test_every_soak_checker_rule_has_a_test_and_is_documented() -> None:
    tests = Path(__file__).read_text(encoding="utf-8")
    page = PACKAGE_DIR.parent / "docs" / "reference" / "promises.md"

    for rule in (*SAFETY_RULES, *RECOVERY_RULES):
        assert f'"{rule.__name__}"' in tests
        assert f"`{rule.__name__}`" in page.read_text(encoding="utf-8")


@pytest.mark.parametrize("name", PLANTED_BUGS)
def test_patch_for_each_planted_bug_still_applies_to_the_source_code(name: str) -> None:
    compile(PLANTED_BUGS[name].edit.apply(PACKAGE_DIR), name, "exec")


# --- Availability ---------------------------------------------------------------------


def test_checker_reports_a_node_that_crashes(story: Story) -> None:
    story.events.append(h.Malfunction(at=5, device="anna", description="has exited"))

    assert story.violated_rules() == {"nodes_keep_running"}


def test_checker_reports_an_internal_error_on_a_node(story: Story) -> None:
    story.send("anna", ROOM, outcome=Outcome.REFUSED, error="GossipChatError('bug')")

    assert story.violated_rules() == {"nodes_keep_running"}


def test_node_may_refuse_a_message_only_if_its_own_disk_is_full(story: Story) -> None:
    story.send("anna", "#lobby", outcome=Outcome.REFUSED, id="")
    story.fault(FaultKind.FULL_DISK, 0, 100, device="bert")
    assert story.violated_rules() == {"chat_depends_on_no_other_node"}

    story.fault(FaultKind.FULL_DISK, 0, 100, device="anna")
    assert not story.violated_rules()


def test_checker_reports_a_node_that_uses_too_much_memory(story: Story) -> None:
    story.alter("anna", memory_bytes=10**9)

    assert story.violated_rules() == {"memory_is_bounded"}


# --- Messages -------------------------------------------------------------------------


@pytest.mark.parametrize(
    "change",
    [
        {"sender": "carl"},
        {"text": "something else"},
        {"conversation": "#ops"},
        {"is_deleted": True, "text": ""},
        {"reply_to": "id/unknown"},
    ],
)
def test_checker_reports_a_message_that_differs_from_what_was_sent(
    story: Story, change: dict[str, Any]
) -> None:
    story.alter_row(story.public, "bert", **change)

    assert story.violated_rules() == {"messages_are_authentic"}


def test_checker_reports_a_message_that_nobody_sent(story: Story) -> None:
    story.deliver("bert", story.public, id="id/new", text="invented", sort_key="z")

    assert story.violated_rules() == {"messages_are_authentic"}


def test_checker_reports_a_refused_message_that_is_shown_anyway(story: Story) -> None:
    story.send("anna", "@anna:bert", to=PAIR, outcome=Outcome.REFUSED, id="")

    assert story.violated_rules() == {"messages_are_authentic"}


def test_checker_reports_a_message_that_is_streamed_twice(story: Story) -> None:
    story.events.append(h.Shown(at=99, device="bert", row=row_for(story.public)))

    assert story.violated_rules() == {"messages_appear_once"}


def test_checker_reports_a_message_that_is_listed_twice_in_the_history(
    story: Story,
) -> None:
    story.alter("carl", rows=(*story.snapshots["carl"].rows, row_for(story.file)))

    assert story.violated_rules() == {"messages_appear_once"}


def test_checker_reports_a_retry_that_sends_a_second_copy_of_a_message(
    story: Story,
) -> None:
    story.deliver("bert", story.direct, id="id/copy")

    assert story.violated_rules() == {"messages_have_one_id"}


def test_checker_reports_a_message_id_that_is_used_twice(story: Story) -> None:
    story.send("anna", "#lobby", id=story.public.id)

    assert "messages_have_one_id" in story.violated_rules()


def test_checker_reports_nodes_that_list_messages_in_different_orders(
    story: Story,
) -> None:
    story.alter("carl", rows=story.snapshots["carl"].rows[::-1])

    assert story.violated_rules() == {"order_is_the_same_everywhere"}


def test_checker_reports_nodes_that_disagree_on_the_sort_key_of_a_message(
    story: Story,
) -> None:
    story.alter_row(story.file, "carl", sort_key="z")

    assert story.violated_rules() == {"order_is_the_same_everywhere"}


def test_checker_reports_a_reply_that_sorts_before_its_parent(story: Story) -> None:
    reply = story.send("anna", ROOM, kind=WriteKind.REPLY, target=story.private.marker)
    story.deliver("anna", reply, sort_key="a")

    assert story.violated_rules() == {"replies_follow_their_parents"}


@pytest.mark.parametrize("is_flagged", [False, True])
def test_reply_may_be_streamed_before_its_parent_only_if_marked_as_lacking_context(
    story: Story, is_flagged: bool
) -> None:
    story.events = [
        replace(event, at=0, is_flagged=is_flagged)
        if isinstance(event, h.Shown) and event.row.reply_to
        else event
        for event in story.events
    ]

    expected = set() if is_flagged else {"replies_follow_their_parents"}
    assert story.violated_rules() == expected


@pytest.mark.parametrize("conversation", ["#lobby", ROOM])
@pytest.mark.parametrize("replier", PAIR)
def test_checker_reports_a_reply_that_is_backfilled_before_its_parent(
    story: Story, conversation: str, replier: str
) -> None:
    readers = EVERYONE if conversation == "#lobby" else PAIR
    parent = story.send("anna", conversation, to=())
    reply = story.send(
        replier, conversation, to=(), kind=WriteKind.REPLY, target=parent.marker
    )
    for write in (reply, parent):
        for device in readers:
            story.deliver(device, write)

    assert "replies_follow_their_parents" in story.violated_rules()


@pytest.mark.parametrize("name", ["public", "private", "direct"])
@pytest.mark.parametrize("devices", [("bert",), EVERYONE])
def test_checker_reports_a_lost_message(
    story: Story, name: str, devices: tuple[str, ...]
) -> None:
    story.drop_row(getattr(story, name), *devices)

    assert story.violated_rules() == {"no_message_is_lost"}


def test_unacknowledged_message_must_be_on_all_nodes_or_on_none(story: Story) -> None:
    write = story.send("anna", "#lobby", outcome=Outcome.UNKNOWN, id="")
    assert not story.violated_rules()

    story.deliver("anna", write)
    assert story.violated_rules() == {"no_message_is_lost"}


def test_checker_reports_a_message_that_is_never_streamed(story: Story) -> None:
    write = story.send("anna", "#lobby", to=PAIR)
    story.alter("carl", rows=(*story.snapshots["carl"].rows, row_for(write)))

    assert story.violated_rules() == {"streams_have_no_gaps"}


def test_every_node_must_show_the_latest_edit_that_a_device_made(story: Story) -> None:
    first, second = (
        story.send("anna", "#lobby", kind=WriteKind.EDIT, target=story.public.marker)
        for _ in range(2)
    )
    assert story.violated_rules() == {"latest_edit_wins"}

    story.alter_row(story.public, *EVERYONE, text=first.text)
    assert story.violated_rules() == {"latest_edit_wins"}

    story.alter_row(story.public, *EVERYONE, text=second.text)
    assert not story.violated_rules()


def test_nodes_must_agree_on_an_unacknowledged_edit(story: Story) -> None:
    edit = story.send(
        "anna",
        "#lobby",
        kind=WriteKind.EDIT,
        target=story.public.marker,
        outcome=Outcome.UNKNOWN,
    )
    story.alter_row(story.public, "anna", text=edit.text)

    assert story.violated_rules() == {"latest_edit_wins"}


def test_deleted_message_and_its_edits_must_be_neither_shown_nor_stored(
    story: Story,
) -> None:
    marker = story.public.marker
    edit = story.send("anna", "#lobby", kind=WriteKind.EDIT, target=marker)
    story.alter_row(story.public, *EVERYONE, text=edit.text)
    story.send("anna", "#lobby", kind=WriteKind.DELETE, target=marker)
    assert story.violated_rules() == {"deleted_text_is_erased"}

    story.alter_row(story.public, *EVERYONE, text="", is_deleted=True)
    assert not story.violated_rules()

    for trace in (marker, edit.marker):
        story.alter("carl", stored_markers=(trace,))
        assert story.violated_rules() == {"deleted_text_is_erased"}


# --- Privacy and removals -------------------------------------------------------------


@pytest.mark.parametrize("name", ["private", "direct"])
def test_checker_reports_private_text_that_is_shown_on_an_outsiders_node(
    story: Story, name: str
) -> None:
    story.deliver("carl", getattr(story, name))

    assert story.violated_rules() == {"private_text_stays_private"}


@pytest.mark.parametrize(
    ("device", "field"), [("carl", "stored_markers"), ("anna", "logged_markers")]
)
def test_checker_reports_private_text_on_an_outsiders_disk_or_in_any_log(
    story: Story, device: str, field: str
) -> None:
    story.alter(device, **{field: (story.private.marker,)})

    assert story.violated_rules() == {"private_text_stays_private"}


@pytest.mark.parametrize("with_history", [False, True])
def test_new_member_can_read_earlier_messages_if_and_only_if_invited_with_history(
    story: Story, with_history: bool
) -> None:
    story.checkpoint()
    story.invite_carl(with_history=with_history)
    assert story.violated_rules() == ({"no_message_is_lost"} if with_history else set())

    story.deliver("carl", story.private)
    expected = set() if with_history else {"private_text_stays_private"}
    assert story.violated_rules() == expected


def test_kicked_member_may_read_a_message_only_if_its_sender_had_missed_the_kick(
    story: Story,
) -> None:
    story.kick_bert()
    story.send("anna", ROOM, to=PAIR, room_members=PAIR)
    assert not story.violated_rules()

    story.send("anna", ROOM, to=PAIR, room_members=("anna",))
    assert story.violated_rules() == {"private_text_stays_private"}


def test_checker_reports_a_kicked_person_who_is_still_listed_as_a_room_member(
    story: Story,
) -> None:
    story.kick_bert()
    story.alter("anna", room_members={ROOM: PAIR})

    assert story.violated_rules() == {"private_rooms_agree"}


def test_removed_device_may_get_messages_only_until_all_nodes_know_of_its_removal(
    story: Story,
) -> None:
    story.remove_carl()
    story.send("bert", "#lobby", to=EVERYONE)
    assert not story.violated_rules()

    story.checkpoint()
    story.send("bert", "#lobby", to=EVERYONE)
    assert story.violated_rules() == {"private_text_stays_private"}


def test_node_that_removes_a_device_must_immediately_stop_encrypting_for_it(
    story: Story,
) -> None:
    story.remove_carl()
    story.send("anna", "@anna:carl", to=("anna", "carl"))

    assert story.violated_rules() == {"private_text_stays_private"}


def test_removal_may_discard_only_messages_that_the_remover_had_not_received(
    story: Story,
) -> None:
    story.send("carl", "#lobby", to=("carl",))
    received = story.send("carl", "#lobby", to=EVERYONE)
    story.remove_carl()
    assert not story.violated_rules()

    story.drop_row(received, *PAIR)
    assert story.violated_rules() == {"no_message_is_lost"}


def test_message_sent_after_its_sender_was_removed_must_be_discarded(
    story: Story,
) -> None:
    story.remove_carl()
    story.send("carl", "#lobby", to=EVERYONE)

    assert story.violated_rules() == {"removals_take_effect"}


@pytest.mark.parametrize(
    ("devices", "change"),
    [
        (PAIR, {"cluster_key": "first key"}),
        (("bert",), {"roster": "another roster"}),
        (("carl",), {"is_removed": False}),
    ],
)
def test_checker_reports_a_removal_that_has_not_taken_effect_everywhere(
    story: Story, devices: tuple[str, ...], change: dict[str, Any]
) -> None:
    story.remove_carl()
    story.alter(*devices, **change)

    assert story.violated_rules() == {"removals_take_effect"}


@pytest.mark.parametrize("key", ["first key", "new key"])
def test_node_that_removes_a_device_must_change_its_cluster_key_in_time(
    story: Story, key: str
) -> None:
    story.remove_carl()
    story.events.append(
        h.MembersListed(started=99, at=99, device="anna", alive=PAIR, cluster_key=key)
    )

    expected = set() if key == "new key" else {"key_changes_after_a_removal"}
    assert story.violated_rules() == expected


# --- Files, receipts and members ------------------------------------------------------


def test_checker_reports_a_download_that_differs_from_the_uploaded_file(
    story: Story,
) -> None:
    marker = story.file.marker
    story.alter("carl", downloads={marker: "content"})
    assert not story.violated_rules()

    story.events.append(h.Downloaded(at=99, device="bert", marker=marker, digest="bad"))
    assert story.violated_rules() == {"files_are_intact"}


def test_checker_reports_a_file_that_cannot_be_downloaded(story: Story) -> None:
    story.alter("carl", downloads={story.file.marker: "error: unavailable"})

    assert story.violated_rules() == {"files_are_available"}


@pytest.mark.parametrize("is_safe", [False, True])
def test_file_must_outlive_its_uploader_only_if_it_was_reported_as_replicated(
    story: Story, is_safe: bool
) -> None:
    """A file is *safe* once both of its replicas have stored it."""
    file = story.send("carl", "#lobby", to=EVERYONE, kind=WriteKind.FILE)
    story.alter("carl", safe_files=(file.marker,) if is_safe else ())
    story.checkpoint()
    story.remove_carl()
    story.alter("bert", downloads={file.marker: "error: unavailable"})

    assert story.violated_rules() == ({"files_are_available"} if is_safe else set())


@pytest.mark.parametrize(
    ("is_same_round", "has_copy", "is_due"),
    [(True, False, False), (True, True, True), (False, False, True)],
)
def test_replicated_file_may_be_lost_only_if_both_replicas_are_removed_in_one_round(
    story: Story, is_same_round: bool, has_copy: bool, is_due: bool
) -> None:
    def remove(device: str) -> None:
        story.events.append(
            h.DevicesRemoved(
                started=story.tick(), at=story.tick(), by="anna", devices=(device,)
            )
        )

    file = story.send("carl", "#lobby", to=EVERYONE, kind=WriteKind.FILE)
    story.alter("carl", safe_files=(file.marker,))
    story.checkpoint()
    story.remove_carl()
    remove("first replica")
    if not is_same_round:
        story.checkpoint()
    remove("second replica")
    story.alter("anna", stored_files=(file.marker,) if has_copy else ())
    story.alter("bert", downloads={file.marker: "error: unavailable"})

    assert story.violated_rules() == ({"files_are_available"} if is_due else set())


def test_checker_reports_a_receipt_from_a_member_that_lacks_the_message(
    story: Story,
) -> None:
    marker = story.public.marker
    story.events.append(
        h.ReceiptChecked(
            at=99, device="anna", marker=marker, claimed=PAIR, lacking=("bert",)
        )
    )

    assert story.violated_rules() == {"receipts_are_honest"}


def test_checker_reports_a_receipt_that_omits_a_member_who_has_the_message(
    story: Story,
) -> None:
    story.alter("anna", receipt=PAIR)

    assert story.violated_rules() == {"receipts_are_complete"}


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        (FaultKind.KILL, {"device": "carl"}),
        (FaultKind.PAUSE, {"device": "carl"}),
        (FaultKind.PARTITION, {"groups": (PAIR, ("carl",))}),
    ],
)
def test_unreachable_member_may_be_listed_as_alive_only_until_the_deadline(
    story: Story, kind: FaultKind, fields: dict[str, Any]
) -> None:
    story.fault(kind, 100, 200, **fields)
    story.events += [
        h.MembersListed(started=110, at=110, device="anna", alive=EVERYONE),
        h.MembersListed(started=150, at=150, device="anna", alive=PAIR),
    ]
    assert not story.violated_rules()

    story.events.append(
        h.MembersListed(started=150, at=150, device="bert", alive=EVERYONE)
    )
    assert story.violated_rules() == {"failures_are_detected"}

    story.fault(FaultKind.PAUSE, 100, 145, device="bert")
    assert not story.violated_rules()


@pytest.mark.parametrize(
    "members",
    [
        {"anna": "alive", "bert": "alive", "carl": "dead"},
        {"anna": "alive", "bert": "alive", "carl-91c0": "alive"},
    ],
)
def test_checker_reports_an_incorrect_member_list_after_recovery(
    story: Story, members: dict[str, str]
) -> None:
    story.alter("anna", members=members)

    assert story.violated_rules() == {"members_agree"}
