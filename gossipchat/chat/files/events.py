"""
The events and effects of the transfer state machine.

The state machine knows only the files that this node stores or is fetching. File
storage knows which files exist and decides which of them fit on the disk.

A download is ``OpenDownload``, any number of ``WriteBlocks``, and then either
``FinishDownload`` or ``CloseDownload``. File storage must carry out the effects for one
file in order. It may respond to any of the first three with ``DownloadFailed``, which
closes the download. No effect follows ``FileRemoved``, and late responses are ignored.
"""

from enum import Enum

from msgspec import Struct

from gossipchat.base.types import AuthorKey
from gossipchat.chat.files.reference import FileRef
from gossipchat.cluster import effects as shared
from gossipchat.cluster.transfers.events import FileInput, Flush

# --- Events from the node -------------------------------------------------------------


class FileStored(Struct, frozen=True):
    """A complete file is on disk: it was just uploaded, or was found at startup."""

    file: FileRef
    is_persistent: bool
    """True for our own upload or a replica (a backup copy for another member), and
    False for a cached download."""
    replicas: tuple[AuthorKey, ...] = ()
    """The members that were known to have a replica before the restart, from the last
    ``ReplicasChanged``."""


class FileWanted(Struct, frozen=True):
    """
    A user wants a file. The node keeps trying until it succeeds or the disk fails.

    Repeating this event triggers an immediate retry. The event is ignored if the file
    is already stored.
    """

    file: FileRef


class FileUnwanted(Struct, frozen=True):
    """
    A user has canceled a download.

    The download continues in the background if this node also needs the file as a
    replica (a backup copy for its uploader).
    """

    file: FileRef


class FileRemoved(Struct, frozen=True):
    """File storage has removed a complete or partial file. Any download of it ends."""

    file: FileRef
    is_evicted: bool = False
    """Whether the file was removed only to free space, so that another member has to
    take over this node's replica."""


class FileDamaged(Struct, frozen=True):
    """
    A local reader found a corrupt block, so the file has to be repaired.

    The repair is a download for which file storage opens the damaged file in place. The
    intact blocks are still served in the meantime.
    """

    file: FileRef


# --- Effects for file storage, and its responses --------------------------------------


class OpenDownload(Struct, frozen=True):
    """
    Make room for a file, and respond with ``DownloadOpened``.

    The file may already be on disk, partly or completely.

    Any member can ask this node to store a backup copy (a *replica*) of a file.
    File storage must therefore refuse a replica if the uploader's log does not announce
    the file, or if it has no room.
    """

    file: FileRef
    is_replica: bool


class DownloadOpened(Struct, frozen=True):
    """File storage has opened a file for download, and is ready to write its blocks."""

    file: FileRef
    missing: bytes
    """One byte for each chunk of the file: 1 if it has to be fetched, else 0."""


class WriteBlocks(Struct, frozen=True):
    """Write verified blocks without syncing, and respond with ``BlocksWritten``."""

    file: FileRef
    blocks: tuple[tuple[int, bytes], ...]
    """The number and the contents of each block. See ``FileRef.locate``."""


class BlocksWritten(Struct, frozen=True):
    """The blocks of one ``WriteBlocks`` effect have been written."""

    file: FileRef


class FinishDownload(Struct, frozen=True):
    """Sync a file, record it as complete, and respond with ``DownloadFinished``."""

    file: FileRef
    is_replica: bool
    """Whether to store the file as a replica. This overrides the choice that was made
    in ``OpenDownload``."""


class DownloadFinished(Struct, frozen=True):
    """A downloaded file is complete and has been synced to disk."""

    file: FileRef


class CloseDownload(Struct, frozen=True):
    """Stop a download, but keep its blocks for a later attempt. Needs no response."""

    file: FileRef


class DownloadFailed(Struct, frozen=True):
    """File storage has refused a file, or could not write it."""

    file: FileRef
    reason: str
    """An explanation that can be shown to the user."""
    is_unknown: bool = False
    """Whether the only problem is that the log entry which announces the file has not
    arrived yet."""


class ReadBlocks(Struct, frozen=True):
    """Read blocks with ``read_block``, and always respond with ``BlocksRead``."""

    file: FileRef
    numbers: tuple[int, ...]
    peer: AuthorKey


class BlocksRead(Struct, frozen=True):
    """File storage has read the file blocks that a ``ReadBlocks`` effect asked for."""

    request: ReadBlocks
    blocks: tuple[bytes | None, ...]
    """The contents of each requested block, in order. None stands for a block that is
    corrupt or cannot be read, and has the same consequences as ``FileDamaged``."""


# --- Notifications, which are wrapped in Notify ---------------------------------------


class DownloadStage(Enum):
    """The status of a download, as it is reported to the user."""

    SEARCHING = "searching"
    """Waiting for its turn, or looking for a member that has the file."""
    RECEIVING = "receiving"
    UNAVAILABLE = "unavailable"
    """No reachable member has the file. The node will try again."""
    COMPLETE = "complete"
    FAILED = "failed"
    CANCELED = "canceled"


class DownloadProgress(Struct, frozen=True):
    """
    A download has changed its stage or received more data.

    New data is reported at most four times a second.
    """

    file: FileRef
    stage: DownloadStage
    received_bytes: int = 0
    """Bytes of plaintext, including those from earlier attempts."""
    reason: str = ""
    """For ``FAILED``, the reason in ``DownloadFailed``."""


class ReplicasChanged(Struct, frozen=True):
    """
    The replication status of a file has changed.

    A member has gained or lost its backup copy (*replica*), or the search for more
    replicas has stalled or resumed. This is reported only for files that this node has
    uploaded or is a replica of. File storage should persist the list of replicas.
    """

    file: FileRef
    replicas: tuple[AuthorKey, ...]
    """The members, other than this node and the uploader, that have the file on
    disk."""
    is_stalled: bool = False
    """Whether the file has too few replicas, and no further member is expected to store
    one."""


REPLICA_COUNT = 2
"""Number of members that store a copy of a file in addition to its uploader."""

# --- Unions ---------------------------------------------------------------------------

NodeEvent = FileStored | FileWanted | FileUnwanted | FileRemoved | FileDamaged
DiskEvent = (
    DownloadOpened | BlocksWritten | DownloadFinished | DownloadFailed | BlocksRead
)
Event = NodeEvent | DiskEvent | FileInput

DiskEffect = OpenDownload | WriteBlocks | FinishDownload | CloseDownload | ReadBlocks
Effect = DiskEffect | Flush | shared.StartTimer | shared.Notify | shared.Count
