"""Pass what the user has entered to the node, one input at a time."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable

from msgspec import Struct, field

from gossipchat.api import schema
from gossipchat.api.lookalikes import strip_invisible
from gossipchat.apps.tui.drafts import ReplyTarget
from gossipchat.apps.tui.requests import PendingRequest, PendingRequests
from gossipchat.base.errors import GossipChatError, RateLimitError
from gossipchat.chat.model.conversation import ConversationId


def now_ms() -> int:
    """Return the time in Unix milliseconds. The node is on the same computer."""
    return int(time.time() * 1000)


class Outgoing(Struct, eq=False, kw_only=True):
    """Text that has been entered, but that the node has not yet accepted or refused."""

    conversation: schema.ConversationInfo
    """The conversation in which the text was typed."""
    thread: str | None = None
    text: str
    reply_to: ReplyTarget | None = None
    token: str = field(default_factory=lambda: secrets.token_hex(8))
    """Ensures that a message is sent once, even if the request has to be repeated."""
    written_ms: int
    """Keeps a message that had to wait from seeming to answer what came meanwhile."""

    @property
    def may_be_command(self) -> bool:
        """
        Whether the text looks like a slash command, which could switch conversations.

        Only the node can tell for certain, because it parses the input.
        """
        return strip_invisible(self.text).startswith("/")


class InputQueue:
    """
    A queue that sends the user's messages and commands to the node one at a time.

    This keeps messages in order even if one of them is rate limited, and lets the
    session withdraw the inputs that follow a failure.

    Args:
        requests: Used to send each input.
        on_result: Called when the node has accepted an input.
        on_refused: Called with the reason when the node has refused an input.

    Attributes:
        queue: The inputs, oldest first.
        retry_after: Seconds to wait before calling ``retry``, or None if no retry is
            needed.
        doubted: A conversation that the user may wrongly believe they have left, for
            example after a slow ``/query``. The next input there is flagged, so that
            the node refuses a message that was meant for somewhere else.
    """

    def __init__(
        self,
        requests: PendingRequests,
        on_result: Callable[[Outgoing, schema.InputResult], None],
        on_refused: Callable[[Outgoing, str], None],
    ) -> None:
        self._requests = requests
        self._on_result = on_result
        self._on_refused = on_refused
        self.queue: list[Outgoing] = []
        self.retry_after: float | None = None
        self.doubted: ConversationId | None = None
        self._in_flight: PendingRequest | None = None

    def add(self, outgoing: Outgoing) -> None:
        """Queue a message or command, and send it now if the queue was empty."""
        self.queue.append(outgoing)
        if len(self.queue) == 1:
            self._send_first()

    def retry(self) -> None:
        """Resend the input that was rate limited, if there is one."""
        if self.retry_after is not None:
            self.retry_after = None
            self._send_first()

    def withdraw(self, conversation: schema.ConversationInfo) -> list[Outgoing]:
        """
        Remove and return a conversation's inputs that are still waiting to be sent.
        """
        waiting = self.queue[1:] if self._in_flight else self.queue
        withdrawn = [o for o in waiting if o.conversation.id == conversation.id]
        self.queue = [outgoing for outgoing in self.queue if outgoing not in withdrawn]
        return withdrawn

    def doubt_on_next_connection(self, conversation: ConversationId) -> None:
        """
        Make the node ask the user to confirm their next message in a conversation.

        After a command such as ``/join`` fails, the node refuses the next message once,
        in case it was meant for another room. The node forgets the failure when the
        connection is lost, so the conversation's next ``InputRequest`` sets ``doubted``
        to remind it. A request that was in flight is rebuilt, so that it can set
        ``doubted`` too.
        """
        self.doubted = conversation
        if self._in_flight is not None and self.retry_after is None:
            self._requests.discard(self._in_flight)
            self._send_first()

    def _send_first(self) -> None:
        outgoing = self.queue[0]
        is_doubted = self.doubted == outgoing.conversation.id
        if is_doubted:
            self.doubted = None
        request = schema.InputRequest(
            room=outgoing.conversation.id,
            thread=outgoing.thread,
            text=outgoing.text,
            token=outgoing.token,
            doubted=is_doubted,
            reply_to=None if outgoing.reply_to is None else outgoing.reply_to.id,
        )
        self._in_flight = PendingRequest(
            request=request,
            on_result=self._handle_result,
            on_end=self._handle_end,
            written_ms=outgoing.written_ms,
        )
        self._requests.submit(self._in_flight)

    def _take_first(self) -> Outgoing:
        self._in_flight = None
        return self.queue.pop(0)

    def _handle_result(self, result: schema.InputResult) -> None:
        self._on_result(self._take_first(), result)

    def _handle_end(self, error: GossipChatError | None) -> None:
        if isinstance(error, RateLimitError):
            self.retry_after = error.retry_after
            return
        if error is not None:
            self._on_refused(self._take_first(), str(error))
        if self.queue:
            self._send_first()
