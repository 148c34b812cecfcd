"""Tell one reader which keys its member gains and loses, at that reader's pace."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Generic

from msgspec import Struct

from gossipchat.cluster.member.async_utils import CoalescedCall, Unsubscribe, Watchers
from gossipchat.library.keys.followed_keys import FollowedKeys, Key
from gossipchat.library.keys.member_view import CandidateUpdate, ProgramView
from gossipchat.library.stages import BaseLifecycle


class OwnershipChange(Struct, Generic[Key], frozen=True):
    """
    A change to the keys that this member owns. No key is in both sets.

    Attributes:
        gained: The keys that it has begun to own, as the program gave them.
        lost: The keys that it has stopped owning.
    """

    gained: frozenset[Key]
    lost: frozenset[Key]


class UnreadChanges(Generic[Key]):
    """
    Any number of changes to the owned keys, merged into at most two after the first.

    A key that was lost and regained is still reported as both, because another member
    may have worked on it. One that was gained and lost again is not reported.
    """

    def __init__(self, owned: Iterable[Key]) -> None:
        self._first: frozenset[Key] | None = frozenset(owned)
        self._gained: set[Key] = set()
        self._lost: set[Key] = set()

    def __bool__(self) -> bool:
        return self._first is not None or bool(self._gained or self._lost)

    def add(self, *, gained: set[Key], lost: set[Key]) -> None:
        """Record that some keys were lost, and that some were then gained."""
        self._lost |= lost - self._gained
        self._gained -= lost
        self._gained |= gained

    def take(self) -> OwnershipChange[Key]:
        """Remove and return the next change."""
        if self._first is not None:
            first = OwnershipChange(gained=self._first, lost=frozenset())
            self._first = None
            return first
        change = OwnershipChange(
            gained=frozenset(self._gained - self._lost), lost=frozenset(self._lost)
        )
        self._gained &= self._lost
        self._lost = set()
        return change


class OwnershipWatch(Generic[Key]):
    """
    Give one reader the keys that are owned now, and then their changes.

    The keys are brought up to date at each change of the member list, whether or not
    the reader is ready.

    Args:
        keys: The keys to follow, which no other watch may update.
        view: The member list.
        lifecycle: The member's lifecycle.
        call_soon: Calls a function on the reactor.
    """

    def __init__(
        self,
        keys: FollowedKeys[Key],
        view: ProgramView,
        lifecycle: BaseLifecycle[Any],
        call_soon: Callable[[Callable[[], None]], None],
    ) -> None:
        self._keys = keys
        self._view = view
        self._lifecycle = lifecycle
        self._call_soon = call_soon
        self._readers: Watchers[OwnershipChange[Key]] = Watchers()
        self._unread: UnreadChanges[Key] | None = None
        """None until the member has started."""
        self._delivery: CoalescedCall | None = None
        self._is_wanted = False
        self._is_delivering = False

    def add(self, reader: Callable[[OwnershipChange[Key]], None]) -> Unsubscribe:
        """Set the function that receives the changes. Any thread may call this."""
        stop_reading = self._readers.add(reader)
        stop_following = self._view.candidates.add(self._update)
        self._call_soon(partial(self._update, CandidateUpdate()))

        def unsubscribe() -> None:
            stop_following()
            stop_reading()

        return unsubscribe

    def request_more(self) -> None:
        """Pass on one change as soon as there is one. Call this on the reactor."""
        self._is_wanted = True
        self._schedule()

    def finish(self, on_finished: Callable[[], None]) -> None:
        """Pass on the last changes of a draining member, and then call a function."""
        self._update(CandidateUpdate())
        on_finished()

    @property
    def _is_over(self) -> bool:
        """Whether the member will never own a key again."""
        return self._lifecycle.is_draining or self._lifecycle.is_stopping

    def _update(self, update: CandidateUpdate) -> None:
        own_name = self._view.working_name()
        if self._unread is not None:
            gained, lost = self._keys.update(own_name, update.members)
            self._unread.add(gained=gained, lost=lost)
            if update.was_declared_dead:
                # The member's own list never showed it, but others took all its keys.
                self._unread.add(gained=self._keys.owned, lost=self._keys.owned)
        elif self._lifecycle.started.has_fired:
            self._keys.update(own_name, self._view.live_tags())
            self._unread = UnreadChanges(self._keys.owned)
        self._schedule()

    def _schedule(self) -> None:
        if not self._unread:
            return
        if self._is_over:
            # The subscription may end before the reader asks again.
            self._deliver()
        elif self._is_wanted:
            # The first call must not come before ``subscribe_ownership`` has returned.
            if self._delivery is None:
                self._delivery = CoalescedCall(self._lifecycle.reactor, self._deliver)
            self._delivery.schedule(0)

    def _deliver(self) -> None:
        if self._delivery is not None:
            self._delivery.cancel()
        # On the reactor, a reader that stops the member gets here from its own call.
        if self._is_delivering:
            return
        self._is_delivering = True
        may_deliver = self._is_wanted
        while self._unread and (may_deliver or self._is_over):
            may_deliver = False
            self._is_wanted = False
            self._readers.notify(self._unread.take())
        self._is_delivering = False
