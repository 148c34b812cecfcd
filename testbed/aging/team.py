"""
The working life of a team: messages, private rooms, turnover, new laptops and restores.

Every device is restarted once a day. On the days on which its person writes, it also
links to the device that was online before it, catches up, and then serves the next one.
The history is therefore handed along like a baton, and no device is always on.

In a large team, only a sample of the people are *checked*. Their devices store
everything. The other devices write and restart in the same way, but receive only the
logs of their own person and of the checked people with whom they can share a room.

What happens when depends only on the seed, and not on the nodes' own random numbers.
"""

from __future__ import annotations

import os
import time
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable
from concurrent.futures import Executor, Future
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from math import ceil
from pathlib import Path
from random import Random

from gossipchat.base.containers import batched
from gossipchat.base.types import AuthorKey, EntryId, PersonId
from gossipchat.base.warnings import Audience
from gossipchat.chat.model.bodies import Invitation, Kick, MessageKind, Say
from gossipchat.chat.model.conversation import Conversation, PrivateRoom, PublicRoom
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.room_view import RoomState
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.team.roster.statements import RosterStatement
from gossipchat.chat.team.sync import events as team_events
from gossipchat.chat.team.sync.machine import TeamMachine
from gossipchat.cluster.effects import RequestRejected
from gossipchat.cluster.log.chains import TipsByDevice
from gossipchat.cluster.log.clock import MIN_PLAUSIBLE_WALL_MS
from gossipchat.cluster.log.feed import PERMANENT_EPOCHS
from testbed.aging.devices import (
    LINGER_SECONDS,
    Client,
    Device,
    Network,
    RunningDevice,
    restart_offline,
)
from testbed.aging.ledger import Ledger, PrivateRoomRecord, Shown
from testbed.attachments import send_file
from testbed.inline import InlineExecutor
from testbed.team_builder import TeamBuilder

DAYS_PER_YEAR = 250
"""Working days."""

WORKING_DAY_MS = 365 * 24 * 3_600_000 // DAYS_PER_YEAR

PUBLIC_ROOMS = ("#lobby", *(f"#room{number}" for number in range(1, 10)))

FOUNDERS = 2
"""The default number of people who create the private rooms."""

MAX_ROOM_SIZE = 10

FILE_SHARE = 1 / 10
REPLY_SHARE = 1 / 4
OFFLINE_SHARE = 1 / 10
"""The fraction of visits that begin with a message from before the device is online."""

CATCH_UP_SECONDS = 1.0
SETTLE_SECONDS = 60.0

MIN_TASKS_PER_DAY = 6
"""Number of parts into which a day's restarts are divided, to keep all workers busy."""


@dataclass(frozen=True, kw_only=True)
class Habits:
    """How often things happen in a team. The rates are per person and year."""

    days_between_visits: int = 1
    """How often a device comes online, and its person writes. After more than 20
    working days without writing, a device would begin a new feed."""
    messages_per_visit: int = 1
    departures: float = 1 / 5
    new_laptops: float = 2 / 3
    """Each of a person's two devices lasts three years."""
    restores: float = 1 / 5
    backup_age_days: int = 10
    room_changes: float = 4
    uses_threads: bool = False


@dataclass(eq=False)
class Person:
    """A current member of staff."""

    nick: str
    id: PersonId
    is_checked: bool
    founder: str
    """The founder whose private rooms the person can be in, unless they are checked."""
    devices: list[Device] = field(default_factory=list)
    """The primary device, and then the linked one. Hosted devices are not listed."""
    keys: set[AuthorKey] = field(default_factory=set)
    """The keys of the person's current and former devices."""
    linked_on: int = 0
    """The day on which the linked device was added. Visits are counted from it."""
    tasks: deque[Callable[[Client], None]] = field(default_factory=deque)
    """What the person will do the next time that one of their devices is online."""


class AgingTeam:
    """
    A team that lives one working day at a time.

    Args:
        home: The directory for the devices' data directories.
        people: The size of the staff.
        days: The number of working days that will be lived. The last is in the past.
        checked: The number of people whose devices store and check everything.
        habits: How often things happen.
        founders: The number of checked people who create the private rooms. They never
            leave the team, and do not join each other's rooms. The more there are, the
            fewer rooms an unchecked device has to store.
        seed: Determines what happens on each day.
        workers: Restarts the devices that stay offline, while the others are online.

    Attributes:
        ledger: The messages so far.
        counts: How often each kind of event has happened.
        oldest_file: The message and content of a file that the owner's primary device
            has sent to a public room.
    """

    def __init__(
        self,
        home: Path,
        *,
        people: int,
        days: int,
        checked: int,
        habits: Habits,
        founders: int = FOUNDERS,
        seed: int = 0,
        workers: Executor | None = None,
    ) -> None:
        self.ledger = Ledger()
        self.counts: Counter[str] = Counter()
        self.builder = TeamBuilder("person0", seed=seed)
        self.staff: list[Person] = []
        self.day = 0
        self.days = days
        self._home = home
        self._habits = habits
        self._founders = founders
        self._workers = workers or InlineExecutor()
        self._rng = Random(seed)
        now_ms = int(time.time() * 1000)
        # Nodes take any earlier date for a broken clock, so a team that is too old to
        # fit after it has fewer days off.
        longest_day_ms = (now_ms - MIN_PLAUSIBLE_WALL_MS) // (days + 1)
        self._day_ms = min(WORKING_DAY_MS, longest_day_ms)
        self._first_day_ms = now_ms - (days + 1) * self._day_ms
        self._network = Network(Random(self._rng.random()), self._first_day_ms)
        self._numbers = count(1)
        self._ids: dict[str, PersonId] = {}
        self._checked_keys: set[AuthorKey] = set()
        self._restores: dict[Device, int] = {}
        self._leaving: set[tuple[PrivateRoomRecord, str]] = set()
        self._room_size = min(MAX_ROOM_SIZE, people * 3 // 4)
        self._owners_machine = TeamMachine(
            self.builder.identities["person0"],
            self.builder.stored("person0"),
            random_bytes=os.urandom,
        )

        self._set_up("person0", is_checked=True, founder="person0")
        for index in range(1, people):
            founder = f"person{index % founders}"
            self._hire(is_checked=index < checked, founder=founder)
        for index, person in enumerate(self.staff):
            person.linked_on = -(index % habits.days_between_visits)
        for index in range(max(founders, people // 2)):
            task = partial(self._create_room, f"&private{index}")
            self.staff[index % founders].tasks.append(task)
        self._relay = self._network.start(self.staff[0].devices[0])
        self.oldest_file = self._send_first_file()

    @property
    def checked_devices(self) -> list[Device]:
        return [
            device
            for person in self.staff
            if person.is_checked
            for device in person.devices
        ]

    def live_until(self, day: int) -> None:
        """Live through the working days up to the given one."""
        while self.day < day:
            self.day += 1
            morning_ms = self._first_day_ms + self.day * self._day_ms
            self._network.wall_ms = max(self._network.wall_ms, morning_ms)
            self.switch_off()
            self.switch_on()
            self._change_things()
            self._relay.learn(self._owners_machine.roster)
            self.counts["starts"] += sum(len(person.devices) for person in self.staff)

            everyone = self._round()
            visitors = {
                device
                for person, device in everyone
                if self._visits_today(person, device)
            }
            restarts = self._restart_offline(
                device
                for _, device in everyone
                if device not in visitors and device is not self._relay.device
            )
            for person, device in everyone:
                if device in visitors:
                    is_restored = self._back_up_or_restore(device)
                    is_offline = is_restored or self._rng.random() < OFFLINE_SHARE
                    work = partial(self._work, person)
                    self._visit(person, device, work, writes_offline=is_offline)
            self._end_day()
            for restart in restarts:
                restart.result()

    def settle(self) -> None:
        """Start each checked device twice more, without writing, so all catch up."""
        for _ in range(2):
            for person, device in self._round():
                if person.is_checked:
                    self._visit(person, device, self._idle)

    def problems(self) -> list[str]:
        """Describe each checked device's warnings and differences from the ledger."""
        problems: list[str] = []

        def check(node: RunningDevice) -> None:
            problems.extend(self._problems_of(node, [node.client]))

        for person, device in self._round():
            if person.is_checked:
                self._visit(person, device, check)
        return problems

    def feed_count(self, *, permanent: bool = False) -> int:
        """Return how many ordinary or permanent feeds a checked device stores."""
        replication = self._relay.peer.replication
        authors = [proof.device for proof in self.builder.proofs.values()]
        feeds = (
            feed for author in authors for feed in replication.log.feeds_by(author)
        )
        return sum(
            (feed.signed.epoch in PERMANENT_EPOCHS) == permanent for feed in feeds
        )

    def max_feed_count(self) -> int:
        """Return how many feeds the devices and their restores can account for."""
        counts = self.counts
        # A restored snapshot forks a feed into two branches, and then begins a new one.
        extra_feeds = counts["backups restored"] + 3 * counts["snapshots restored"]
        return counts["devices"] + extra_feeds

    def switch_off(self) -> None:
        """Stop the device that is still running, so that its files can be used."""
        self._network.stop(self._relay)

    def switch_on(self) -> None:
        """Undo ``switch_off``."""
        self._relay = self._network.start(self._relay.device)

    # --- Starting the devices ---------------------------------------------------------

    def _round(self) -> list[tuple[Person, Device]]:
        """Return every device in random order, with the running one first."""
        devices = [(person, each) for person in self.staff for each in person.devices]
        self._rng.shuffle(devices)
        # The last device is still running the next day, and cannot be restored then.
        devices.sort(key=lambda pair: pair[1] not in self._restores)
        devices.sort(key=lambda pair: pair[1] is not self._relay.device)
        return devices

    def _visits_today(self, person: Person, device: Device) -> bool:
        # If these waited for the usual visits, every snapshot could be too old for its
        # feed to be continued, and none would cause a fork.
        if device in self._restores and (
            device.backup is None or self.day >= self._restores[device]
        ):
            return True
        return (self.day - person.linked_on) % self._habits.days_between_visits == 0

    def _restart_offline(self, devices: Iterable[Device]) -> list[Future[None]]:
        # Each task carries a copy of its devices' rosters, so it should have only one.
        groups = defaultdict(list)
        for device in devices:
            groups[id(device.roster)].append(device)
        wall_ms = self._network.wall_ms
        seeds = self._network.rng
        task_size = ceil(2 * len(self.staff) / MIN_TASKS_PER_DAY)
        return [
            self._workers.submit(restart_offline, part, wall_ms, seeds.getrandbits(64))
            for group in groups.values()
            for part in batched(group, task_size)
        ]

    def _visit(
        self,
        person: Person,
        device: Device,
        use: Callable[[RunningDevice], None],
        *,
        writes_offline: bool = False,
    ) -> None:
        """Start a device, let it catch up, use it, and switch a device off again."""
        self.counts["visits"] += 1
        if device is self._relay.device:
            use(self._relay)
            return
        node = self._network.start(device, self._authors_for(person))
        if writes_offline:
            self._write_in_public(node.client)

        self._catch_up(node)
        use(node)
        if person.is_checked:
            self._network.stop(self._relay)
            self._relay = node
        else:
            self._network.stop(node)

    def _catch_up(self, node: RunningDevice) -> None:
        node.learn(self._owners_machine.roster)
        self._network.link(node, self._relay)
        self._network.run(CATCH_UP_SECONDS)
        behind = node.peer.replication.log.behind
        self._network.run_until(lambda: not behind(), SETTLE_SECONDS)

    def _authors_for(self, person: Person) -> frozenset[AuthorKey] | None:
        """Return the authors whose logs a person's devices receive, or None for all."""
        if person.is_checked:
            return None
        authors = self._checked_keys | person.keys
        for founder in self.staff[: self._founders]:
            if founder.nick != person.founder:
                authors -= founder.keys
        return frozenset(authors)

    def _back_up_or_restore(self, device: Device) -> bool:
        if device not in self._restores or device is self._relay.device:
            return False
        if device.backup is None:
            if device.directory.exists():
                device.back_up()
            return False
        if self.day < self._restores[device]:
            return False
        is_snapshot = (
            self.counts["backups restored"] > self.counts["snapshots restored"]
        )
        device.restore(is_snapshot=is_snapshot)
        del self._restores[device]
        self.counts["snapshots restored" if is_snapshot else "backups restored"] += 1
        return True

    def _idle(self, node: RunningDevice) -> None:
        self._network.run(SETTLE_SECONDS)

    def _end_day(self) -> None:
        """Let a subclass act after the day's visits."""

    def _problems_of(self, node: RunningDevice, clients: Iterable[Client]) -> list[str]:
        found = [
            f"for {client.nick}, {problem}"
            for client in clients
            for problem in self.ledger.problems(
                client.nick, self._read_everything(client)
            )
        ]
        found += [
            each.detail
            for each in node.member.warnings.problems()
            if each.kind.audience is Audience.OWNER
        ]
        return [f"{node.name}: {problem}" for problem in found]

    # --- Writing ----------------------------------------------------------------------

    def _work(self, person: Person, node: RunningDevice) -> None:
        # A new device learns of the private rooms once the other device has run.
        is_new = self.day == person.linked_on and node.device is person.devices[-1]
        self._use(person, node.client, knows_rooms=not is_new)
        self._network.run(LINGER_SECONDS)

    def _use(self, person: Person, client: Client, *, knows_rooms: bool) -> None:
        ways = [self._write_in_public, self._write_directly]
        if knows_rooms:
            ways.append(self._write_in_private)
            while person.tasks:
                person.tasks.popleft()(client)
        for _ in range(self._habits.messages_per_visit):
            self._rng.choice(ways)(client)

    def _send_first_file(self) -> tuple[EntryId, bytes]:
        text = "the first file"
        room = PublicRoom(RoomName(PUBLIC_ROOMS[0]))
        sending = send_file(self._relay.owner, room, text.encode(), caption=text)
        self.ledger.public[room.name].append(text)
        return self._network.wait(sending), text.encode()

    def _write_in_public(self, client: Client) -> None:
        name = self._rng.choice(PUBLIC_ROOMS)
        self._write(client, PublicRoom(RoomName(name)), self.ledger.public[name])

    def _write_in_private(self, client: Client) -> None:
        rooms = self.ledger.rooms_of(client.nick)
        if rooms:
            record = self._rng.choice(rooms)
            self._write(client, self._enter(client, record), record.texts)
        else:
            self._write_in_public(client)

    def _write_directly(self, client: Client) -> None:
        nick = client.nick
        known = client.node.roster.people
        others = [each for each in self.staff if each.nick != nick and each.id in known]
        if others:
            other = self._rng.choice(others)
            texts = self.ledger.direct[frozenset({nick, other.nick})]
            self._write(client, client.view.names.direct(other.id), texts)
        else:
            self._write_in_public(client)

    def _write(
        self, client: Client, conversation: Conversation, texts: list[str]
    ) -> None:
        """Send a file, a reply or a plain message, and add it to ``texts``."""
        self.counts["messages"] += 1
        text = f"message {self.counts['messages']} from day {self.day}"
        view = client.view
        wait = self._network.wait
        is_reply_due = self.counts["replies"] < self.counts["messages"] * REPLY_SHARE
        if self.counts["files"] < self.counts["messages"] * FILE_SHARE:
            self.counts["files"] += 1
            wait(send_file(view, conversation, text.encode(), caption=text))
        elif is_reply_due and (parent := self._latest_message(client, conversation)):
            self.counts["replies"] += 1
            # Half of the replies are in threads, and half of those in the oldest one.
            turn = self.counts["replies"] % 4 if self._habits.uses_threads else 0
            if turn == 3:
                parent = self._oldest_message(client, conversation)
            self._reply(client, parent, text, in_thread=turn in (1, 3))
        else:
            wait(view.sending.send(conversation, Say(text=text)))
        texts.append(text)
        wait(view.reading.mark_read(conversation))

    def _reply(
        self, client: Client, parent: ChatMessage, text: str, *, in_thread: bool
    ) -> None:
        reply = client.view.sending.reply(
            parent.id, Say(text=text), in_thread=in_thread
        )
        self._network.wait(reply)
        threads = self.ledger.threads
        if in_thread or parent.text in threads:
            threads[text] = threads.get(parent.text, parent.text)
            self.counts["thread replies"] += 1

    def _oldest_message(
        self, client: Client, conversation: Conversation
    ) -> ChatMessage:
        page = client.view.history.span(
            conversation, None, None, limit=1, oldest=True, kinds=[MessageKind.SAY]
        )
        return self._network.wait(page)[0]

    def _latest_message(
        self, client: Client, conversation: Conversation
    ) -> ChatMessage | None:
        page = self._network.wait(client.view.history.page(conversation, limit=1))
        return next((each for each in page if each.kind is MessageKind.SAY), None)

    def _read_everything(self, client: Client) -> dict[str, list[Shown]]:
        view = client.view
        wait = self._network.wait
        shown = {}
        for state in wait(view.conversations.refresh()):
            messages = page = wait(view.history.page(state.conversation, limit=1000))
            while page:
                before = page[0].id
                page = wait(view.history.page(state.conversation, before, limit=1000))
                messages = page + messages
            shown[view.names.name_of(state.conversation)] = [
                Shown(message.text, message.replies.count if message.replies else 0)
                for message in messages
                if message.kind is MessageKind.SAY or message.is_alert
            ]
        return shown

    # --- Private rooms ----------------------------------------------------------------

    def _create_room(self, name: str, client: Client) -> None:
        self._network.wait(client.view.rooms.create_private(name))
        room = client.view.rooms.describe_private(PrivateRoom(RoomName(name)))
        assert room is not None
        record = PrivateRoomRecord(name=name, id=room.id, founder=client.nick)
        record.add(record.founder, shares_history=True)
        self.ledger.private.append(record)
        self._fill_room(record, client)

    def _fill_room(self, record: PrivateRoomRecord, client: Client) -> None:
        """Invite people until a room has its usual size again."""
        candidates = [
            person
            for person in self.staff[self._founders :]
            if person.nick not in record.members
            and (person.is_checked or person.founder == record.founder)
        ]
        self._rng.shuffle(candidates)
        for person in candidates[: max(0, self._room_size - len(record.members))]:
            self._invite(record, person, client)

    def _invite(
        self, record: PrivateRoomRecord, person: Person, client: Client
    ) -> None:
        if person.nick in record.members or person not in self.staff:
            return
        is_returning = person.nick in record.former_members
        shares_history = is_returning or self._rng.random() < 3 / 4
        invitation = Invitation(person=person.id, shares_history=shares_history)
        self._network.wait(
            client.view.sending.send(self._enter(client, record), invitation)
        )
        record.add(person.nick, shares_history=shares_history)
        self.counts["room invitations"] += 1

    def _kick(self, record: PrivateRoomRecord, nick: str, client: Client) -> None:
        if nick in record.members:
            kick = Kick(person=self._ids[nick])
            # Each visit begins by catching up, and may have no other node to ask.
            self._network.wait(
                client.view.sending.send(
                    self._enter(client, record),
                    kick,
                    out_of_date=True,
                )
            )
            self.counts["room removals"] += 1
            self._record_departure(record, nick)

    def _leave(self, record: PrivateRoomRecord, client: Client) -> None:
        if client.nick in record.members:
            self._network.wait(
                client.view.rooms.leave_private(
                    self._enter(client, record), out_of_date=True
                )
            )
            self.counts["room departures"] += 1
            self._record_departure(record, client.nick)

    def _record_departure(self, record: PrivateRoomRecord, nick: str) -> None:
        record.remove(nick)
        self._leaving.discard((record, nick))
        self._person(record.founder).tasks.append(partial(self._fill_room, record))

    def _enter(self, client: Client, record: PrivateRoomRecord) -> PrivateRoom:
        """Return a room of the client's person, who first accepts any invitation."""
        room = PrivateRoom(RoomName(record.name))

        def state() -> RoomState | None:
            view = client.view.rooms.describe_private(room)
            return None if view is None else view.state

        # A former member already knows the room before a new invitation arrives.
        expected = (RoomState.INVITED, RoomState.JOINED)
        self._network.run_until(lambda: state() in expected, SETTLE_SECONDS)
        assert state() in expected, f"{client.nick} is {state()} in {record.name}"
        if state() is RoomState.INVITED:
            self._network.wait(client.view.rooms.join_private(room))
        return room

    def _change_a_room(self) -> bool:
        memberships = [
            (record, nick)
            for record in self.ledger.private
            for nick in record.members
            if nick != record.founder and (record, nick) not in self._leaving
        ]
        if not memberships:
            return False
        record, nick = self._rng.choice(memberships)
        self._leaving.add((record, nick))
        if self.counts["room changes"] % 2:
            self._person(nick).tasks.append(partial(self._leave, record))
        else:
            self._person(record.founder).tasks.append(partial(self._kick, record, nick))
        return True

    # --- People and their devices -----------------------------------------------------

    def _change_things(self) -> None:
        habits = self._habits
        self._keep_up("departures", habits.departures, self._replace_a_person)
        self._keep_up("new laptops", habits.new_laptops, self._replace_a_laptop)
        self._keep_up("backups", habits.restores, self._plan_a_restore)
        self._keep_up("room changes", habits.room_changes, self._change_a_room)

    def _keep_up(self, event: str, rate: float, attempt: Callable[[], bool]) -> None:
        """Make events happen at an even rate. One that is not possible yet waits."""
        due = round(rate * len(self.staff) * self.day / DAYS_PER_YEAR)
        while self.counts[event] < due and attempt():
            self.counts[event] += 1

    def _can_lose_a_device(self, person: Person) -> bool:
        """Return whether a person has devices, none of which is needed right now."""
        return bool(person.devices) and not any(
            device is self._relay.device or device in self._restores
            for device in person.devices
        )

    def _plan_a_restore(self) -> bool:
        devices = [device for person in self.staff for device in person.devices]
        candidates = [device for device in devices if device not in self._restores]
        device = self._rng.choice(candidates)
        self._restores[device] = self.day + self._habits.backup_age_days
        return True

    def _hire(self, *, is_checked: bool, founder: str) -> None:
        nick = f"person{len(self._ids)}"
        self._publish(self.builder.invite(nick, view=self._owners_machine.roster))
        self._set_up(nick, is_checked=is_checked, founder=founder)

    def _set_up(self, nick: str, *, is_checked: bool, founder: str) -> None:
        id = self.builder.person(nick)
        person = Person(nick=nick, id=id, is_checked=is_checked, founder=founder)
        self._ids[nick] = id
        self.staff.append(person)
        self._add_device(person, nick)
        self._link_device(person)

    def _link_device(self, person: Person) -> None:
        name = f"{person.nick}-laptop{next(self._numbers)}"
        roster = self._owners_machine.roster
        self._publish(self.builder.link(name, to=person.devices[0].name, view=roster))
        self._add_device(person, name)
        person.linked_on = self.day

    def _add_device(self, person: Person, name: str) -> None:
        device = Device(
            name=name,
            nick=person.nick,
            person=person.id,
            private_key=self.builder.identities[name].private_bytes_raw(),
            directory=self._home / name,
            roster=self._owners_machine.roster,
        )
        person.devices.append(device)
        person.keys.add(device.key)
        if person.is_checked:
            self._checked_keys.add(device.key)
        self.counts["devices"] += 1

    def _replace_a_person(self) -> bool:
        candidates = [
            person
            for person in self.staff[self._founders :]
            if self._can_lose_a_device(person) and not person.tasks
        ]
        if not candidates:
            return False
        person = self._rng.choice(candidates)
        self._dismiss(person)
        self._hire(is_checked=person.is_checked, founder=person.founder)
        return True

    def _dismiss(self, person: Person) -> None:
        self._publish(self.builder.remove(person.nick, tips=self._cutoffs(person)))
        self.staff.remove(person)
        for device in person.devices:
            device.discard()
        for record in self.ledger.rooms_of(person.nick):
            self._record_departure(record, person.nick)

    def _replace_a_laptop(self) -> bool:
        """Remove a person's older device, which is wiped, and link a new one."""
        # The newer device gets the person's keys from the older one, within two visits.
        latest_link = self.day - 2 * self._habits.days_between_visits - 1
        candidates = [
            person
            for person in self.staff
            if self._can_lose_a_device(person) and person.linked_on <= latest_link
        ]
        if not candidates:
            return False
        person = self._rng.choice(candidates)
        tips = self._cutoffs(person)
        owner = self.builder.owner
        if person.nick == owner:
            old = person.devices.pop()
            self._publish(self.builder.unlink(old.name, by=owner, tips=tips))
        else:
            old = person.devices.pop(0)
            self._publish(self.builder.remove_device(old.name, by=owner, tips=tips))
        old.discard()
        self._link_device(person)
        return True

    def _cutoffs(self, person: Person) -> TipsByDevice:
        replication = self._relay.peer.replication
        return {
            each.key: replication.log.cutoff_tips(each.key) for each in person.devices
        }

    def _publish(self, statement: RosterStatement) -> None:
        """Add a statement through a real team state machine, which applies limits."""
        request = team_events.AddStatementsRequest(
            request_id=object(), statements=(statement,)
        )
        events: deque[team_events.Event] = deque([request])
        while events:
            for effect in self._owners_machine.handle(events.popleft(), now=0):
                assert not isinstance(effect, RequestRejected), effect
                if isinstance(effect, team_events.VerifyStatements):
                    events.append(team_events.StatementsVerified(effect.task.run()))
                elif isinstance(effect, team_events.PersistTeam):
                    events.append(team_events.TeamPersisted())
        assert statement.id in self._owners_machine.roster.retained

    def _person(self, nick: str) -> Person:
        return next(person for person in self.staff if person.nick == nick)
