"""Pass a program's commands about its keys to a member of this process."""

from collections import deque
from collections.abc import Callable

from gossipchat.cluster.handover.events import Command, Follow, News, TakeWork
from gossipchat.cluster.member.async_utils import Watchers
from gossipchat.cluster.member.running import RunningMember
from gossipchat.library.lifecycle import Lifecycle


class LocalKeys:
    """
    The ``KeySource`` of a ``LocalMember``.

    Args:
        lifecycle: The member's lifecycle.
        call_soon: Calls a function on the reactor, without waiting for it.
    """

    def __init__(
        self, lifecycle: Lifecycle, call_soon: Callable[[Callable[[], None]], object]
    ) -> None:
        self.news: Watchers[News] = Watchers()
        self._lifecycle = lifecycle
        self._call_soon = call_soon
        self._commands: deque[Command] = deque()
        lifecycle.opened.add(self._observe)
        lifecycle.started.wait().addBoth(lambda _: self._flush())
        lifecycle.joined.wait().addCallbacks(self._take_work, lambda _: None)

    def send(self, command: Command) -> None:
        """Pass on a command, once the member has started."""
        self._commands.append(command)
        self._call_soon(self._flush_later)

    def _observe(self, member: RunningMember) -> None:
        member.handover.news.add(self.news.notify)
        member.handover.starting.add(lambda _: self._follow_early(member))

    def _follow_early(self, member: RunningMember) -> None:
        """Put the follower's tag into the record with which the member joins."""
        # No item is asked for yet, because a member without seeds is about to own all.
        follows = [each for each in self._commands.copy() if isinstance(each, Follow)]
        for follow in follows:
            self._commands.remove(follow)
        if follows:
            member.handover.submit(follows)

    def _flush_later(self) -> None:
        # On the reactor, no callback may come before its subscription has returned.
        member = self._lifecycle.member
        if member is not None:
            member.transport.call_later(0, self._flush)

    def _take_work(self, _: None) -> None:
        self._commands.append(TakeWork())
        self._flush()

    def _flush(self) -> None:
        member = self._lifecycle.member
        if member is not None and self._commands:
            commands = [self._commands.popleft() for _ in range(len(self._commands))]
            if member.team_device is None:
                # A key must not move before the writes that the program has begun.
                member.kv.take_writes()
            member.handover.submit(commands)
