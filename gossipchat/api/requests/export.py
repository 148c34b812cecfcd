"""The request that exports a timeline, and its results."""

from enum import StrEnum

from gossipchat.api.requests.base import (
    Access,
    ConversationRef,
    IsoTime,
    Result,
    StreamRequest,
    TimeZone,
)


class ExportFormat(StrEnum):
    """The format of an exported timeline."""

    JSON = "json"
    HTML = "html"
    MARKDOWN = "markdown"


class ExportPiece(Result, frozen=True, kw_only=True):
    """The next part of an exported document."""

    text: str
    messages: int
    """The number of messages that have been exported so far."""


class ExportRequest(
    StreamRequest[ExportPiece], frozen=True, kw_only=True, tag="export"
):
    """Stream one document with several conversations and the outages, interleaved."""

    access = Access.SIGNED_IN

    rooms: tuple[ConversationRef, ...]
    format: ExportFormat = ExportFormat.HTML
    since: IsoTime | None = None
    until: IsoTime | None = None
    time_zone: TimeZone = "UTC"
    """The zone in which to show times, such as ``Europe/Berlin``. If the node does not
    know it, the document uses UTC. It always names its zone."""
