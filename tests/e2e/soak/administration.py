"""Change who is in the team and in its private rooms, while faults are injected."""

import itertools
import threading
from collections.abc import Callable
from random import Random
from typing import TypeVar

from gossipchat.api import schema
from gossipchat.client.connection import Client
from gossipchat.errors import GossipChatError, RefusedError
from testbed.lab import pause
from tests.e2e.soak.history import DevicesRemoved, RoomInvitation, RoomKick
from tests.e2e.soak.team import HOMES, OWNER, PERMANENT_DEVICES, Device, SoakTeam

T = TypeVar("T")

MIN_DEVICES = 5
MAX_DEVICES = 8

MIN_ROOM_MEMBERS = 3

OPEN_ROOM_COUNT = 3
"""Number of most recent private rooms whose members are changed."""

MEAN_INTERVAL = 6.0
"""Average seconds between attempts to make a change."""

RETRY_INTERVAL = 1.0


class ChangeFailedError(Exception):
    """
    A node still refuses a team or room change long after all faults were repaired.
    """


class _Room:
    def __init__(self, name: str, founder: Device) -> None:
        self.name = name
        self.founder = founder
        self.members: set[str] = set()
        self.ever_invited = {founder.person}


class Administration:
    """
    Make random changes to the team and its rooms, retrying each until it succeeds.

    A person is affected by at most one change per round. The product defines the result
    of conflicting changes too, but the simulator is the better place to check that.

    Args:
        team: The team.
        rng: Chooses the changes.
        patience: Seconds for which a change is repeated once the round is over.
        on_device_added: Called with each device that has joined the team.
    """

    def __init__(
        self,
        team: SoakTeam,
        rng: Random,
        patience: float,
        on_device_added: Callable[[Device], None],
    ) -> None:
        self._team = team
        self._recorder = team.recorder
        self._rng = rng
        self._patience = patience
        self._on_device_added = on_device_added
        self._numbers = itertools.count(1)
        self._rooms: list[_Room] = []
        self._deck: list[Callable[[], None]] = []
        self._affected: set[str] = set()
        self._round_over = threading.Event()
        self._round_over.set()

    def create_room(self) -> None:
        """Create a private room, and invite three people."""
        founder = self._team.device(self._rng.choice(PERMANENT_DEVICES))
        room = _Room(f"&room{next(self._numbers)}", founder)

        def create(client: Client) -> None:
            rooms = list(client.stream(schema.PrivateRoomsRequest()))
            if room.name not in [info.room for info in rooms]:
                client.request(schema.CreateRoomRequest(room=room.name, private=True))

        started = self._recorder.now()
        self._insist(founder, f"create {room.name}", create)
        self._record_invitation(started, room, founder.person, with_history=True)
        self._rooms = [*self._rooms, room][-OPEN_ROOM_COUNT:]
        for _ in range(MIN_ROOM_MEMBERS):
            self._invite_to(room)

    def work(self, round_over: threading.Event) -> None:
        """
        Make random changes to the team and its rooms until the soak test's round ends.
        """
        self._round_over = round_over
        self._affected.clear()
        while not round_over.wait(self._rng.uniform(0, 2 * MEAN_INTERVAL)):
            if not self._deck:
                self._shuffle_deck()
            self._deck.pop(0)()

    def _shuffle_deck(self) -> None:
        """
        Shuffle the kinds of change, with the riskiest first so that short runs try
        them.
        """
        first = [self._remove_person, self._kick, self._link_device]
        rest = [
            self._invite_person,
            self._invite_person,
            self._unlink_device,
            self.create_room,
            lambda: self._invite_to(self._rng.choice(self._rooms)),
        ]
        self._rng.shuffle(first)
        self._rng.shuffle(rest)
        self._deck = first + rest

    def _choose(self, condition: Callable[[Device], bool]) -> Device | None:
        """
        Choose a device whose person has not been the subject of a change in this round.
        """
        candidates = [
            device
            for device in self._team.current_devices
            if device.person not in self._affected and condition(device)
        ]
        if not candidates:
            return None
        device = self._rng.choice(candidates)
        self._affected.add(device.person)
        return device

    # --- The team ---------------------------------------------------------------------

    def _invite_person(self) -> None:
        if len(self._team.current_devices) < MAX_DEVICES:
            self._admit(f"user{next(self._numbers)}", self._team.device(OWNER))

    def _link_device(self) -> None:
        if len(self._team.current_devices) >= MAX_DEVICES:
            return
        if primary := self._choose(lambda device: device.is_primary):
            name = f"{primary.name}-laptop{next(self._numbers)}"
            self._admit(name, primary, is_linked=True)

    def _admit(self, name: str, inviter: Device, *, is_linked: bool = False) -> None:
        """Start a new node, and let it join with an invite code."""
        home = self._rng.choice([None, *HOMES])
        device = self._team.create_device(name, home, f"--nick={name}")
        device.is_primary = not is_linked
        device.node.start()

        def invite(client: Client) -> str:
            invite = client.request(schema.InviteRequest(device=is_linked))
            if invite.is_local:
                raise RefusedError("the code works only on the inviter's own network")
            return invite.code

        code = self._insist(inviter, f"invite {name}", invite)

        def accept(client: Client) -> None:
            nonlocal code
            # An earlier attempt may have succeeded just as its connection was closed.
            if client.request(schema.StatusRequest()).team is not None:
                return
            try:
                list(client.stream(schema.AcceptRequest(code=code)))
            except GossipChatError as exc:
                if "code has expired" in str(exc):
                    # The inviter's own clock has jumped forward.
                    code = self._insist(inviter, f"invite {name} again", invite)
                raise

        with device.node.restarting():
            self._insist(device, f"accept the invite from {inviter.name}", accept)
        person = self._insist(device, "respond", lambda client: client.hello.person)
        self._affected.add(str(person))
        self._team.add(device, inviter.person if is_linked else str(person))
        self._on_device_added(device)

    def _remove_person(self) -> None:
        def devices_of(person: str) -> list[Device]:
            return [d for d in self._team.current_devices if d.person == person]

        def is_dispensable(device: Device) -> bool:
            remaining = len(self._team.current_devices) - len(devices_of(device.person))
            is_permanent = device.name in PERMANENT_DEVICES
            return device.is_primary and not is_permanent and remaining >= MIN_DEVICES

        if primary := self._choose(is_dispensable):
            self._remove(self._team.device(OWNER), devices_of(primary.person), None)

    def _unlink_device(self) -> None:
        if len(self._team.current_devices) <= MIN_DEVICES:
            return
        if linked := self._choose(lambda device: not device.is_primary):
            primary = next(d for d in self._team.devices if d.person == linked.person)
            self._remove(primary, [linked], linked.name)

    def _remove(self, by: Device, devices: list[Device], name: str | None) -> None:
        """Remove the named device, or the owner of ``devices`` if ``name`` is None."""
        person = devices[0].person
        device_count = sum(d.person == person for d in self._team.current_devices)

        def remove(client: Client) -> None:
            people = list(client.stream(schema.PeopleRequest()))
            info = next((info for info in people if info.id == person), None)
            if info is None or info.is_removed or len(info.devices) < device_count:
                return  # An earlier attempt has succeeded.
            review = client.request(schema.RemoveRequest(user=person, device=name))
            if not review.is_done:
                keep = tuple(change.id for change in review.changes)
                request = schema.RemoveRequest(user=person, device=name, keep=keep)
                assert client.request(request).is_done

        started = self._recorder.now()
        self._insist(by, f"remove {devices[0].name}", remove)
        for device in devices:
            device.is_removed = True
        self._recorder.record(
            DevicesRemoved(
                at=self._recorder.now(),
                started=started,
                by=by.name,
                devices=tuple(device.name for device in devices),
            )
        )

    # --- Private rooms ----------------------------------------------------------------

    def _invite_to(self, room: _Room) -> None:
        candidates = [
            device
            for device in self._team.current_devices
            if device.person not in room.ever_invited | self._affected
        ]
        if not candidates:
            return
        invitee = self._rng.choice(candidates)
        with_history = self._rng.random() < 0.5
        request = schema.InviteToRequest(
            room=room.name, user=invitee.person, history=with_history
        )

        def invite(client: Client) -> None:
            # The node may have been killed between an earlier attempt and its response.
            if invitee.person not in _members_of(room, client):
                client.request(request)

        started = self._recorder.now()
        self._insist(room.founder, f"invite {invitee.name} to {room.name}", invite)
        room.members.add(invitee.person)
        room.ever_invited.add(invitee.person)
        self._record_invitation(
            started, room, invitee.person, with_history=with_history
        )

    def _record_invitation(
        self, started: float, room: _Room, person: str, *, with_history: bool
    ) -> None:
        self._recorder.record(
            RoomInvitation(
                at=self._recorder.now(),
                started=started,
                room=room.name,
                person=person,
                with_history=with_history,
            )
        )

    def _kick(self) -> None:
        room = self._rng.choice(self._rooms)
        victim = self._choose(lambda device: device.person in room.members)
        if victim is None:
            return
        person = victim.person

        def kick(client: Client) -> None:
            if person in _members_of(room, client):
                client.request(schema.KickRequest(room=room.name, user=person))

        started = self._recorder.now()
        self._insist(room.founder, f"kick {victim.name} from {room.name}", kick)
        room.members.remove(person)
        self._recorder.record(
            RoomKick(
                at=self._recorder.now(),
                started=started,
                by=room.founder.name,
                room=room.name,
                person=person,
            )
        )

    def _insist(
        self, device: Device, description: str, attempt: Callable[[Client], T]
    ) -> T:
        """
        Repeat an attempt on a device until it succeeds, and return its result.

        Raises:
            ChangeFailedError: The attempt still fails long after the end of the round.
        """
        deadline = self._recorder.now() + self._patience
        while True:
            try:
                with device.session() as client:
                    return attempt(client)
            except GossipChatError as exc:
                if not self._round_over.is_set():
                    deadline = self._recorder.now() + self._patience
                if self._recorder.now() > deadline:
                    message = f"{device.name} cannot {description}: {exc!r}"
                    raise ChangeFailedError(message) from exc
            pause(RETRY_INTERVAL)


def _members_of(room: _Room, client: Client) -> list[str]:
    info = client.request(schema.RoomRequest(room=room.name)).private
    assert info is not None
    return [member.id for member in info.members]
