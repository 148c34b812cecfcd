"""
Check that a member's valid entries cost their phone's host no more than their size.

Random bytes never get past decryption. Here, Mallory's computer signs and encrypts each
kind of entry and handover item properly, and a host receives two amounts of it.
"""

import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from itertools import count, islice
from random import Random
from typing import NamedTuple

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.containers import batched
from gossipchat.base.types import (
    MAX_EPOCH,
    MAX_SEQ,
    MAX_WALL_MS,
    EntryId,
    Reference,
    SortPosition,
)
from gossipchat.chat.model.conversation import LOBBY
from gossipchat.chat.model.entries import EntryKind
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.node.services.messaging.conversations import MAX_UNOPENED
from gossipchat.chat.protocol.core.shared_items import (
    AUTHOR_PREFIX_BYTES,
    MAX_ITEMS,
    MAX_ITEMS_PER_ENTRY,
    Following,
    ItemKind,
    ReadPage,
    ReadRange,
    SharedItem,
    deletion_secret_item,
    message_key_item,
    write_handover,
)
from gossipchat.chat.protocol.delivery.news import CHECK_INTERVAL, OFFERED_WAIT
from gossipchat.chat.storage.messages.broadcasts import read_broadcasts
from gossipchat.chat.storage.messages.threads import find_thread
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import MAX_ORDER_KEY
from testbed.deferreds import result_of
from testbed.team_builder import TeamBuilder
from tests.ciphers import readers
from tests.e2e.hostile.entries import FLOODS, Attacker, Target
from tests.inline_team import InlineTeam, forge_entry
from tests.line_counts import count_allocated_bytes, count_lines

GROWTH = 4
"""The ratio between the two amounts. A quadratic cost grows by its square."""

MAX_COST_GROWTH = 1.5 * GROWTH

ITEMS_PER_ENTRY = 16
RECORDS_PER_PAGE = 8

STEPS_PER_CALLBACK = 100


class Cost(NamedTuple):
    """What a host has spent. Unlike times, these do not depend on the machine."""

    lines: int
    sql_steps: int
    peak_bytes: int


class Scene:
    """A server hosts Mallory's phone, which has its sidebar open."""

    def __init__(self) -> None:
        builder = TeamBuilder.of("anna", "mallory")
        builder.add_server("server")
        self.team = InlineTeam(builder)
        self.host = self.team["server"]
        self.phone = self.team.host("phone", on="server", to="mallory")
        self.person = builder.person("mallory")
        self.message = EntryId.parse(self.team["anna"].say("hello"))
        self.team.run()
        self.team.disconnect("server")
        self.writer = self.team.thief("mallory")
        self.phone.conversations.watch(lambda _: None)
        result_of(self.phone.conversations.refresh())
        self.phone.do_not_disturb.watch(lambda _: None)
        self.team.run()

    def close(self) -> None:
        for node in self.team.nodes.values():
            node.stop()

    def ask(self, do: str, **fields: object) -> None:
        """Make a request on Mallory's computer, and let its timers run."""
        response = self.team.ask("mallory", do, **fields)
        assert "error" not in response, response
        self.team.run()

    def attacker(self) -> Attacker:
        """Return a generator of entries that signs as Mallory's computer."""
        identities = self.team.builder.identities
        target = Target(
            key=self.host.key,
            readers=readers(identities["server"]),
            messages=[Reference(self.message)],
        )
        return Attacker(0, target, Random(0), signing_key=identities["mallory"])

    def handover(self, items: tuple[SharedItem, ...]) -> Batch:
        """Return a batch in which Mallory's computer shares items with her phone."""
        chat = chat_of(self.team["mallory"].peer)
        cipher = chat.handovers.device.cipher
        kind, body = write_handover(chat.people, self.person, cipher, items)
        batch = forge_entry(self.writer, kind, body, self.host.wall_ms)
        phone = chat_of(self.host.peer).linked.of(self.person)
        assert len(phone.read(batch.feed.author, batch.entries()[0])) == len(items)
        return batch

    def cost_of(self, batches: list[Batch], *, per_frame: int) -> Cost:
        """Deliver batches to the host, and measure what that takes."""
        steps = count()
        tick = partial(_count_step, steps)
        for connection in self.host.database.connections:
            connection.set_progress_handler(tick, STEPS_PER_CALLBACK)
        tracemalloc.start()
        try:
            lines = count_lines(
                partial(self.team.inject, "server", *batches, per_frame=per_frame)
            )
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        replication = self.host.peer.replication
        last = batches[-1]
        stored = replication.log.registers_of(last.feed.author)
        is_register = last.tip in {each.tip for each in stored}
        assert is_register or replication.log.holds(last.feed.entry(last.last))
        return Cost(lines=lines, sql_steps=next(steps), peak_bytes=peak_bytes)


def _count_step(steps: Iterator[int]) -> None:
    next(steps)


# --- Handover items. Each function returns the item with a given number. --------------


def message_key(scene: Scene, number: int) -> SharedItem:
    return message_key_item(scene.message.feed.entry(number + 1), number.to_bytes(32))


def deletion_secret(scene: Scene, number: int) -> SharedItem:
    return deletion_secret_item(scene.writer.feed.author, number.to_bytes(32))


def completion(scene: Scene, number: int) -> SharedItem:
    return SharedItem(ItemKind.COMPLETION, number.to_bytes(32))


def choice(name: str, value: object, scene: Scene, number: int) -> SharedItem:
    name = name.format(number=number, person=scene.person, other=f"{number:032x}")
    return SharedItem(ItemKind.CHOICE, name.encode(), msgpack.encode(value), version=1)


def page(
    record: Callable[[int], ReadRange | Following],
    scene: Scene,
    number: int,
    subject: str = "#lobby",
) -> SharedItem:
    first = number * RECORDS_PER_PAGE
    records = [record(first + offset) for offset in range(RECORDS_PER_PAGE)]
    content = ReadPage(
        person=scene.person,
        subject=subject.format(number=number),
        ranges=tuple(each for each in records if isinstance(each, ReadRange)),
        follows=tuple(each for each in records if isinstance(each, Following)),
    )
    return SharedItem(ItemKind.READ_POSITION, b"", msgpack.encode(content), 10**6)


def read_range(first: int, last: int, order_key: int) -> ReadRange:
    author = bytes(AUTHOR_PREFIX_BYTES)
    return ReadRange(
        thread=0, author=author, epoch=0, first=first, last=last, order_key=order_key
    )


def earlier_range(number: int) -> ReadRange:
    seq = 10**6 - 2 * number
    return read_range(first=seq, last=seq, order_key=0)


def overlapping_range(number: int) -> ReadRange:
    """Return a range that cannot be joined with the others, because its key falls."""
    return read_range(first=1, last=number + 1, order_key=10**6 - number)


def following(number: int) -> Following:
    return Following(thread=number, is_followed=True, order_key=1)


ITEMS: dict[ItemKind, dict[str, Callable[[Scene, int], SharedItem]]] = {
    ItemKind.MESSAGE_KEY: {"keys": message_key},
    ItemKind.DELETION_SECRET: {"secrets": deletion_secret},
    ItemKind.COMPLETION: {"completions": completion},
    ItemKind.CHOICE: {
        "unknown-choices": partial(choice, "x{number} {person}", True),
        "muted-rooms": partial(choice, "mute #r{number}", True),
        "muted-people": partial(choice, "mute {other}", True),
        "open-rooms": partial(choice, "open #r{number}", [True]),
        "marked-rooms": partial(choice, "unread #r{number}", ["f" * 112]),
        "unread-from": partial(choice, "from {other}", 1),
    },
    ItemKind.READ_POSITION: {
        "earlier-ranges": partial(page, earlier_range),
        "overlapping-ranges": partial(page, overlapping_range),
        "follows": partial(page, following),
        "read-rooms": partial(page, following, subject="#r{number}"),
    },
}
"""The ways to flood a host with each kind of item."""

ITEM_FLOODS = {name: make for each in ITEMS.values() for name, make in each.items()}


# --- Encrypted entries, which Mallory's own node writes for her phone to decrypt. -----


def write_direct(scene: Scene, number: int) -> None:
    scene.ask("say", room="@anna", text=f"message {number}")


def write_in_room(scene: Scene, number: int) -> None:
    scene.ask("say", room="&plans", text=f"message {number}")


def create_room(scene: Scene, number: int) -> None:
    scene.ask("create_room", room=f"r{number}", private=True)


def invite_and_kick(scene: Scene, number: int) -> None:
    write_in_room(scene, number)
    scene.ask("invite_to", room="&plans", user="anna", history=True)
    scene.ask("kick", room="&plans", user="anna")


SCRIPTS: dict[str, tuple[Callable[[Scene, int], None], set[EntryKind]]] = {
    "direct-messages": (write_direct, {EntryKind.DIRECT_MESSAGE}),
    "room-messages": (write_in_room, {EntryKind.ROOM_MESSAGE}),
    "new-rooms": (create_room, {EntryKind.ROOM_CHANGE}),
    "membership": (
        invite_and_kick,
        {EntryKind.ROOM_KEY, EntryKind.ROOM_SNAPSHOT, EntryKind.ROOM_HISTORY},
    ),
}
"""What Mallory does repeatedly, and the kinds of entry that this must produce."""


def run_script(scene: Scene, name: str, repetitions: int) -> list[Batch]:
    script, kinds = SCRIPTS[name]
    scene.ask("create_room", room="plans", private=True)
    for number in range(repetitions):
        script(scene, number)
    database = scene.team["mallory"].database.reader.database
    rows = database.execute("SELECT encoded FROM batches ORDER BY n")
    stored = (Batch.parse(encoded) for (encoded,) in rows)
    holds = scene.host.peer.replication.log.holds
    batches = [each for each in stored if not holds(each.feed.entry(each.last))]
    assert kinds <= {entry.kind for batch in batches for entry in batch.entries()}
    return batches


# --- The check ------------------------------------------------------------------------


RELOADING = {EntryKind.ROOM_CHANGE, EntryKind.ROOM_SNAPSHOT, "membership"}
"""The floods that make a host load a room again. A real host does so in short steps,
and once for all changes that have arrived meanwhile. An inline one would finish a load
after each frame, so it gets them in one frame."""


def flood(scene: Scene, name: str, batch_count: int) -> list[Batch]:
    if name in SCRIPTS:
        return run_script(scene, name, batch_count)
    if name in FLOODS:
        attacker = scene.attacker()
        introduction = attacker.introduce()
        batches = (attacker.small_batch(name) for _ in range(batch_count))
        return [introduction, *batches]
    items = map(partial(ITEM_FLOODS[name], scene), count())
    # A table with a small limit is filled first, since trimming it costs the most then.
    filling = islice(items, MAX_ITEMS.get(next(items).kind, 0))
    handovers = map(scene.handover, batched(filling, MAX_ITEMS_PER_ENTRY))
    scene.team.inject("server", *handovers)
    handovers = map(scene.handover, batched(items, ITEMS_PER_ENTRY))
    return list(islice(handovers, batch_count))


def test_every_kind_of_entry_and_item_has_a_flood() -> None:
    assert set(EntryKind) <= {each.entry_kind for each in FLOODS.values()}
    assert set(ItemKind) == set(ITEMS)
    assert ITEM_FLOODS.keys().isdisjoint(FLOODS)


@pytest.mark.full
@pytest.mark.parametrize("batch_count", [2, pytest.param(16, marks=pytest.mark.soak)])
@pytest.mark.parametrize("name", [*FLOODS, *SCRIPTS, *ITEM_FLOODS])
def test_cost_of_valid_input_grows_no_faster_than_its_size(
    name: str, batch_count: int
) -> None:
    costs = []
    for amount in (batch_count, GROWTH * batch_count):
        with closing(Scene()) as scene:
            batches = flood(scene, name, amount)
            per_frame = len(batches) if name in RELOADING else 1
            costs.append(scene.cost_of(batches, per_frame=per_frame))
    small, large = costs

    for measure, before, after in zip(Cost._fields, small, large, strict=True):
        assert after <= MAX_COST_GROWTH * before, measure


@pytest.mark.full
@pytest.mark.parametrize("name", ["muted-people", "marked-rooms", "unread-from"])
def test_host_copies_no_table_for_each_choice(name: str) -> None:
    """A copy is one line, and is freed again, so the general check cannot see it."""
    allocated = []
    for batch_count in (24, GROWTH * 24):
        with closing(Scene()) as scene:
            batches = flood(scene, name, batch_count)
            inject = partial(
                scene.team.inject, "server", *batches, per_frame=len(batches)
            )
            allocated.append(count_allocated_bytes(inject))
    small, large = allocated

    assert large <= MAX_COST_GROWTH * small


@pytest.mark.full
@pytest.mark.parametrize("name", ["muted-rooms", "open-rooms"])
def test_choices_about_invented_rooms_do_not_grow_the_sidebar_without_limit(
    name: str,
) -> None:
    with closing(Scene()) as scene:
        items = (ITEM_FLOODS[name](scene, n) for n in range(MAX_UNOPENED + 100))
        handovers = map(scene.handover, batched(items, MAX_ITEMS_PER_ENTRY))
        scene.team.inject("server", *handovers)

        listed = {each.id for each in result_of(scene.phone.conversations.refresh())}

    assert len(listed - {"#lobby"}) == MAX_UNOPENED


@pytest.mark.full
@pytest.mark.parametrize("seq", [MAX_SEQ, 2**64 - 1])
def test_highest_sequence_numbers_in_marks_and_ids_are_merely_unknown(seq: int) -> None:
    with closing(Scene()) as scene:
        id = scene.message.feed.entry(seq)
        mark = choice("unread #lobby", [str(SortPosition(1, id))], scene, 0)
        scene.team.inject("server", scene.handover((mark,)))

        assert result_of(scene.phone.conversations.refresh())
        assert find_thread(scene.host.database.reader, id, LOBBY) is None


@pytest.mark.full
def test_entries_with_the_highest_numbers_are_stored_and_read() -> None:
    with closing(Scene()) as scene:
        attacker = scene.attacker()
        batches = [attacker.introduce()]
        for epoch, name in enumerate(FLOODS):
            entries = [
                replace(entry, order_key=MAX_ORDER_KEY, wall_ms=MAX_WALL_MS)
                for entry in attacker.small_batch(name).entries()
            ]
            first = MAX_SEQ + 1 - len(entries)
            writer = scene.writer.for_register(MAX_EPOCH - epoch, first)
            batches.append(writer.compose(entries))
        scene.team.inject("server", *batches)
        # Streams wait for the entries before these, which may be on their way.
        for _ in range(round(OFFERED_WAIT / CHECK_INTERVAL) + 1):
            scene.host.clock.advance(CHECK_INTERVAL)
        scene.host.restart()

        holds = scene.host.peer.replication.log.holds
        assert all(holds(each.feed.entry(each.last)) for each in batches)
        assert result_of(scene.host.view(scene.person).conversations.refresh())
        assert read_broadcasts(scene.host.database.reader, 0).broadcasts
