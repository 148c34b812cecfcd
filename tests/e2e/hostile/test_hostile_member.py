"""
Tests that a member with modified software cannot exhaust a node or destroy its history.

Anna's node is attacked directly, and passes everything on to Ben's. An IRC client and
``tail --follow`` are attached to Anna's node throughout the attack. Afterward, it gets
a ``max_bytes`` of a few MB, and has to delete whatever the attackers have sent.
"""

import socket
import threading
from collections import Counter
from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import contextmanager, suppress
from math import ceil
from pathlib import Path
from typing import NamedTuple

import pytest

from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.types import EntryId, Reference
from gossipchat.chat.model.entries import EntryKind
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.member.data_dir import read_encryption_key
from gossipchat.cluster.wire.keyring import format_key
from testbed.lab import Follower, Lab, NodeProcess
from testbed.lab.irc import WITH_IRC, irc_port, new_password
from testbed.lab.versions import use_version
from tests.e2e.faults.attackers import in_background
from tests.e2e.hostile.entries import (
    FLOODS,
    SHARED_ROOM,
    UNKNOWN_KIND,
    Attacker,
    Shape,
    Target,
)
from tests.e2e.hostile.member import HostileMember
from tests.e2e.hostile.small_limits import (
    SMALL_SETTINGS,
    SMALL_TABLES,
    build_small_version,
)

pytestmark = pytest.mark.cold_start

CLUSTER_KEY = bytes(range(32))

HISTORY_LENGTH = 20
"""Number of messages that each honest user sends just before the attack."""

LAST_MESSAGE = "after the attack"

MB = 1_000_000
MEMORY_LIMIT = 200 * MB

PROLONGED_MEMORY_LIMIT = 300 * MB
"""The prolonged flood fills about 145 MB of tables, and a flooded node needs up to
135 MB besides its tables."""

PROLONGED_VOLUME = 200_000
"""Bytes of each kind of entry that each attacker sends in the prolonged flood."""

PRIVATE_ROOM = "&family"
ARCHIVED_ROOM = "#ops"

Flood = Callable[[Attacker], Iterator[Batch]]


class Scale(NamedTuple):
    """The number of attackers, and the storage that they have to fill."""

    identities: int
    max_bytes: int


FULL_SCALE = Scale(identities=50, max_bytes=10 * MB)
SMALL_SCALE = Scale(identities=12, max_bytes=4 * MB)


@pytest.mark.promise("key-holders")
def test_flood_generator_exists_for_every_kind_of_log_entry() -> None:
    """If this fails, add a generator for the new kind to ``FLOODS``."""
    flooded = {flood.entry_kind for flood in FLOODS.values()}

    assert flooded == {*EntryKind, UNKNOWN_KIND}


@pytest.mark.promise("key-holders")
@pytest.mark.processes
@pytest.mark.minute
def test_node_withstands_every_kind_of_entry_and_frame(lab: Lab) -> None:
    run_attack(lab, every_kind(volume_per_kind=30_000), seed=1, scale=SMALL_SCALE)


@pytest.mark.soak
def test_node_withstands_every_kind_of_entry_and_frame_from_50_identities(
    lab: Lab,
) -> None:
    run_attack(lab, every_kind(volume_per_kind=30_000), seed=1)


@pytest.mark.soak
@pytest.mark.parametrize(("seed", "is_interleaved"), [(2, True), (3, True), (4, False)])
def test_node_withstands_a_prolonged_flood_of_every_kind(
    lab: Lab, seed: int, is_interleaved: bool
) -> None:
    watchdog = run_attack(
        lab,
        every_kind(PROLONGED_VOLUME),
        seed=seed,
        is_interleaved=is_interleaved,
        memory_limit=PROLONGED_MEMORY_LIMIT,
    )

    assert watchdog.overfull_tables == {}


@pytest.mark.soak
def test_memory_levels_off_once_a_prolonged_flood_has_filled_small_tables(
    lab: Lab, tmp_path: Path
) -> None:
    """With the usual limits, the growth of the tables would hide a leak."""
    use_version(lab, "anna", build_small_version(tmp_path))
    team = HonestTeam(lab, settings=SMALL_SETTINGS)
    anna = team.anna
    tables = anna.status()["memory"]
    assert sum(tables[name]["limit"] for name in SMALL_TABLES) < 20 * MB
    watchdog = Watchdog(anna)
    hostile = team.hostile_member(FULL_SCALE, seed=2)
    flood = every_kind(PROLONGED_VOLUME)
    batches = schedule(hostile.attackers, flood, is_interleaved=True)

    with under_attack(team, hostile, watchdog):
        memory = send_flood(team, hostile, batches)

    growth = memory[-1] - memory[len(memory) * 3 // 4 - 1]
    lab.record_timing("MB that the last quarter of the flood added", growth / MB)
    assert growth < 10 * MB
    assert watchdog.overfull_tables == {}


@pytest.mark.soak
@pytest.mark.parametrize("kind", FLOODS)
def test_node_withstands_50_identities_that_all_flood_it_with_one_kind_of_entry(
    lab: Lab, kind: str
) -> None:
    """
    The attackers send only batches. Their other frames would be the same for every
    kind, and the tests above cover them.
    """

    def flood(attacker: Attacker) -> Iterator[Batch]:
        for shape in Shape:
            volume = 1_000_000 if shape is Shape.LARGE else 150_000
            yield from attacker.flood(kind, shape, volume)

    run_attack(
        lab,
        flood,
        seed=1,
        only_batches=True,
        fills_storage=kind != EntryKind.PRESENCE,  # Presence is kept only in memory.
    )


def every_kind(volume_per_kind: int) -> Flood:
    """
    Return a flood in which each attacker sends every kind of entry.

    The order of the kinds is random, and so is the ``Shape`` of each kind's entries.
    """

    def flood(attacker: Attacker) -> Iterator[Batch]:
        for kind in attacker.rng.sample(list(FLOODS), len(FLOODS)):
            shape = attacker.rng.choice(list(Shape))
            yield from attacker.flood(kind, shape, volume_per_kind)

    return flood


def schedule(
    attackers: Sequence[Attacker], flood: Flood, *, is_interleaved: bool
) -> list[bytes]:
    """
    Return every attacker's batches in the order in which they are sent.

    Interleaved attackers advance at the same rate, so none of them stands out.
    """
    batches: list[tuple[int, bytes]] = []
    for attacker in attackers:
        sent_bytes = 0
        for batch in [attacker.introduce(), *flood(attacker)]:
            batches.append((sent_bytes, batch.encoded))
            sent_bytes += len(batch.encoded)
    if is_interleaved:
        batches.sort()
    return [encoded for _, encoded in batches]


def run_attack(
    lab: Lab,
    flood: Flood,
    seed: int,
    *,
    scale: Scale = FULL_SCALE,
    is_interleaved: bool = True,
    only_batches: bool = False,
    fills_storage: bool = True,
    memory_limit: int = MEMORY_LIMIT,
) -> "Watchdog":
    """
    Attack Anna's node while the honest users chat, then check and restart it.

    Returns:
        The watchdog, which has read the node's status throughout.
    """
    team = HonestTeam(lab)
    anna = team.anna
    watchdog = Watchdog(anna)
    hostile = team.hostile_member(scale, seed)
    batches = schedule(hostile.attackers, flood, is_interleaved=is_interleaved)
    lab.record_timing("MB of batches sent", sum(map(len, batches)) / MB)
    with under_attack(team, hostile, watchdog) as (tail, irc):
        send_flood(team, hostile, batches, only_batches=only_batches)

        team.chat(LAST_MESSAGE)
        team.check_history()
        team.check_shown_once(tail)
        lab.wait_for(irc.has_last_message.is_set, timeout=120)
        if fills_storage:
            check_flood_was_stored(anna, scale.max_bytes)
        read_everything(anna)
        for node in (anna, team.ben):
            check_memory(node, "during the attack", memory_limit)

    assert anna.stop() == 0
    anna.restart()
    with in_background(watchdog.run):
        team.chat("after the restart")
        team.check_history()
        read_everything(anna)
    check_memory(anna, "after the restart", memory_limit)

    if fills_storage:
        assert anna.stop() == 0
        team.set_max_bytes(scale.max_bytes)
        anna.restart()
        lab.wait_for(lambda: anna.status()["counts"].get("storage.deleted.size"))
        read_everything(anna)
        check_memory(anna, "while it deletes the flood", memory_limit)
    return watchdog


@contextmanager
def under_attack(
    team: "HonestTeam", hostile: HostileMember, watchdog: "Watchdog"
) -> Iterator[tuple[Follower, "IrcListener"]]:
    """Attach two clients to Anna's node, yield them, and keep the attackers alive."""
    tail = team.anna.follow("tail", SHARED_ROOM, "--since", "0")
    irc = IrcListener(team.anna)
    with (
        in_background(irc.run),
        hostile,
        in_background(hostile.ack_pings),
        in_background(watchdog.run),
    ):
        hostile.join()
        yield tail, irc


def send_flood(
    team: "HonestTeam",
    hostile: HostileMember,
    batches: Sequence[bytes],
    *,
    only_batches: bool = False,
) -> list[int]:
    """
    Send an equal share of the batches over each attacker's link, while the team chats.

    Returns:
        The resident memory of Anna's node after each share, in bytes.
    """
    memory = []
    per_link = ceil(len(batches) / len(hostile.attackers))
    for number, attacker in enumerate(hostile.attackers):
        start = number * per_link
        hostile.send_batches(attacker, batches[start : start + per_link])
        if not only_batches:
            hostile.send_every_other_message(attacker)
        if number % 10 == 0:
            team.chat(f"during the attack, round {number}")
        memory.append(team.anna.memory())
    return memory


def check_flood_was_stored(node: NodeProcess, min_bytes: int) -> None:
    """Check that the attack filled the node's storage instead of just being dropped."""
    # Honest messages overtake the flood, so the node may still be working through it.
    node.lab.wait_for(lambda: node.status()["storage"]["bytes"] > min_bytes)


def check_memory(node: NodeProcess, when: str, limit: int) -> None:
    peak = node.peak_memory()
    node.lab.record_timing(f"peak MB of {node.name}'s node {when}", peak / MB)
    assert peak < limit


def read_everything(node: NodeProcess) -> None:
    """
    Make the requests that a client makes at startup, so that their cost is measured.
    """
    with node.connect() as client:
        for request in ("members", "people", "rooms", "private_rooms", "conversations"):
            list(client.stream(request))
        list(client.stream("tail", last=1000))
        list(client.stream("search", words="x"))


class HonestTeam:
    """Two honest users, with a record of everything that they have written."""

    def __init__(self, lab: Lab, settings: str = "") -> None:
        self._lab = lab
        self._extra_settings = settings
        lab.install_key(format_key(CLUSTER_KEY), "anna", "ben")
        config = lab.config_option("")
        self._annas_settings = Path(config[1])
        self.set_max_bytes(0)
        self.anna = lab.start("anna", "--nick", "anna", *WITH_IRC, *config)
        self.ben = lab.start(
            "ben", "--nick", "ben", *lab.no_rate_limit(), seeds=[self.anna]
        )
        self._nodes = (self.anna, self.ben)
        self._sent: dict[str, dict[str, str]] = {}
        """The text of each honest message, by Anna's name for its room and by ID."""

        for node in self._nodes:
            self._say(node, SHARED_ROOM, "hello")
        lab.wait_for_each(self._nodes, lambda node: len(node.texts()) == 2)
        lab.wait_for_nicks(self._nodes, "anna", "ben")
        self.anna.request("create_room", room=PRIVATE_ROOM, private=True)
        self.anna.request("invite_to", room=PRIVATE_ROOM, user="ben")
        self.anna.request("create_room", room=ARCHIVED_ROOM)
        self.anna.request("archive", room=ARCHIVED_ROOM)
        lab.wait_for(lambda: self.ben.stream("private_rooms"))
        for node in self._nodes:
            self._write_history(node)
        self.chat("before the attack")
        self.check_history()

    def set_max_bytes(self, max_bytes: int) -> None:
        """Set the limit that Anna's node has from its next start."""
        # During the attack, each check reads thousands of invented members.
        trim_interval = 1 if max_bytes else 10
        settings = (
            f"retention.max_bytes = {max_bytes}\n"
            f"retention.trim_interval = {trim_interval}\n"
            "chat.say_rate = 0\n"
            f"{self._extra_settings}"
        )
        self._annas_settings.write_text(settings, encoding="utf-8")

    def hostile_member(self, scale: Scale, seed: int) -> HostileMember:
        """Return the attackers of Anna's node."""
        return HostileMember(
            self.anna,
            self._target(),
            cluster_key=CLUSTER_KEY,
            identities=scale.identities,
            seed=seed,
        )

    def _target(self) -> Target:
        """Return what an attacker can learn about Anna's node."""
        ids = [EntryId.parse(id) for id in self._sent[SHARED_ROOM]]
        key = ids[0].author
        public_key = read_encryption_key(self.anna.data_dir).public_key()
        return Target(
            key=key,
            readers={key: public_key.public_bytes_raw()},
            messages=list(map(Reference, ids)),
        )

    def chat(self, text: str) -> None:
        """Have both users send a public, a private and a direct message."""
        for node in self._nodes:
            self._say(node, SHARED_ROOM, text)
            self._say(node, PRIVATE_ROOM, text)
        self._say(self.anna, "@ben", text)
        self._say(self.ben, "@anna", text, room_on_annas_node="@ben")

    def check_history(self) -> None:
        """Check that Anna's node has every honest message, member and rule intact."""
        damage: dict[str, list[str]] = {}
        checks = Counter[str]()

        def is_intact(room: str) -> bool:
            checks[room] += 1
            # Paging through a flood takes minutes, so it must not start too early.
            latest = next(reversed(self._sent[room]))
            try:
                self.anna.request("message", target=latest)
            except (RefusedError, UsageError) as exc:
                damage[room] = [f"{latest}: {exc}"]
                return False
            damage[room] = list(self._find_damage(room).values())
            return not damage[room]

        try:
            self._lab.wait_for_each(
                self._sent, is_intact, "every honest message is intact", timeout=120
            )
        except AssertionError as exc:
            # A low number of checks means that the node was slow to answer.
            for room, lines in damage.items():
                exc.add_note(
                    f"{room}: {len(lines)} of {len(self._sent[room])} messages differ"
                    f" after {checks[room]} checks"
                )
                for line in lines:
                    exc.add_note(f"  {line}")
            raise
        (private_room,) = [
            room
            for room in self.anna.stream("private_rooms")
            if room["room"] == PRIVATE_ROOM
        ]
        nicks = sorted(member["nick"] for member in private_room["members"])
        assert nicks == ["anna", "ben"]
        assert self.anna.request("room", room=ARCHIVED_ROOM)["is_archived"]

    def check_shown_once(self, tail: Follower) -> None:
        """Check that a client has seen each honest message in the shared room once."""
        expected = self._sent[SHARED_ROOM]

        def shown() -> Counter[str]:
            return Counter(row["id"] for row in tail.rows if row["id"] in expected)

        self._lab.wait_for(lambda: shown().keys() == expected.keys(), timeout=120)
        assert set(shown().values()) == {1}

    def _write_history(self, node: NodeProcess) -> None:
        texts = [
            f"{number}: the notes of today's meeting are in the usual place, and"
            f" {node.name} would like everyone to read them before the next one"
            for number in range(HISTORY_LENGTH)
        ]
        for row, text in zip(node.say_many(texts, SHARED_ROOM), texts, strict=True):
            self._sent[SHARED_ROOM][row["id"]] = text

    def _find_damage(self, room: str) -> dict[str, str]:
        """Describe, by ID, each honest message that Anna's node lacks or changed."""
        expected = self._sent[room]
        texts = current_texts(self.anna, room, expected)
        found = {id: repr(text) for id, text in texts.items()}
        return {
            id: f"{id} ({text[:30]!r}) is {found.get(id, 'missing')}"
            for id, text in expected.items()
            if texts.get(id) != text
        }

    def _say(
        self, node: NodeProcess, room: str, text: str, room_on_annas_node: str = ""
    ) -> None:
        id = node.say(text, room)
        self._sent.setdefault(room_on_annas_node or room, {})[id] = text


def current_texts(node: NodeProcess, room: str, ids: Container[str]) -> dict[str, str]:
    """
    Page through a room's history, and return the current text for each of ``ids``.
    """
    texts = {}
    before = None
    with node.connect() as client:
        while page := list(
            client.stream("history", room=room, before=before, limit=1000)
        ):
            before = page[0]["sort_key"]
            for row in page:
                if row["id"] in ids:
                    texts[row["id"]] = row["text"]
    return texts


class IrcListener:
    """An IRC client that joins the shared room and reads whatever it is sent."""

    def __init__(self, node: NodeProcess) -> None:
        self._socket = socket.create_connection(("127.0.0.1", irc_port(node)))
        self._socket.settimeout(0.2)
        registration = f"PASS {new_password(node)}\r\nNICK a\r\nUSER a 0 * :a\r\n"
        self._socket.sendall(registration.encode())
        self.has_last_message = threading.Event()

    def run(self, stop: threading.Event) -> None:
        """Read until ``stop`` is set. This raises if the node disconnects."""
        partial_line = b""
        with self._socket:
            while not stop.is_set():
                with suppress(TimeoutError):
                    received = self._socket.recv(1 << 20)
                    assert received, "the node has disconnected the IRC client"
                    lines, _, partial_line = (partial_line + received).rpartition(b"\n")
                    if b"\nPING " in b"\n" + lines:
                        self._socket.sendall(b"PONG :ida\r\n")
                    if LAST_MESSAGE.encode() in lines:
                        self.has_last_message.set()


class Watchdog:
    """Keep asking a node for its status."""

    def __init__(self, node: NodeProcess) -> None:
        self._node = node
        self.overfull_tables: dict[str, object] = {}
        """The usage of each table that was ever seen above its limit, by name."""

    def run(self, stop: threading.Event) -> None:
        """Poll until ``stop`` is set. This raises if the node does not answer."""
        with self._node.connect() as client:
            # A status goes through every member, so frequent polls would slow the node.
            while not stop.wait(1):
                for name, usage in client.request("status")["memory"].items():
                    if usage["bytes"] > usage["limit"]:
                        self.overfull_tables[name] = usage
