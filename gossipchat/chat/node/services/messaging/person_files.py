"""Send and download attachments on behalf of one local person, with access checks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

from gossipchat.base.errors import DecodeError, RefusedError, UsageError
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.types import EntryId
from gossipchat.base.wording import format_size
from gossipchat.chat.files.reference import MAX_FILE_BYTES, FileRef
from gossipchat.chat.model.attachments import Attachment, Thumbnail, clean_file_name
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.model.conversation import Conversation, is_direct
from gossipchat.chat.model.file_status import FileStatusInfo
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.node.services.attachments.file_service import FileService
from gossipchat.chat.node.services.attachments.uploads import Upload
from gossipchat.chat.node.services.messaging.access import Access
from gossipchat.chat.node.services.messaging.history import PersonHistory
from gossipchat.chat.node.services.messaging.messages import MessageService
from gossipchat.chat.node.services.messaging.sending import Sending
from gossipchat.chat.storage.files.file_storage import NoRoomError
from gossipchat.chat.storage.messages.pages import read_attachments
from gossipchat.cluster.member.async_utils import Unsubscribe, deferred

MAX_READ_BYTES = 1 << 20
MAX_LISTED_FILES = 1000

MAX_NAMED_FILES = 3
"""Number of the person's files, and of other people's, that a full node names."""


class FileReader:
    """
    Reads an attachment or its thumbnail. Get one from ``PersonFiles.open``.

    Attributes:
        attachment: The attachment, even if its thumbnail is being read.
        size: The size of what is being read.
    """

    def __init__(
        self,
        service: FileService,
        access: Access,
        message: ChatMessage,
        attachment: Attachment,
        part: Attachment | Thumbnail,
    ) -> None:
        self.attachment = attachment
        self.size = part.size
        self._service = service
        self._access = access
        self._conversation = message.conversation
        self._file = part.ref(message.id.author)
        self._key = part.key

    @deferred
    async def read(self, offset: int, length: int) -> bytes:
        """
        Return up to ``MAX_READ_BYTES`` of verified content, or ``b""`` at the end.
        """
        self._access.require(self._conversation)
        length = min(length, MAX_READ_BYTES, self.size - offset)
        if length <= 0:
            return b""
        try:
            return await self._service.read(self._file, self._key, offset, length)
        except DecodeError:
            raise RefusedError(
                f"cannot decrypt {self.attachment.name}: its message has the wrong key"
            ) from None


class PersonFiles:
    """
    Sends and reads attachments for one local person, checking their access rights.

    A file is always named by the ID of its message.
    """

    def __init__(
        self,
        service: FileService,
        messages: MessageService,
        access: Access,
        history: PersonHistory,
        sending: Sending,
    ) -> None:
        self._service = service
        self._messages = messages
        self._access = access
        self._history = history
        self._sending = sending

    # --- Sending ----------------------------------------------------------------------

    @deferred
    async def start_upload(
        self,
        conversation: Conversation,
        name: str,
        size: int,
        original: bool = False,
        *,
        has_shell: bool = False,
    ) -> Upload:
        """
        Check an attachment against the size limits, and reserve disk space for it.

        Write the content to the result, and then call ``send`` or ``Upload.abort``.

        Args:
            conversation: The conversation to send to.
            name: The file's name, from which any directories are removed.
            size: The exact size in bytes.
            original: Whether to send a photo or video unchanged, with its metadata.
            has_shell: Whether the person can run a command that a refusal suggests.
        """
        self._access.require(conversation)
        name = clean_file_name(name)
        if size < 0:
            raise UsageError(f"the size of {name} cannot be negative")
        if size > MAX_FILE_BYTES:
            raise RefusedError(
                f"{name} is too large: {size:,} bytes, and the limit is"
                f" {MAX_FILE_BYTES >> 30} GiB"
            )

        def start() -> Awaitable[Upload]:
            return self._service.start_upload(
                self._access.person, conversation, name, size, is_original=original
            )

        with suppress(NoRoomError):
            return await start()
        # The person may just have deleted a file in order to make room for this one.
        await self._service.remove_deleted_files()
        try:
            return await start()
        except NoRoomError as exc:
            advice = await self._name_largest_files(has_shell=has_shell)
            raise RefusedError(". ".join([str(exc), *advice])) from None

    @deferred
    async def send(
        self,
        upload: Upload,
        caption: str = "",
        reply_to: EntryId | None = None,
        token: str | None = None,
        *,
        in_thread: bool = False,
    ) -> EntryId:
        """
        Post a finished upload as a message with an attachment, and return its ID.

        This returns once the file and the message are both on disk. If only the message
        is refused, for example by the rate limit, this can be called again.
        """
        if upload.person != self._access.person:
            raise RefusedError("that upload belongs to someone else")
        self._access.require(upload.conversation)

        def send_message(attachment: Attachment) -> Awaitable[EntryId]:
            body = Say(text=caption, attachment=attachment)
            return self._sending.send_uploaded(
                upload.conversation, body, reply_to, token, in_thread=in_thread
            )

        return await upload.finish(send_message)

    async def _name_largest_files(self, *, has_shell: bool) -> list[str]:
        """Return sentences about the largest kept files that the person may read."""
        own: list[ChatMessage] = []
        others: list[ChatMessage] = []
        for message_id, file in (await self._service.largest_files()).items():
            with suppress(UsageError):  # The ID is ambiguous if its feed has forked.
                message = await self._history.message(message_id)
                if message is None or message.attachment is None:
                    continue
                if message.attachment.ref(message_id.author) == file:
                    is_own = message.sender == self._access.person
                    (own if is_own else others).append(message)
        sentences = []
        if others:
            sentences.append(f"Largest files from others: {_list_files(others)}")
        if own:
            sentences.append(f"Your largest files: {_list_files(own)}")
        if own and has_shell:
            command = f"gossipchat redact {own[0].id}"
            sentences.append(f"To delete the first for everyone, run `{command}`")
        return sentences

    # --- Reading ----------------------------------------------------------------------

    @deferred
    async def open(self, target: EntryId, thumbnail: bool = False) -> FileReader:
        """Open a file or its thumbnail, after downloading it if necessary."""
        message, attachment = await self.find(target)
        part = attachment.thumbnail if thumbnail else attachment
        if part is None:
            raise RefusedError(f"{attachment.name} has no thumbnail")
        await self._service.download(part.ref(message.id.author))
        # Check access again, because the download may have taken minutes.
        await self.find(target)
        return FileReader(self._service, self._access, message, attachment, part)

    @deferred
    async def fetch(self, target: EntryId) -> FileStatusInfo:
        """Start or retry a download without waiting for it."""
        message, file = await self._find_file(target)
        await self._service.fetch(file)
        return self._service.status(message, file)

    @deferred
    async def cancel(self, target: EntryId) -> FileStatusInfo:
        """Stop a download. A later download of the file resumes from that point."""
        message, file = await self._find_file(target)
        self._service.cancel(file)
        return self._service.status(message, file)

    def status(self, message: ChatMessage) -> FileStatusInfo:
        """
        Return an attachment's status, and report its future changes to watchers.

        The caller must already have checked that the person may read the message.
        """
        if message.attachment is None:
            raise _no_attachment(message)
        self._service.follow(message)
        return self._service.status(message, message.attachment.ref(message.id.author))

    def watch(self, watcher: Callable[[FileStatusInfo], None]) -> Unsubscribe:
        """
        Call a watcher when the status of a recently received or displayed file changes.
        """

        def notify_if_readable(change: tuple[ChatMessage, FileStatusInfo]) -> None:
            message, status = change
            if self._access.can_see(message):
                watcher(status)

        self._access.require_active()
        return self._service.changes.add(notify_if_readable)

    @deferred
    async def recent(
        self, conversation: Conversation | None, limit: int, before: int | None = None
    ) -> list[ChatMessage]:
        """
        Return the most recently received messages that have attachments, oldest first.

        Args:
            conversation: The conversation, or None for all that the person may read.
            limit: The maximum number of messages.
            before: Return only messages with lower arrival numbers.
        """
        scope = self._access.scope(conversation)
        limit = min(limit, MAX_LISTED_FILES)
        page = await self._messages.read(
            lambda reader: read_attachments(reader, scope, before, limit)
        )
        readable = filter(self._access.can_see, page)
        return [self._access.limit_quote(message) for message in readable]

    async def find(self, target: EntryId) -> tuple[ChatMessage, Attachment]:
        """Return a message and its attachment, or raise ``RefusedError``."""
        message = await self._history.require_message(target)
        if message.attachment is None:
            raise _no_attachment(message)
        self._service.follow(message)
        return message, message.attachment

    async def _find_file(self, target: EntryId) -> tuple[ChatMessage, FileRef]:
        message, attachment = await self.find(target)
        return message, attachment.ref(message.id.author)


def _list_files(messages: list[ChatMessage]) -> str:
    descriptions = []
    for message in messages[:MAX_NAMED_FILES]:
        if message.attachment is not None:
            name = escape_invisible(message.attachment.name)
            size = format_size(message.attachment.size)
            conversation = message.conversation
            place = "a direct message" if is_direct(conversation) else conversation.id
            descriptions.append(f"{name} ({size}, in {place})")
    return ", ".join(descriptions)


def _no_attachment(message: ChatMessage) -> RefusedError:
    problem = "has been deleted" if message.redacted else "has no attachment"
    return RefusedError(f"message {message.id} {problem}")
