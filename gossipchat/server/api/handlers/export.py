"""Handle the request that exports a timeline."""

from collections.abc import AsyncIterator

import msgspec

from gossipchat.api import schema
from gossipchat.server.api.caller import Caller
from gossipchat.server.api.dispatch import Handlers
from gossipchat.server.api.export.html import as_html
from gossipchat.server.api.export.markdown import as_markdown
from gossipchat.server.api.export.timeline import ExportedTimeline
from gossipchat.server.api.streams import GeneratedStream, ItemStream

HANDLERS = Handlers()

MAX_PIECE_LENGTH = 64 * 1024


@HANDLERS.register
def _export(caller: Caller, request: schema.ExportRequest) -> ItemStream:
    return GeneratedStream(_pieces(ExportedTimeline(caller, request), request.format))


async def _pieces(
    timeline: ExportedTimeline, file_format: schema.ExportFormat
) -> AsyncIterator[schema.ExportPiece]:
    writers = {
        schema.ExportFormat.JSON: _as_json,
        schema.ExportFormat.HTML: as_html,
        schema.ExportFormat.MARKDOWN: as_markdown,
    }
    await timeline.load()
    async for text in writers[file_format](timeline):
        for start in range(0, len(text), MAX_PIECE_LENGTH):
            piece = text[start : start + MAX_PIECE_LENGTH]
            yield schema.ExportPiece(text=piece, messages=timeline.message_count)


async def _as_json(timeline: ExportedTimeline) -> AsyncIterator[str]:
    """Yield a JSON array in pieces, with one message per line."""
    yield "["
    separator = "\n"
    async for message in timeline.messages():
        yield separator + msgspec.json.encode(message).decode()
        separator = ",\n"
    yield "\n]\n"
