"""Settings for the attachments that a node stores, and their usage."""

from dataclasses import dataclass, field

from msgspec import Struct

NEARLY_FULL_FRACTION = 0.75


@dataclass(frozen=True)
class FilesConfig:
    """Settings for attachments. Sizes are in bytes."""

    max_bytes: int = field(default=2 << 30, metadata={"least": 0})
    """Maximum total size of the attachments on this node: its own uploads, its copies
    of other members' files, and downloads. These do not count toward `store.max_bytes`.
    0 turns off uploads and downloads."""

    min_free_bytes: int = field(default=1 << 30, metadata={"least": 0})
    """Free disk space that attachments never use, so that messages can still be
    saved."""


class FileUsage(Struct, frozen=True, kw_only=True):
    """How much of the quota for attachments is in use."""

    files: int = 0
    used_bytes: int = 0
    max_bytes: int = 0
    evictions: int = 0
    """The number of files that have been evicted since startup."""
    pinned_bytes: int = 0
    """The part of ``used_bytes`` that is this node's uploads and replicas, including
    the replicas that are still arriving."""

    @property
    def is_nearly_full(self) -> bool:
        """
        Whether uploads and replicas take up so much of the quota that they may expire.

        The status then shows a warning. Until then, only downloads are evicted.
        """
        return self.pinned_bytes > self.max_bytes * NEARLY_FULL_FRACTION
