"""Tests that the full-screen mode marks as read only what it has shown."""

import re
from collections import Counter
from collections.abc import Iterator
from itertools import count
from random import Random

import pytest

from gossipchat.apps.tui.outbox import now_ms
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.messages.rows import Level
from gossipchat.chat.storage.reading.unread import MAX_COUNT
from testbed.deferreds import result_of
from tests.multinode.devices import Device, Devices
from tests.multinode.phones import Phone
from tests.unit.apps.tui.screen_driver import ScreenDriver

LOBBY = PublicRoom(RoomName("#lobby"))
ROOMS = (LOBBY, PublicRoom(RoomName("#ops")))

KEYS = (
    *("page up", "page down", "wheel up", "wheel down", "end"),
    *(
        "meta 1",
        "meta 2",
        "meta a",
        "meta u",
        "esc",
        "focus out",
        "focus in",
        "focus in",
    ),
)


@pytest.fixture
def team() -> Iterator[Devices]:
    devices = Devices()
    devices.team.invite("cara")
    devices.spread_roster()
    devices.all.append(Device(devices.team, "cara"))
    yield devices
    for device in devices.all:
        device.stop()


def settle(ui: ScreenDriver) -> None:
    """Redraw until the node has answered what the drawing made the UI ask."""
    for _ in range(3):
        ui.refresh()


@pytest.mark.full
def test_messages_from_before_the_node_started_are_not_labeled_as_late(
    team: Devices,
) -> None:
    laptop, bert, cara = team.all
    cara.say(LOBBY, "older")
    bert.settle(60)
    bert.say(LOBBY, "newer")
    laptop.restart()
    laptop.pull(bert)
    laptop.pull(cara)

    ui = ScreenDriver(laptop)
    settle(ui)

    assert result_of(laptop.owner.history.page(LOBBY))[0].late
    assert "<cara> older" in ui.body


@pytest.mark.full
def test_bar_steps_through_late_messages_and_the_notice_opens_them(
    team: Devices,
) -> None:
    laptop, bert, cara = team.all
    laptop.set_reachable(bert, cara, is_reachable=True)
    ui = ScreenDriver(laptop)
    laptop.set_reachable(cara, is_reachable=False)
    for text in ("the call has moved", "to nine", "in room two"):
        cara.say(LOBBY, text)
        cara.settle(5)
        bert.settle(60)
        for number in range(30):
            bert.say(LOBBY, f"chatter {number}")
        cara.pull(bert)
    laptop.pull(bert)
    ui.type("/read")
    laptop.set_reachable(cara, is_reachable=True)
    laptop.pull(cara)
    settle(ui)
    assert ui.body[0].startswith(" cara was unreachable for 4 minutes. They wrote 3")
    assert any("3 delayed messages above" in row for row in ui.body)

    ui.press("meta u")
    settle(ui)
    lost = next(i for i, row in enumerate(ui.body) if "cara became unreachable" in row)
    assert "<cara> the call has moved (delayed, arrived" in "".join(ui.body[lost:])
    assert any("2 delayed messages left" in row for row in ui.body)

    ui.press("meta o")
    settle(ui)
    assert ui.body[-1].startswith("<cara> in room two (delayed, arrived")
    assert laptop.state(LOBBY).unread == 0
    ui.press("enter")
    settle(ui)
    assert not any("was unreachable" in row or "Alt-U" in row for row in ui.body)


@pytest.mark.full
def test_correction_is_labeled_when_catching_up_and_among_the_pins(
    team: Devices,
) -> None:
    laptop, bert, _ = team.all
    laptop.set_reachable(bert, is_reachable=True)
    advice = bert.say(LOBBY, "fail over")
    laptop.pull(bert)
    result_of(laptop.owner.sending.pin(advice))
    ui = ScreenDriver(laptop)
    laptop.set_reachable(bert, is_reachable=False)
    result_of(bert.owner.sending.edit(advice, "do NOT fail over"))
    laptop.settle(20)
    laptop.set_reachable(bert, is_reachable=True)
    laptop.pull(bert)
    settle(ui)

    ui.press("meta o")
    settle(ui)
    assert "bert edited an earlier message to read: do NOT" in "".join(ui.body)

    ui.press("esc")
    ui.type("/pins")
    settle(ui)
    assert "(edited) <bert> do NOT fail over" in "".join(ui.body)


def test_mention_stays_unread_until_a_key_is_pressed_while_it_is_visible() -> None:
    ui = ScreenDriver()
    ui.press("right")

    ui.node.receive_message("lobby", "bob", "chatter")
    ui.node.receive_message("lobby", "bob", "@alice look")
    settle(ui)
    ui.press("focus out")
    ui.press("focus in")
    settle(ui)
    assert ui.body[-1] == "<bob> @alice look"
    assert ui.status_bar.startswith("1 #lobby 1!")

    ui.press("right")
    settle(ui)
    assert ui.session.current.unread == 0


def test_terminal_reads_nothing_before_its_first_key_press() -> None:
    ui = ScreenDriver()

    ui.node.receive_message("lobby", "bob", "chatter")
    settle(ui)

    assert ui.body[-1] == "<bob> chatter"
    assert ui.session.current.unread == 1


def test_opening_a_room_reads_the_mention_that_it_shows() -> None:
    ui = ScreenDriver()
    ui.node.receive_message("ops", "bob", "@alice look")
    settle(ui)

    ui.press("meta a")
    settle(ui)

    assert (ui.session.current.name, ui.session.current.unread) == ("#ops", 0)


def test_idle_terminal_reads_nothing_and_marks_where_the_new_messages_begin() -> None:
    ui = ScreenDriver()
    ui.press("right")
    ui.node.receive_message("lobby", "bob", "before")
    settle(ui)
    ui.session.last_input = ui.session.last_input._replace(at_ms=now_ms() - 60_000)

    ui.node.receive_message("lobby", "bob", "after")
    settle(ui)

    assert ui.session.current.unread == 1
    assert "New messages" in ui.body[-2]


def test_key_press_makes_the_push_of_a_later_mention_wait() -> None:
    ui = ScreenDriver()
    phone = Phone(ui.node)
    ui.press("right")

    ui.node.receive_message("lobby", "bob", "@alice look")

    assert phone.after(20) == []
    assert phone.after(20) == [("bob in #lobby", "@alice look")]


def test_message_that_is_marked_as_unread_stays_so_until_the_next_visit(
    team: Devices,
) -> None:
    team.bert.say(LOBBY, "for later")
    team.laptop.pull(team.bert)
    ui = ScreenDriver(team.laptop)
    settle(ui)

    ui.press("meta n", "enter")
    settle(ui)
    assert "#lobby 1" in ui.status_bar

    ui.type("/join ops")
    ui.press("meta a")
    settle(ui)
    assert team.laptop.state(LOBBY).unread == 0


@pytest.mark.full
def test_people_who_each_started_the_same_group_end_up_in_one_with_their_drafts(
    team: Devices,
) -> None:
    screens = []
    for device, group in ((team.laptop, "@bert,@cara"), (team.bert, "@anna,@cara")):
        device.say(result_of(device.owner.names.resolve_or_start(group)), device.name)
        ui = ScreenDriver(device)
        ui.type(f"/join {group}")
        ui.press(*"draft")
        screens.append(ui)

    team.laptop.pull(team.bert)
    team.bert.pull(team.laptop)

    for ui in screens:
        settle(ui)
        assert {"<anna> anna", "<bert> bert"} <= set(ui.body)
        assert ui.session.draft.text == "draft"
        assert sum(each.is_group for each in ui.session.conversations.values()) == 1
        ui.press("right")
        settle(ui)
        assert ui.session.current.unread == 0


@pytest.mark.full
def test_link_and_pin_open_a_reply_in_its_thread(team: Devices) -> None:
    owner = team.laptop.owner
    first = team.laptop.say(LOBBY, "how?")
    answer = result_of(
        owner.sending.reply(first, Say(text="like this"), in_thread=True)
    )
    ui = ScreenDriver(team.laptop)

    ui.type(f"/open {answer.link}")
    ui.type("/pin")
    settle(ui)
    assert "<anna> like this (pinned)" in ui.body

    ui.press("esc")
    ui.type("/pins")
    settle(ui)
    ui.press("enter")
    settle(ui)
    assert "<anna> like this (pinned)" in ui.body


@pytest.mark.full
def test_list_of_threads_can_be_followed_to_the_oldest(team: Devices) -> None:
    laptop, *_ = team.all
    for number in range(52):
        first = laptop.say(LOBBY, f"question {number}.")
        result_of(laptop.owner.sending.reply(first, Say(text="and"), in_thread=True))
    ui = ScreenDriver(laptop)
    ui.press("meta t", *"question 0.")
    settle(ui)
    assert any("Show more threads" in row for row in ui.body)

    ui.press("enter")
    settle(ui)

    assert any("anna" in row and "question 0." in row for row in ui.body)
    assert not any("Show more" in row for row in ui.body)


@pytest.mark.full
def test_thread_is_started_counted_and_opened_from_the_list_and_from_search(
    team: Devices,
) -> None:
    laptop, bert, _ = team.all
    first = bert.say(LOBBY, "lunch?")
    laptop.pull(bert)
    ui = ScreenDriver(laptop)

    ui.press(*"draft", "meta s", "enter")
    ui.type("yes")
    settle(ui)
    assert "Thread in #lobby" in ui.rows[0]
    ui.press("esc")
    bert.pull(laptop)
    result_of(bert.owner.sending.reply(first, Say(text="at noon"), in_thread=True))
    laptop.pull(bert)
    settle(ui)
    assert ui.session.draft.text == "draft"
    assert ui.body[-1].endswith("└ 2 replies from bert and anna")
    assert any("1 new reply in threads" in row for row in ui.body)

    for keys in (["meta t"], ["ctrl r", *"noon"]):
        ui.press(*keys)
        ui.press("enter")
        settle(ui)
        assert ui.body[-1] == "<bert> at noon"
        assert laptop.state(LOBBY).unread_threads == {}
        ui.press("esc")


class Run:
    """Anna's two terminals, and a record of every message that either has shown."""

    def __init__(self, team: Devices, rng: Random) -> None:
        self.rng = rng
        self.writers = team.all[1:]
        self.devices = [team.laptop, team.link("desk")]
        self.accounted_for: set[str] = set()
        self.numbers = count()
        # Anna follows the threads, because she has started them.
        self.threads = [team.laptop.say(room, "hi") for room in (*ROOMS, LOBBY)]
        for device in team.all[1:]:
            device.pull(team.laptop)
        self.terminals = []
        for device in self.devices:
            for room in ROOMS:
                result_of(device.owner.sidebar.open(room))
            self.terminals.append(ScreenDriver(device, size=(60, 16)))

    def press(self, ui: ScreenDriver, *keys: str) -> None:
        ui.press_ahead(*keys)
        for _ in range(2):
            ui.refresh()
            # A search result is only an excerpt, so it does not count.
            if ui.session.has_focus and ui.session.panel is None:
                self.accounted_for.update(re.findall(r"m\d+x", "".join(ui.rows)))

    def step(self) -> None:
        rng = self.rng
        ui = rng.choice(self.terminals)
        action = rng.choices(
            ["write", "connect", "key", "send", "search", "thread", "dismiss"],
            weights=[4, 5, 10, 1, 1, 2, 0.3],
        )[0]
        if action == "write":
            writer, room = rng.choice(self.writers), rng.choice(ROOMS)
            thread = rng.choice(self.threads)
            share_of_replies = rng.choice([0, 0.5, 1])
            for _ in range(rng.choice([1, 3, 20])):
                lines = "\nmore" * rng.choice([0, 0, 0, 0, 2, 15])
                body = Say(text=f"m{next(self.numbers)}x{lines}")
                if rng.random() < share_of_replies:
                    result_of(writer.owner.sending.reply(thread, body, in_thread=True))
                else:
                    result_of(writer.owner.sending.send(room, body))
            writer.settle(rng.choice([5, 20]))
        elif action == "connect":
            # Nodes that do not pull from each other are partitioned.
            rng.choice([*self.devices, *self.devices, *self.writers]).pull(
                rng.choice([*self.devices, *self.writers])
            )
            self.press(ui)
        elif action == "key":
            self.press(ui, rng.choice(KEYS))
        elif action == "send":
            self.press(ui, *"hi", "enter")
        elif action == "search":
            self.press(ui, "ctrl r", *f"m{rng.randrange(10)}")
            self.press(ui, "enter")
        elif action == "thread":
            self.press(ui, "meta t")
            self.press(ui, "enter")
        else:
            room = PublicRoom(RoomName(ui.session.current.name))
            history = result_of(
                self.device_of(ui).owner.history.page(room, limit=10_000)
            )
            self.accounted_for.update(
                message.text.split()[0]
                for message in history
                if (message.thread and str(message.thread.id)) == ui.session.thread
            )
            self.press(ui, *"/read", "enter")

    def device_of(self, ui: ScreenDriver) -> Device:
        return self.devices[self.terminals.index(ui)]

    def stored(self, device: Device, room: PublicRoom) -> set[str]:
        return {text.split()[0] for text in device.texts(room)} - {"hi"}

    def check(self) -> int:
        """Check that whatever was not shown is unread, and return the unread count."""
        total = 0
        for device in self.devices:
            for room in ROOMS:
                find = device.owner.reading.first_unread
                top = result_of(find(room, None, 1000))
                replies = result_of(find(room, None, 1000, Level.REPLIES))
                unread = {message.text.split()[0] for message in [*top, *replies]}
                missed = self.stored(device, room) - self.accounted_for - unread
                assert not missed, f"{device.name} has lost track of {missed}"
                state = device.state(room)
                assert state.unread == min(len(top), MAX_COUNT)
                counts = Counter(str(each.thread.id) for each in replies if each.thread)
                assert state.unread_threads == {
                    id: min(count, MAX_COUNT) for id, count in counts.items()
                }
                total += len(unread)
        return total


@pytest.mark.full
@pytest.mark.parametrize(
    ("seed", "steps"),
    [
        (0, 50),
        *(pytest.param(seed, 150, marks=pytest.mark.soak) for seed in range(1, 20)),
    ],
)
def test_every_message_was_shown_or_dismissed_or_is_still_unread(
    team: Devices, seed: int, steps: int
) -> None:
    run = Run(team, Random(seed))
    for _ in range(steps):
        run.step()
        run.check()

    # Alt-A must lead to everything that is left, and the other device must agree.
    laptop, desk = run.devices
    laptop.pull(*run.writers, desk)
    ui = run.terminals[0]
    run.press(ui, "focus in")
    for _ in range(4 * steps):
        if not any(
            each.unread or each.unread_threads for each in map(laptop.state, ROOMS)
        ):
            break
        run.press(ui, "meta a")
        run.press(ui, "page down")
        run.press(ui, "page down")
    laptop.settle(20)
    desk.pull(laptop)
    assert run.check() == 0
