"""
Track how far each user has read each conversation (IRCv3 ``draft/read-marker``).

An IRC read marker is a timestamp, whereas the node's read mark, which the web UI and
the terminal use, is an arrival number. This module follows the node's read marks, and
the MARKREAD command updates them, so a user has the same position in every frontend.
"""

from collections.abc import Mapping

from twisted.internet.defer import Deferred

from gossipchat.frontends.irc.client import LocalUser
from gossipchat.frontends.irc.directory import UserDirectory
from gossipchat.frontends.irc.positions import PositionTable
from gossipchat.frontends.irc.protocol import Reply
from gossipchat.frontends.irc.rendering import format_time
from gossipchat.memory import MIB, Budget
from gossipchat.node.api import ReadMark

READ_MARKER_CAPABILITY = "draft/read-marker"

MAX_ACCOUNTS = 1_000

MAX_MARKER_BYTES = 2 * MIB
"""Maximum size of all markers together, which is enough for about 8,000."""


class ReadMarkers:
    """
    The read markers of this node's users.

    Args:
        directory: Used to find the clients to notify.
        saved: The ``times`` from the previous run of the node.
    """

    def __init__(
        self, directory: UserDirectory, saved: Mapping[str, Mapping[str, int]]
    ) -> None:
        self._directory = directory
        self.times = PositionTable(
            Budget("irc_read_markers", MAX_MARKER_BYTES), MAX_ACCOUNTS, saved
        )
        """Wall-clock times in milliseconds, by account and then by room or nick."""

    def advance(self, account: str, conversation: str, wall_ms: int) -> bool:
        """Move a marker forward. Return False if it is already at or past that time."""
        previous = self.times.get(account, conversation)
        if wall_ms < 0 or (previous is not None and previous >= wall_ms):
            return False
        self.times.put(account, conversation, wall_ms)
        return True

    def render(self, user: LocalUser, conversation: str, target: str) -> Reply:
        """Build the MARKREAD line for a conversation, addressed to the given target."""
        wall_ms = self.times.get(user.id.account, conversation)
        value = "*" if wall_ms is None else f"timestamp={format_time(wall_ms)}"
        return Reply(self._directory.server_name, "MARKREAD", [target, value])

    def handle_read_mark(self, mark: ReadMark) -> None:
        """Copy a changed read position from the node to the user's IRC clients."""
        for user in self._directory.local_users.values():
            if user.id.account == mark.account:
                Deferred.fromCoroutine(self._follow(user, mark))

    async def _follow(self, user: LocalUser, mark: ReadMark) -> None:
        node = self._directory.node
        messages = await node.messages(mark.room, since=mark.n - 1, limit=1)
        if not messages or messages[0].n != mark.n:
            return
        conversation = mark.room.removeprefix("@")
        if self.advance(user.id.account, conversation, messages[0].wall_ms):
            reply = self.render(user, conversation, target=conversation)
            user.send(reply, READ_MARKER_CAPABILITY)
