"""Handle the requests that upload, download and list files."""

from __future__ import annotations

from collections.abc import AsyncIterator

from gossipchat.api import schema
from gossipchat.base.errors import ConfirmationNeededError, RefusedError
from gossipchat.base.types import EntryId
from gossipchat.chat.model.attachments import clean_file_name
from gossipchat.chat.model.media_formats import require_removable_metadata
from gossipchat.server.api.caller import Caller
from gossipchat.server.api.dispatch import Handlers
from gossipchat.server.api.message_streams import MessagePage
from gossipchat.server.api.rendering import renderer_for
from gossipchat.server.api.streams import GeneratedStream, ItemStream, Listing, no_items
from gossipchat.server.api.uploads import IncomingFile

HANDLERS = Handlers()

MAX_UPLOADS = 16
"""Maximum number of unfinished uploads per connection."""

MAX_QUEUED_STATUSES = 1024

READ_BYTES = 512 * 1024
"""Size in bytes of each piece in which a download is streamed to the client."""


@HANDLERS.register
async def _upload(
    caller: Caller, request: schema.UploadRequest
) -> schema.UploadStarted:
    view = caller.view
    conversation = await view.names.resolve_or_start(request.room)
    if not request.original:
        require_removable_metadata(clean_file_name(request.name), request.start)
    is_owner = view.id == caller.node.people.owner
    upload = await view.files.start_upload(
        conversation,
        request.name,
        request.size,
        original=request.original,
        has_shell=is_owner and caller.access is schema.Access.LOCAL,
    )
    incoming = IncomingFile(upload, request.size, view.id)
    # Check the connection and its upload count only now, because both can change during
    # ``start_upload``.
    if caller.is_closed or len(caller.uploads) >= MAX_UPLOADS:
        incoming.abort()
        raise RefusedError(
            f"cannot upload more than {MAX_UPLOADS} files at a time; wait for the"
            " others to finish"
        )
    caller.add_upload(incoming)
    return schema.UploadStarted(upload=incoming.id)


@HANDLERS.register
def _upload_data(caller: Caller, request: schema.UploadDataRequest) -> IncomingFile:
    return _find_upload(caller, request.upload)


@HANDLERS.register
async def _send_file(
    caller: Caller, request: schema.SendFileRequest
) -> schema.FileSent:
    target = request.reply_to or request.thread
    reply_to = None if target is None else EntryId.parse(target)
    incoming = _find_upload(caller, request.upload)
    incoming.require_complete()
    view = caller.node.view(incoming.person)
    try:
        message_id = await view.files.send(
            incoming.upload,
            caption=request.text,
            reply_to=reply_to,
            token=request.token,
            in_thread=request.thread is not None,
        )
    except ConfirmationNeededError:
        caller.discard_upload(incoming.id)
        raise
    caller.discard_upload(incoming.id)
    upload = incoming.upload
    warnings = (
        upload.warning,
        view.sending.mention_warning(upload.conversation, request.text),
    )
    return schema.FileSent(
        id=str(message_id), warning="; ".join(filter(None, warnings))
    )


@HANDLERS.register
def _cancel_upload(caller: Caller, request: schema.CancelUploadRequest) -> schema.Done:
    caller.discard_upload(request.upload)
    return schema.Done()


@HANDLERS.register
def _download(caller: Caller, request: schema.DownloadRequest) -> ItemStream:
    target = EntryId.parse(request.target)
    files = caller.view.files

    async def read_content() -> AsyncIterator[schema.FileData]:
        reader = await files.open(target)
        for offset in range(0, reader.size, READ_BYTES):
            yield schema.FileData(data=await reader.read(offset, READ_BYTES))

    # Setting ``follows`` ends the stream when the client closes its sending side. That
    # is the only sign that the client has exited, and the node would otherwise fetch
    # the whole file before it noticed.
    return GeneratedStream(read_content(), follows=True)


@HANDLERS.register
async def _file(caller: Caller, request: schema.FileRequest) -> schema.Message:
    message, _ = await caller.view.files.find(EntryId.parse(request.target))
    return renderer_for(caller).render(message)


@HANDLERS.register
def _files(caller: Caller, request: schema.FilesRequest) -> ItemStream:
    view = caller.view
    conversation = (
        None if request.room is None else caller.view.names.resolve(request.room)
    )
    return MessagePage(
        view.streams,
        caller.totals,
        lambda: view.files.recent(conversation, request.limit, request.until),
        renderer_for(caller).render,
    )


@HANDLERS.register
async def _fetch_file(
    caller: Caller, request: schema.FetchFileRequest
) -> schema.FileStatusInfo:
    return await caller.view.files.fetch(EntryId.parse(request.target))


@HANDLERS.register
async def _cancel_fetch(
    caller: Caller, request: schema.CancelFetchRequest
) -> schema.FileStatusInfo:
    return await caller.view.files.cancel(EntryId.parse(request.target))


@HANDLERS.register
def _watch_files(caller: Caller, request: schema.WatchFilesRequest) -> ItemStream:
    return Listing(
        no_items,
        lambda status: status,
        watch=caller.view.files.watch,
        key=lambda status: status.id,
        max_queued=MAX_QUEUED_STATUSES,
    )


def _find_upload(caller: Caller, upload_id: str) -> IncomingFile:
    incoming = caller.uploads.get(upload_id)
    if incoming is None:
        raise RefusedError("there is no such upload on this connection; start it again")
    return incoming
