"""
A team of real nodes that lives through ordinary days, and a record of what it is shown.

The team is built with the commands of docs/how-to/chat-through-an-outage.md. Each node
is followed through the streams that the clients use, so even a banner that flashes up
for a moment is seen.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from math import inf
from random import Random

from gossipchat.base.types import NodeName
from testbed.lab import NodeProcess, Row, pause
from testbed.lab.invites import found_team, start_alone
from testbed.lab.nat import NatLab
from testbed.lab.push import Phone, PushService
from testbed.lab.servers import ServerProcess, paste_server_code, wait_for_server
from testbed.lab.webhooks import add_webhook, numbered_alert, post
from testbed.network.routers import Router

POLL_INTERVAL = 0.2

DEADLINE = 90.0
"""Seconds within which the team must be in contact again, or a receipt complete."""

SETTLING_TIME = 20.0
"""Seconds after a node's return in which it may still be declared dead, or declare
others dead, because of its absence."""

DROPOUTS = (3.5, 5.0)
"""The range of seconds for which bad Wi-Fi carries nothing. That is long enough for
members to be declared dead, and too short for the delay of a warning."""

RESTART_DELAY = 3.0
"""Seconds after which the systemd unit restarts a node."""

SERVER_OPTIONS = ("--web", "tcp:8080", "--no-certificate")

RETENTION = "[retention]\nmax_age = 150\ntrim_interval = 5\n"
"""The public server's retention. It is longer than any absence, but a newcomer finds
that older messages are gone."""

ALERTS = "#alerts"

NEWCOMERS = ("dave", "erin")

CALM_CODES = ("went_offline", "device_added")
"""The warnings that screens show on an ordinary day. One is stated without a banner,
and the other tells a person that their phone was signed in."""


def banners(status: Row) -> list[Row]:
    """Return the warnings in a status that are about health, and get a banner."""
    return [
        warning
        for warning in status["warnings"]
        if not warning.get("is_quiet") and warning["code"] not in CALM_CODES
    ]


class Screen:
    """
    Follows the status, the members and the notifications of one node, as a client does.

    Attributes:
        status: The latest status.
        banners: Each banner that has appeared.
        notifications: The notifications about health.
        deaths: When the node reported each member as dead.
    """

    def __init__(self, node: NodeProcess) -> None:
        self.status = node.status()
        self.banners = banners(self.status)
        self.notifications: list[Row] = []
        self.deaths: list[tuple[float, NodeName]] = []
        self._statuses = node.members()
        self._client = node.connect()
        self._handlers: dict[int, Callable[[Row], None]] = {
            self._client.send("watch_status"): self._handle_status,
            self._client.send("members", follow=True): self._handle_member,
            self._client.send("notifications"): self._handle_notification,
        }

    def update(self) -> None:
        while responses := self._client.receive():
            for response in responses:
                if "item" in response:
                    self._handlers[response["id"]](response["item"])

    def close(self) -> None:
        self._client.close()

    def _handle_status(self, status: Row) -> None:
        shown = {each["id"] for each in banners(self.status)}
        self.banners += [each for each in banners(status) if each["id"] not in shown]
        self.status = status

    def _handle_member(self, member: Row) -> None:
        name = member["name"]
        if member["status"] == "dead" and self._statuses.get(name) != "dead":
            self.deaths.append((time.monotonic(), name))
        self._statuses[name] = member["status"]

    def _handle_notification(self, notification: Row) -> None:
        if notification.get("outage"):
            self.notifications.append(notification)


@dataclass(eq=False)
class Computer:
    """A laptop or a server."""

    node: NodeProcess
    screen: Screen
    place: Router | None
    """The router that it is behind, or None if it has a public address."""
    home: Router | None = None
    is_asleep: bool = False
    disturbed_until: float = -inf
    """Until when it may be unreachable, or unable to reach the others."""
    may_say_offline: bool = False
    unconfirmed: list[str] = field(default_factory=list)
    """The IDs of its messages whose receipts have not been seen to complete."""

    @property
    def name(self) -> str:
        return self.node.name


class Team:
    """
    Laptops in an office and, once ``add_servers`` has been called, at home.

    Any method that takes time raises ``AssertionError`` if something is shown that has
    no place in an ordinary day, until ``expects_quiet`` is turned off.

    Args:
        lab: An empty lab.
        rng: Draws what happens, and for how long.
        absences: The fewest and the most seconds for which a lid stays closed.
    """

    def __init__(self, lab: NatLab, rng: Random, absences: tuple[float, float]) -> None:
        self.lab = lab
        self.office = lab.add_router("office", "192.168.7")
        self.laptops: list[Computer] = []
        self.servers: list[Computer] = []
        self.phone: Phone | None = None
        self.expects_quiet = True
        self._rng = rng
        self._absences = absences
        self._webhook = ""
        self._numbers = count(1)
        self._started_at = time.monotonic()
        self._diary: list[str] = []

        lab.place("anna", self.office)
        anna = found_team(lab, "anna", "--nick", "anna")
        (anna.data_dir / "recovery-key.txt").unlink()  # She has put it somewhere safe.
        self.owner = self._add_laptop(anna, self.office, lab.add_router("annas-home"))

    @property
    def computers(self) -> list[Computer]:
        return [*self.servers, *self.laptops]

    def close(self) -> None:
        for computer in self.computers:
            computer.screen.close()

    # --- Building the team ------------------------------------------------------------

    def add_servers(self, push: PushService) -> None:
        """Add a public server with a phone, and a monitoring host in the office."""
        lab = self.lab
        anna = self.owner.node
        retention = lab.config_option(RETENTION)
        hub = self._add_server("hub", None, *retention, *push.trust("hub"))
        self._add_server("monitor", self.office)
        self._webhook = add_webhook(anna, ALERTS, "--on", "monitor")
        link = self._run(anna, "phone", "--on", "hub", "--yes").splitlines()[-1]
        self.phone = Phone(push, hub, link)
        self.phone.subscribe()

    def invite(self, name: str) -> None:
        """Add a person, who works from home if the team has servers."""
        home = self.lab.add_router(f"{name}s-home")
        place = home if self.servers else self.office
        self.lab.place(name, place)
        node = start_alone(self.lab, name, "--nick", name)
        node.accept(self.owner.node.request("invite")["code"])
        self._add_laptop(node, place, home)
        self.wait_until_together()
        if self.servers:
            self.wait_for(lambda: self._knows(self.owner, name), f"anna knows {name}")
            self._run(self.owner.node, "rooms", "invite", ALERTS, name)

    def _add_server(self, name: str, place: Router | None, *extra: str) -> NodeProcess:
        if place is not None:
            self.lab.place(name, place)
        node = ServerProcess(self.lab, name, ("--name", name, *SERVER_OPTIONS, *extra))
        self.lab.nodes.append(node)
        node.start()
        code = node.code()
        with node.restarting():
            assert paste_server_code(self.owner.node, code).returncode == 0
        wait_for_server(self.owner.node, node)
        self.servers.append(Computer(node=node, screen=Screen(node), place=place))
        return node

    def _add_laptop(self, node: NodeProcess, place: Router, home: Router) -> Computer:
        laptop = Computer(node=node, screen=Screen(node), place=place, home=home)
        self.laptops.append(laptop)
        return laptop

    def _knows(self, computer: Computer, nick: str) -> bool:
        return any(row["nick"] == nick for row in computer.node.stream("people"))

    def _run(self, node: NodeProcess, *words: str) -> str:
        result = node.run_in_process(*words)
        assert result.returncode == 0, result.stderr
        return result.stdout

    # --- What happens on an ordinary day ----------------------------------------------

    def live_for(self, seconds: float) -> None:
        """Go through all kinds of event in random order, again and again."""
        events: list[Callable[[], None]] = [
            self.closed_lid,
            self.meeting,
            self.commute,
            self.train_ride,
            self.bad_wifi,
            self.night,
            self.restart,
            self.newcomer,
        ]
        end = time.monotonic() + seconds
        while True:
            for event in self._rng.sample(events, len(events)):
                if time.monotonic() >= end:
                    return
                event()
                self.catch_up()

    def closed_lid(self) -> None:
        self._step_away([self._rng.choice(self.laptops)])

    def meeting(self) -> None:
        """Close all lids but one at the same time."""
        self._step_away(self._rng.sample(self.laptops, len(self.laptops) - 1))

    def commute(self) -> None:
        """Open a laptop somewhere else. Without servers, it then has to come back."""
        laptop = self._rng.choice(self.laptops)
        for _ in range(1 if self.servers else 2):
            self.sleep(laptop)
            self._move(laptop)
            self._stay_a_while()
            self.wake(laptop)
            if not self.servers and laptop.place is not self.office:
                laptop.disturbed_until = inf
                self._stay_a_while()

    def train_ride(self) -> None:
        """Keep working on a laptop that has no network."""
        laptop = self._rng.choice(self.laptops)
        assert laptop.place is not None
        self._note(f"{laptop.name} has no network")
        laptop.disturbed_until = inf
        laptop.may_say_offline = True
        self.lab.unplug(laptop.name)
        self._stay_a_while()
        self.lab.place(laptop.name, laptop.place)
        self._note(f"{laptop.name} has a network again")
        self.wait_until_together()
        laptop.may_say_offline = False
        laptop.disturbed_until = time.monotonic() + SETTLING_TIME

    def bad_wifi(self, laptop: Computer | None = None) -> None:
        """Keep working on a laptop whose packets stop getting through, four times."""
        laptop = laptop or self._rng.choice(self.laptops)
        laptop.disturbed_until = inf
        for _ in range(4):
            self._note(f"{laptop.name}'s Wi-Fi drops out")
            self.lab.silence(laptop.name)
            self.watch(self._rng.uniform(*DROPOUTS))
            self.lab.unsilence(laptop.name)
            self.wait_until_together()
            self.watch(self._rng.uniform(0, max(self._absences) / 3))
        laptop.disturbed_until = time.monotonic() + SETTLING_TIME

    def night(self) -> None:
        """Close the lids one by one. In the morning, one laptop is alone at first."""
        for laptop in self._rng.sample(self.laptops, len(self.laptops)):
            self.sleep(laptop)
            self.watch(self._rng.uniform(0, max(self._absences) / 6))
        self._stay_a_while()
        first, *others = self._rng.sample(self.laptops, len(self.laptops))
        self.wake(first)
        self._stay_a_while()
        for laptop in others:
            self.wake(laptop)

    def restart(self) -> None:
        """Restart a laptop's or a server's node, as an upgrade does."""
        computer = self._rng.choice(self.computers)
        self._note(f"{computer.name} restarts")
        self.check()
        computer.screen.close()
        assert computer.node.stop() == 0
        computer.node.start()
        computer.disturbed_until = time.monotonic() + SETTLING_TIME
        computer.screen = Screen(computer.node)

    def newcomer(self) -> None:
        """Invite another person, until there are no more."""
        names = {each.name for each in self.laptops}
        name = next((each for each in NEWCOMERS if each not in names), None)
        if name is not None:
            self._note(f"{name} joins")
            self.invite(name)

    def sleep(self, laptop: Computer) -> None:
        self._note(f"{laptop.name} sleeps")
        laptop.is_asleep = True
        laptop.disturbed_until = inf
        laptop.node.freeze()
        self.lab.silence(laptop.name)

    def wake(self, laptop: Computer) -> None:
        """Open a lid. The Wi-Fi takes a moment longer."""
        self._note(f"{laptop.name} wakes")
        laptop.is_asleep = False
        laptop.node.thaw()
        self.watch(self._rng.uniform(0, 2))
        self.lab.unsilence(laptop.name)
        laptop.disturbed_until = time.monotonic() + SETTLING_TIME

    def crash(self, server: Computer) -> None:
        """Kill a server, and start it again as its supervisor would."""
        self._note(f"{server.name} crashes")
        server.screen.close()
        server.node.kill()
        pause(RESTART_DELAY)
        server.node.start()
        server.screen = Screen(server.node)

    def _step_away(self, laptops: Sequence[Computer]) -> None:
        for laptop in laptops:
            self.sleep(laptop)
        self._stay_a_while()
        for laptop in laptops:
            self.wake(laptop)

    def _move(self, laptop: Computer) -> None:
        place = laptop.home if laptop.place is self.office else self.office
        assert place is not None
        self._note(
            f"{laptop.name} goes {'home' if place is laptop.home else 'to work'}"
        )
        self.lab.place(laptop.name, place)
        laptop.place = place

    def _stay_a_while(self) -> None:
        """Let whoever is awake write something, and wait."""
        self.chat()
        self.watch(self._rng.uniform(*self._absences))

    def chat(self) -> None:
        """Send a message from each open laptop and the phone, and an alert."""
        number = next(self._numbers)
        for laptop in self.laptops:
            if not laptop.is_asleep:
                laptop.unconfirmed.append(laptop.node.say(f"message {number}"))
        if self.phone is not None:
            assert "ok" in self.phone.request("say", room="#lobby", text=str(number))
            monitor = self.servers[-1].node
            assert post(monitor, self._webhook, numbered_alert(number)) == (200, "ok")

    # --- Watching ---------------------------------------------------------------------

    def catch_up(self) -> None:
        """Wait until everyone is in contact, and every receipt is complete."""
        self.wait_until_together()
        self.chat()
        for laptop in self.laptops:
            for id in laptop.unconfirmed:
                is_complete = partial(self.is_delivered, laptop, id)
                self.wait_for(is_complete, f"{laptop.name}'s message {id} is delivered")
            laptop.unconfirmed.clear()
        if self.phone is not None:
            assert banners(self.phone_status()) == [], self.diary()
            outages = [each for each in self.phone.notifications if each.get("outage")]
            assert outages == [], self.diary()

    def is_delivered(self, laptop: Computer, id: str) -> bool:
        receipt = laptop.node.request("receipt", target=id)
        return bool(receipt["is_complete"]) and receipt["of"] == len(self.computers)

    def phone_status(self) -> Row:
        assert self.phone is not None
        status: Row = self.phone.request("status")["ok"]
        return status

    def is_listed_as_alive(self, computer: Computer) -> bool:
        statuses = (each.node.status_of(computer.name) for each in self.computers)
        return all(status == "alive" for status in statuses)

    def wait_until_together(self, seconds: float = DEADLINE) -> None:
        def is_together(computer: Computer) -> bool:
            status = computer.screen.status
            is_alive = status["members"]["alive"] == len(self.computers)
            return is_alive and not banners(status)

        self.wait_for(
            lambda: all(map(is_together, self.computers)), "all are together", seconds
        )

    def wait_for(
        self, condition: Callable[[], object], what: str, seconds: float = DEADLINE
    ) -> None:
        deadline = time.monotonic() + seconds
        self.check()
        while not condition():
            assert time.monotonic() < deadline, f"timed out: {what}\n{self.diary()}"
            self.watch(POLL_INTERVAL)

    def watch(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            pause(POLL_INTERVAL)
            self.check()

    def check(self) -> None:
        """Read what the nodes have shown since the last call."""
        problems = []
        for computer in self.computers:
            computer.screen.update()
            if self.expects_quiet:
                alarms = self._alarms(computer)
                problems += [f"{computer.name}: {each}" for each in alarms]
        assert not problems, f"{problems}\n{self.diary()}"

    def _alarms(self, computer: Computer) -> Iterable[str]:
        screen = computer.screen
        while screen.banners:
            banner = screen.banners.pop(0)
            if banner["code"] == "offline" and computer.may_say_offline:
                computer.may_say_offline = False
            else:
                yield f"[{banner['code']}] {banner['text']}"
        while screen.notifications:
            yield f"notified {screen.notifications.pop(0)['title']!r}"
        by_name = {each.name: each for each in self.computers}
        while screen.deaths:
            at, name = screen.deaths.pop(0)
            if self._could_reach(computer, by_name[name], at):
                yield f"declared {name} dead"

    def _could_reach(self, first: Computer, second: Computer, at: float) -> bool:
        needed = [first, second]
        if first.place is not second.place:
            needed += [each for each in self.servers if each.place is None]
        return all(each.disturbed_until < at for each in needed)

    def _note(self, event: str) -> None:
        self._diary.append(f"{time.monotonic() - self._started_at:.0f} s: {event}")

    def diary(self) -> str:
        """Return the latest events, for the report of a failure."""
        elapsed = time.monotonic() - self._started_at
        return "\n".join([*self._diary[-20:], f"{elapsed:.0f} s: now"])
