"""Send messages about files to any member, on the node's transfer connections."""

from gossipchat.base.types import AuthorKey
from gossipchat.chat.files.messages import FileBlock, PeerMessage
from gossipchat.cluster.transfers.machine import Transfers
from gossipchat.cluster.transfers.messages import encode_message


class TransferChannels:
    """
    The paths to other members, as file transfers use them.

    Attributes:
        has_output: Whether messages were queued since the caller last reset this.
    """

    def __init__(self, transfers: Transfers) -> None:
        self.has_output = False
        self._transfers = transfers

    def has_path(self, peer: AuthorKey) -> bool:
        """Return whether a member is already connected, directly or through a relay."""
        return self._transfers.path_to(peer) is not None

    def is_direct(self, peer: AuthorKey) -> bool:
        """Return whether a member is connected directly, and not through a relay."""
        path = self._transfers.path_to(peer)
        return path is not None and path.relay is None

    def room_for(self, peer: AuthorKey) -> int:
        """Return how many more bytes of file data should be queued for a member."""
        return self._transfers.room_for(peer)

    def send(self, peer: AuthorKey, message: PeerMessage, now: float) -> None:
        """Queue a message for a member, and connect to the member if necessary."""
        is_bulk = type(message) is FileBlock
        self._transfers.send(peer, encode_message(message), now, is_bulk=is_bulk)
        self.has_output = True

    def wait_for_room(self) -> None:
        """Ask for a ``FileInput``, even an empty one, when a segment has been sent."""
        self._transfers.wake_files_after_sending()
