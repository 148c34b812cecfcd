"""The ID of one of the library's broadcasts."""

import re
from contextlib import suppress

from msgspec import Struct

from gossipchat.base.errors import UsageError
from gossipchat.base.stability import stable
from gossipchat.base.types import AuthorKey, EntryId


class BroadcastId(Struct, frozen=True, order=True, gc=False):
    """The globally unique ID of a broadcast: its log entry, and its index there."""

    author: AuthorKey
    epoch: int
    seq: int
    index: int

    @property
    def entry(self) -> EntryId:
        """The ID of the entry, which broadcasts that were sent together can share."""
        return EntryId(self.author, self.epoch, self.seq)

    def __str__(self) -> str:
        """Format the ID as ``AUTHOR/EPOCH/SEQ/INDEX``, with the author in hex."""
        return f"{self.entry}/{self.index}"

    @classmethod
    @stable
    def parse(cls, text: str) -> "BroadcastId":
        """Parse the result of ``str(id)``, or raise ``UsageError``."""
        entry, _, index = text.rpartition("/")
        if re.fullmatch("[0-9]{1,3}", index):
            with suppress(UsageError):
                author, epoch, seq = EntryId.parse(entry)
                return cls(author=author, epoch=epoch, seq=seq, index=int(index))
        raise UsageError(
            f"invalid broadcast ID {text!r}: expected AUTHOR/EPOCH/SEQ/INDEX"
            " (64 hex digits and three numbers)"
        )
