"""Receive a file from a local person, and turn it into an attachment."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import Deferred, DeferredLock, DeferredSemaphore

from gossipchat.base.errors import GossipChatError, RefusedError, UsageError
from gossipchat.base.types import AuthorKey, EntryId, PersonId
from gossipchat.chat.files.reference import FileRef
from gossipchat.chat.model.attachments import (
    IMAGE_TYPES,
    MAX_THUMBNAIL_BYTES,
    UNKNOWN_MEDIA_TYPE,
    Attachment,
    Thumbnail,
    clean_attachment,
    image_type_of,
)
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.model.media_formats import (
    START_BYTES,
    location_error,
    require_removable_metadata,
)
from gossipchat.chat.storage.files.file_storage import FileDraft, FileStorage
from gossipchat.cluster.member.async_utils import CoalescedCall, Signal, deferred
from gossipchat.cluster.member.net.reactor import INodeReactor

if TYPE_CHECKING:
    from gossipchat.chat.node.services.attachments.images import ImageProcess

T = TypeVar("T")

IDLE_TIMEOUT = 600.0
"""Seconds without a call after which an upload is aborted."""

DAMAGED_WARNING = "the image is damaged, so it has no preview"

SendAttachment = Callable[[Attachment], Awaitable[EntryId]]


class UploadHost(Protocol):
    """The parts of ``FileService`` that an upload uses."""

    reactor: INodeReactor
    in_thread: Callable[..., Deferred[Any]]
    decoders: DeferredSemaphore

    def on_disk(self, work: Callable[[FileStorage], T]) -> Deferred[T]:
        """Run a function in the thread that owns the files."""

    async def end_upload(
        self, upload: Upload, drafts: Sequence[FileDraft], committed: Sequence[FileRef]
    ) -> None:
        """
        Clean up after an upload, deleting its files unless their message was sent.
        """


class _Preview(Struct, frozen=True, kw_only=True):
    """An image's upright size in pixels, and its thumbnail."""

    width: int
    height: int
    thumbnail: Thumbnail


class Upload:
    """
    A file that a client is uploading. Get one from ``PersonFiles.start_upload``.

    Attributes:
        warning: Something that the sender should know, or an empty string. This is set
            by the time the file has been sent.
    """

    def __init__(
        self,
        service: UploadHost,
        *,
        person: PersonId,
        device: AuthorKey | None,
        conversation: Conversation,
        name: str,
        size: int,
        is_original: bool,
    ) -> None:
        self.person = person
        self.conversation = conversation
        self.name = name
        self.size = size
        self.warning = ""
        self._service = service
        self._device = device
        """The hosted device that sends the file, if any."""
        self._is_original = is_original
        self._received_bytes = 0
        self._start = b""
        self._drafts: list[FileDraft] = []
        """The file as it was uploaded, followed by any files derived from it, such as a
        thumbnail."""
        self._committed: list[FileRef] = []
        self._attachment: Attachment | None = None
        self._process: ImageProcess | None = None
        self._is_over = False
        self._turn = DeferredLock()
        self._idle_timer = CoalescedCall(service.reactor, self.abort)

    def open(self) -> Deferred[None]:
        """Reserve disk space for the file. ``FileService.start_upload`` calls this."""
        return self._in_turn(self._open)

    def write(self, data: bytes) -> Deferred[None]:
        """Append to the file. Wait for the result before passing more data."""
        return self._in_turn(lambda: self._write(data))

    def finish(self, send: SendAttachment) -> Deferred[EntryId]:
        """
        Sync the file to disk, and then call a function that sends its message.

        If that function fails, this method can be called again. A photo or video whose
        metadata cannot be removed ends the upload with ``ConfirmationNeededError``,
        unless it is an original.
        """
        return self._in_turn(lambda: self._finish(send))

    def abort(self) -> Deferred[None]:
        """Delete the file, unless it has been sent. Calling this again is harmless."""
        self._is_over = True
        if self._process is not None:
            self._process.kill()
        return _shielded(self._turn.run(self._clean_up))

    def _in_turn(self, work: Callable[[], Awaitable[T]]) -> Deferred[T]:
        @deferred
        async def run() -> T:
            self._require_active()
            self._idle_timer.cancel()
            try:
                return await work()
            finally:
                if not self._is_over:
                    self._idle_timer.schedule(IDLE_TIMEOUT)

        return _shielded(self._turn.run(run))

    def _require_active(self) -> None:
        if self._is_over:
            raise RefusedError(f"the upload of {self.name} has ended; start it again")

    async def _open(self) -> None:
        try:
            await self._new_draft(self.size)
        except GossipChatError:
            await self._clean_up()
            raise

    async def _write(self, data: bytes) -> None:
        if self._received_bytes + len(data) > self.size:
            raise UsageError(
                f"{self.name} is longer than the {self.size} bytes that were announced"
            )
        if not data:
            return
        self._received_bytes += len(data)
        self._start += data[: START_BYTES - len(self._start)]
        try:
            await self._service.in_thread(self._drafts[0].write, data)
        except GossipChatError:
            await self._clean_up()
            raise

    async def _finish(self, send: SendAttachment) -> EntryId:
        if self._received_bytes < self.size:
            raise UsageError(
                f"only {self._received_bytes} of the {self.size} bytes of {self.name}"
                " have arrived"
            )
        if self._attachment is None:
            try:
                self._attachment = clean_attachment(await self._prepare())
            except Exception:
                await self._clean_up()
                raise
        self._require_active()
        message = await send(self._attachment)
        await self._clean_up()
        return message

    async def _prepare(self) -> Attachment:
        if not self._is_original:
            require_removable_metadata(self.name, self._start)
        service = self._service
        draft = self._drafts[0]
        file = await service.in_thread(draft.finish)
        image_type = image_type_of(self._start)
        preview = None
        if image_type is not None:
            draft, file, preview = await service.decoders.run(
                self._process_image, image_type, file
            )
        await self._commit(draft, file)
        attachment = Attachment(
            size=file.size, digest=file.digest, key=draft.key, name=self.name
        )
        if image_type is None or preview is None:
            media_type = await service.in_thread(_guess_media_type, self.name)
            return replace(attachment, media_type=media_type)
        return replace(
            attachment,
            media_type=image_type,
            width=preview.width,
            height=preview.height,
            thumbnail=preview.thumbnail,
        )

    @deferred
    async def _process_image(
        self, image_type: str, file: FileRef
    ) -> tuple[FileDraft, FileRef, _Preview | None]:
        """Return the file to send for an image, and its preview if one can be made."""
        # Most nodes never need this module, or the subprocess module.
        from gossipchat.chat.node.services.attachments.images import (
            ImageProcess,
            ImageProcessError,
        )

        self._require_active()
        in_thread = self._service.in_thread
        draft = self._drafts[0]
        process = ImageProcess(image_type, is_original=self._is_original)
        self._process = process
        can_be_sent = self._is_original
        preview = None
        try:
            await in_thread(process.start, draft.read(file), file.size)
            if not self._is_original:
                report = await in_thread(process.read_report)
                if report.is_damaged:
                    raise location_error(self.name, "it is damaged")
                draft, file = await self._receive(process, report.size, replaces=draft)
                can_be_sent = True
            preview = await self._receive_preview(process)
        except GossipChatError as exc:
            self._require_active()
            if not can_be_sent and isinstance(exc, ImageProcessError):
                raise location_error(self.name, str(exc)) from exc
            if not can_be_sent:
                raise
        finally:
            self._process = None
            await in_thread(process.close)
        return draft, file, preview

    async def _receive_preview(self, process: ImageProcess) -> _Preview | None:
        report = await self._service.in_thread(process.read_report)
        if report.is_damaged and not self._is_original:
            self.warning = DAMAGED_WARNING
        if not 0 < report.size <= MAX_THUMBNAIL_BYTES:
            return None
        draft, file = await self._receive(process, report.size)
        await self._commit(draft, file)
        thumbnail = Thumbnail(size=file.size, digest=file.digest, key=draft.key)
        return _Preview(width=report.width, height=report.height, thumbnail=thumbnail)

    async def _receive(
        self, process: ImageProcess, size: int, replaces: FileDraft | None = None
    ) -> tuple[FileDraft, FileRef]:
        draft = await self._new_draft(size, replaces)
        await self._service.in_thread(process.copy, size, draft.write)
        return draft, await self._service.in_thread(draft.finish)

    async def _new_draft(
        self, size: int, replaces: FileDraft | None = None
    ) -> FileDraft:
        def create(disk: FileStorage) -> FileDraft:
            # A cleaned image takes over the room that was reserved for the upload, so
            # that a full node does not refuse it after the transfer.
            if replaces is not None:
                disk.discard_draft(replaces)
            return disk.new_draft(size, self._device)

        draft = await self._service.on_disk(create)
        self._drafts.append(draft)
        return draft

    async def _commit(self, draft: FileDraft, file: FileRef) -> None:
        self._committed.append(file)
        await self._service.on_disk(lambda disk: disk.commit_draft(draft, file))

    @deferred
    async def _clean_up(self) -> None:
        self._is_over = True
        self._idle_timer.cancel()
        drafts = self._drafts
        committed = self._committed
        self._drafts = []
        self._committed = []
        await self._service.end_upload(self, drafts, committed)


def _shielded(work: Deferred[T]) -> Deferred[T]:
    """
    Wrap a Deferred so that canceling the wrapper does not cancel the work.

    The work must finish, because a thread may be using the file, or the file's message
    may be in the middle of being written.
    """
    result: Signal[T] = Signal()
    work.addBoth(result.fire)
    return result.wait()


def _guess_media_type(name: str) -> str:
    # Import lazily, because this module reads the system's MIME tables.
    import mimetypes

    media_type, encoding = mimetypes.guess_type(f"/{name}")
    # Never derive an image type from the name. Images are recognized by their content
    # alone.
    if media_type is None or encoding is not None or media_type in IMAGE_TYPES:
        return UNKNOWN_MEDIA_TYPE
    return media_type.lower()
