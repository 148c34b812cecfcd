"""Change who is in the cluster and in its private rooms, while faults are injected."""

import threading
from collections.abc import Callable
from functools import partial

from gossipchat.api import schema
from gossipchat.base.errors import GossipChatError, RefusedError
from gossipchat.client.connection import Client
from testbed.soak.changes import Changes, Room
from testbed.soak.history import DeviceKind
from testbed.soak.services import Services
from testbed.soak.team import HOMES, OWNER, PERMANENT_DEVICES, Device
from testbed.soak.users import confirm_changed_key

MIN_COMPUTERS = 5
MAX_COMPUTERS = 8

MIN_ROOM_MEMBERS = 3

OPEN_ROOM_COUNT = 3
"""Number of most recent private rooms whose members are changed."""

MEAN_INTERVAL = 4.0
"""Average seconds between attempts to make a change."""

REASONS_FOR_A_NEW_CODE = ("code has expired", "is not in the inviter's team")
"""A user who is told one of these asks for a new code. The inviter's clock may have
jumped forward, or the code may lead only to members that have been removed."""

Change = Callable[[], None]


class Administration:
    """Make random changes to the cluster, its rooms and its services."""

    def __init__(self, changes: Changes, services: Services) -> None:
        self._changes = changes
        self._services = services
        self._team = changes.team
        self._recorder = changes.team.recorder
        self._rng = changes.rng
        self._rooms: list[Room] = []
        self._deck: list[Change] = []
        self._replace_lost_node: Change | None = None

    def set_up(self) -> None:
        """Create phones, rooms and webhooks, so that even a short run has them all."""
        self._services.set_up()
        self._changes.affected.clear()
        for founder in PERMANENT_DEVICES:
            self._create_room(founder)
        self._services.add_first_webhooks(self._rooms[0])

    def lose_a_node(self) -> None:
        """
        Destroy a team's server, or any dispensable node of a shared-key cluster.

        Call this between rounds, when no message is on only one disk. The next call of
        ``work`` starts by replacing the node.
        """
        if not self._team.is_shared_key:
            self._replace_lost_node = self._services.lose_server()
            return
        nodes = self._team.nodes
        lost = self._rng.choice([d for d in nodes if d.name not in PERMANENT_DEVICES])
        self._team.retire(lost)
        self._changes.record_removal(self._recorder.now(), by="", devices=[lost])
        self._replace_lost_node = partial(self._join_with_key, replacing=lost)

    def work(self, round_over: threading.Event) -> None:
        """Make random changes until the round ends."""
        self._changes.start_round(round_over)
        if self._replace_lost_node is not None:
            self._replace_lost_node()
            self._replace_lost_node = None
        while not round_over.wait(self._rng.uniform(0, 2 * MEAN_INTERVAL)):
            if not self._deck:
                self._shuffle_deck()
            self._deck.pop(0)()

    def _shuffle_deck(self) -> None:
        """Shuffle the kinds of change, with the riskiest first for short runs."""
        first: list[Change] = [self._kick]
        rest: list[Change] = [
            self._add_person,
            lambda: self._create_room(self._rng.choice(PERMANENT_DEVICES)),
            lambda: self._invite_to(self._rng.choice(self._rooms)),
            lambda: self._services.change_webhooks(self._rng.choice(self._rooms)),
        ]
        if not self._team.is_shared_key:
            first += [self._remove_person, self._link_device]
            rest += [
                self._services.change_phone_only_people,
                self._services.sign_out,
                self._add_person,
                self._unlink_device,
                self._services.change_hosting,
            ]
        self._rng.shuffle(first)
        self._rng.shuffle(rest)
        self._deck = first + rest

    # --- Computers --------------------------------------------------------------------

    @property
    def _computers(self) -> list[Device]:
        return self._team.current(DeviceKind.COMPUTER)

    def _add_person(self) -> None:
        if len(self._computers) >= MAX_COMPUTERS:
            return
        if self._team.is_shared_key:
            self._join_with_key(replacing=None)
        else:
            self._admit(self._changes.new_name("user"), self._team.device(OWNER))

    def _link_device(self) -> None:
        if len(self._computers) >= MAX_COMPUTERS:
            return
        if primary := self._changes.choose(lambda device: device.is_primary):
            name = self._changes.new_name(f"{primary.name}-laptop")
            self._admit(name, primary, is_linked=True)

    def _start_computer(self, name: str, *options: str) -> Device:
        home = self._rng.choice([None, *HOMES])
        device = self._team.create_node(name, home, *options)
        # This keeps the versions mixed after the first nodes have all been upgraded.
        if self._rng.random() < 0.5:
            self._team.upgrade(device)
        device.node.start()
        return device

    def _join_with_key(self, replacing: Device | None) -> None:
        """Start a new node that has the cluster key, or reinstall a lost one."""
        name = self._changes.new_name("user")
        options = [self._team.seed_option(seed) for seed in PERMANENT_DEVICES]
        replaces = "" if replacing is None else replacing.member_name
        device = self._start_computer(name, f"--name={replaces or name}", *options)
        device.replaces = replaces
        self._changes.add(device, self._changes.person_on(device))

    def _admit(self, name: str, inviter: Device, *, is_linked: bool = False) -> None:
        """Start a new node, and let it join with an invite code."""
        insist = self._changes.insist
        device = self._start_computer(name, f"--nick={name}")
        device.is_primary = not is_linked

        def invite(client: Client) -> str:
            invite = client.request(schema.InviteRequest(device=is_linked))
            if invite.is_local:
                raise RefusedError("the code works only on the inviter's own network")
            return invite.code

        code = insist(inviter, f"invite {name}", invite)

        def accept(client: Client) -> None:
            nonlocal code
            # An earlier attempt may have succeeded just as its connection was closed.
            if client.request(schema.StatusRequest()).team is not None:
                return
            try:
                for progress in client.stream(schema.AcceptRequest(code=code)):
                    if "is not in the inviter's team" in progress.text:
                        raise RefusedError(progress.text)
            except GossipChatError as exc:
                if any(reason in str(exc) for reason in REASONS_FOR_A_NEW_CODE):
                    code = insist(inviter, f"invite {name} again", invite)
                raise

        with device.node.restarting():
            insist(device, f"accept the invite from {inviter.name}", accept)
        person = self._changes.person_on(device)
        self._changes.add(device, inviter.person if is_linked else person)

    def _remove_person(self) -> None:
        def is_dispensable(device: Device) -> bool:
            remaining = sum(each.person != device.person for each in self._computers)
            is_permanent = device.name in PERMANENT_DEVICES
            return device.is_primary and not is_permanent and remaining >= MIN_COMPUTERS

        if primary := self._changes.choose(is_dispensable):
            devices = self._changes.devices_of(primary.person)
            self._changes.remove(self._team.device(OWNER), devices, None)

    def _unlink_device(self) -> None:
        computers = self._computers
        if len(computers) <= MIN_COMPUTERS:
            return
        if linked := self._changes.choose(
            lambda d: d in computers and not d.is_primary
        ):
            primary = self._changes.devices_of(linked.person)[0]
            self._changes.remove(primary, [linked], linked.name)

    # --- Private rooms ----------------------------------------------------------------

    def _create_room(self, founder_name: str) -> None:
        """Create a private room, and invite three people, one of whom has a phone."""
        founder = self._team.device(founder_name)
        room = Room(self._changes.new_name("&room"), founder)

        def create(client: Client) -> None:
            rooms = list(client.stream(schema.PrivateRoomsRequest()))
            if room.name not in [info.room for info in rooms]:
                client.request(schema.CreateRoomRequest(room=room.name, private=True))

        started = self._recorder.now()
        self._changes.insist(founder, f"create {room.name}", create)
        self._changes.record_invitation(
            started, room, founder.person, with_history=True
        )
        self._rooms = [*self._rooms, room][-OPEN_ROOM_COUNT:]
        self._invite_to(room, (DeviceKind.PHONE,))
        for _ in range(MIN_ROOM_MEMBERS - 1):
            self._invite_to(room)

    def _invite_to(
        self,
        room: Room,
        kinds: tuple[DeviceKind, ...] = (DeviceKind.COMPUTER, DeviceKind.PHONE),
    ) -> None:
        excluded = room.ever_invited | self._changes.affected
        candidates = [
            device
            for device in self._team.current_devices
            if device.kind in kinds and device.person not in excluded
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
            if invitee.person not in room.listed_members(client):
                confirm_changed_key(client, invitee.person)
                client.request(request)

        started = self._recorder.now()
        description = f"invite {invitee.name} to {room.name}"
        self._changes.insist(room.founder, description, invite)
        room.members.add(invitee.person)
        room.ever_invited.add(invitee.person)
        self._changes.record_invitation(
            started, room, invitee.person, with_history=with_history
        )

    def _kick(self) -> None:
        room = self._rng.choice(self._rooms)
        if victim := self._changes.choose(lambda device: device.person in room.members):
            self._changes.kick(self._recorder.now(), room, victim)
