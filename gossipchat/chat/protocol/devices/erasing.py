"""
Erase what this node could read only because it hosted a device that has been removed.

Chat forgets the device's keys at once. Storage then deletes the keys that the device
was sent, and the plaintext of the conversations that no remaining local person has.
Only after that does the node delete its saved copy of the device's keys, so the work
starts again if the node crashes.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping

from gossipchat.chat.protocol.core import events
from gossipchat.chat.protocol.core.events import Effect
from gossipchat.chat.protocol.core.local_devices import LocalDevice
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.room_names import RoomName
from gossipchat.cluster.effects import Notify

POLL_INTERVAL = 0.1
"""Seconds between checks whether the rest of chat has finished using the keys."""

RETRY_DELAY = 5.0
"""Seconds before a step is repeated after a disk error."""


class Erasing:
    """
    Have storage erase the data of removed hosted devices, one device at a time.

    Args:
        state: The shared chat state.
        readable_rooms: Returns the IDs of the rooms that a local person may read, by
            name. It returns None while that is uncertain, or while anything that was
            decrypted earlier has yet to be passed to storage.
    """

    def __init__(
        self,
        state: ChatState,
        readable_rooms: Callable[[], Mapping[RoomName, bytes] | None],
    ) -> None:
        self._state = state
        self._readable_rooms = readable_rooms
        self._queue: deque[LocalDevice] = deque()
        self._is_running = False

    def add(self, devices: Iterable[LocalDevice]) -> list[Effect]:
        """Queue devices that are no longer among ``state.devices``."""
        self._queue.extend(devices)
        return self._next_step()

    def handle_erased(self, erased: events.PrivateDataErased) -> list[Effect]:
        """Continue after a step, and report a device once nothing of it is left."""
        self._is_running = False
        if erased.failed:
            return self._state.call_later(RETRY_DELAY, self._next_step)
        if erased.has_more:
            return self._next_step()
        finished = events.HostedDeviceErased(self._queue.popleft().key)
        return [Notify(finished), *self._next_step()]

    def _next_step(self) -> list[Effect]:
        if self._is_running or not self._queue:
            return []
        state = self._state
        rooms = self._readable_rooms()
        if rooms is None:
            return state.call_later(POLL_INTERVAL, self._next_step)
        self._is_running = True
        device = self._queue[0]
        people = {each.person for each in state.devices}
        people.update(record.id for record in state.people.local.records_to_publish())
        request = events.ErasePrivateData(
            person=device.person,
            account=device.account,
            device=device.key,
            remaining=tuple(each.key for each in state.devices),
            people=frozenset(people),
            rooms=rooms,
        )
        return [request]
