"""
One IRC client: what it has asked for, what it says, and in which order that is done.

Its lines are handled one after the other. What it says in rooms need not wait for the
disk before the next is said; everything else waits until all of that is on disk and has
been shown: so a PONG means that the others have what came before the PING. Who speaks
too fast is not read from until it may speak again; nothing is refused for that.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Coroutine, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeVar

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.errors import DecodeError, GossipChatError, RateLimitError
from gossipchat.frontends.irc.message import IrcRequest, Reply, parse
from gossipchat.node.api import EntryId, casefold_name

if TYPE_CHECKING:
    from gossipchat.frontends.irc.network import IrcUser, Network

log = Logger()

MAX_WAITING_BYTES = 65_536
"""Of lines that are not handled yet; no more is read from the client meanwhile."""

MAX_UNREAD_BYTES = 1_048_576
"""What a client may leave unread: beyond it the connection is closed."""

LINES_AT_ONCE = 20
"""Handled before others get their turn."""

Said = TypeVar("Said")

MAX_SPEAKING = 20
"""Messages of one client on their way to the disk: the node takes 500 times that."""

REGISTER_WITHIN = 60.0
"""Seconds."""
PING_AFTER = 120.0
"""Seconds of silence; after as many more the connection is closed."""


class Wire(Protocol):
    """What carries lines to the client: TCP, TLS or WebSocket."""

    secure: bool
    """Nobody can listen: TLS, or this machine alone."""

    trusted: bool
    """It is the node's own user."""

    @property
    def unread(self) -> int:
        """Bytes that were sent and are not on their way yet."""

    def send(self, line: bytes) -> None:
        """*line* has its CR LF."""

    def pause(self) -> None:
        """Read no more for now."""

    def resume(self) -> None:
        """Read again."""

    def close(self) -> None:
        """When all that was sent is on its way."""


class Command(NamedTuple):
    """What a command of IRC does, and what it requires."""

    run: Callable[[Call], Coroutine[Any, Any, None] | None]
    parameters: int = 0
    """So many at least."""
    before: bool = False
    """It can be given before registration, too."""
    capability: str = ""
    """Without it the command is not known."""
    speaks: bool = False
    """It need not wait for the disk."""


class IrcClient:
    """See the first lines of this file."""

    def __init__(
        self, network: Network, wire: Wire, commands: Mapping[str, Command]
    ) -> None:
        self.network = network
        self.wire = wire
        self._commands = commands
        self.user: IrcUser | None = None
        """Who it is; None: not registered yet."""
        self.capabilities: frozenset[str] = frozenset()
        self.version = 301
        """Of capability negotiation."""
        self.is_negotiating = False
        self.nick = ""
        """What it asked to be called when it registered."""
        self.login = ""
        self.device = ""
        """Of ``USER anna@phone``: what it has missed is remembered for it alone."""
        self.read_until: int | None = None
        """Where it has stopped reading: the last arrival number that it surely has."""
        self.real = ""
        self.account: str | None = None
        self.account_since_ms = self.nick_since_ms = 0
        """Wall times at which its account was made, and its nick taken."""
        self.password: str | None = None
        self.sasl: str | None = None
        """What has come of an ``AUTHENTICATE``; None: none is under way."""
        self.batch: Any = None
        """A message of several lines that is being said."""
        self.watched: dict[str, str] = {}
        """Nicks on its MONITOR list, folded, as it wrote them."""
        self.is_gone = False
        self._lines: deque[bytes] = deque()
        self._waiting_bytes = 0
        self._is_working = False
        self._call: Call | None = None
        """Whose answer all that is sent belongs to."""
        self._speaking = 0
        """Messages on their way to the disk."""
        self._quiet: Deferred[None] | None = None
        self.is_too_fast = False
        """A message has to be said again: nothing may overtake it."""
        self._hung_up: str | None = None
        """Why the connection is closed while there are lines to be handled."""
        self._batches = 0
        self._open_batch: tuple[str, str] | None = None
        """Type and name of the one that ``send_in`` has begun."""
        self.connected_at = self._heard_at = network.now()
        self._heard_n = 0
        """The newest arrival number at that time."""
        self._timer = network.later(REGISTER_WITHIN, self._check_silence)

    # --- what is sent ---------------------------------------------------------

    @property
    def shown_nick(self) -> str:
        """As it stands in numerics."""
        return self.user.shown.nick if self.user else self.nick or "*"

    def send(self, reply: Reply) -> None:
        """Send it, as a part of the answer to what is being done if there is one."""
        if self._call is not None:
            self._call.add(reply)
        else:
            self.put(reply)

    def put(self, reply: Reply) -> None:
        """Send it as it is."""
        self._end_batch()
        self._write(reply)

    def send_in(self, batch: str, reply: Reply) -> None:
        """
        Send it in a ``netsplit`` or a ``netjoin``, with all others that follow at once;
        *batch* empty: in none.
        """
        if not batch or "batch" not in self.capabilities:
            self.send(reply)
            return
        if self._open_batch is None or self._open_batch[0] != batch:
            name = self.next_batch()
            params = [f"+{name}", batch, "*.net", "*.split"]
            self.put(Reply(self.network.server, "BATCH", params))
            self._open_batch = batch, name
            self.network.later(0, self._end_batch)
        self._write(reply.tagged(batch=self._open_batch[1]))

    def _end_batch(self) -> None:
        if self._open_batch is not None:
            (_, name), self._open_batch = self._open_batch, None
            self._write(Reply(self.network.server, "BATCH", [f"-{name}"]))

    def _write(self, reply: Reply) -> None:
        if self.is_gone:
            return
        if self.wire.unread > MAX_UNREAD_BYTES:
            self.read_until = self._heard_n
            self.end("too much is left unread")
            return
        self.wire.send(reply.encoded(self.capabilities))

    @property
    def reads_from_ms(self) -> int:
        """Wall time from which on private messages to its nick are for its user."""
        nick = self.user.session.nick if self.user else self.nick
        if self.account is not None and casefold_name(nick) == casefold_name(
            self.account
        ):
            return self.account_since_ms
        return 0 if self.wire.trusted else self.nick_since_ms

    @property
    def has_tags(self) -> bool:
        """Whether it knows lines that are nothing but tags."""
        return "message-tags" in self.capabilities

    def next_batch(self) -> str:
        """A name for a batch that this client has not seen yet."""
        self._batches += 1
        return f"b{self._batches}"

    # --- what comes -----------------------------------------------------------

    def received(self, line: bytes) -> None:
        """One line without its end."""
        if self.is_gone:
            return
        self._heard_at = self.network.now()
        self._heard_n = self.network.replay.newest
        self._lines.append(line)
        self._waiting_bytes += len(line) + 1
        if self._waiting_bytes > MAX_WAITING_BYTES:
            self.wire.pause()
        self._start_work()

    def _start_work(self) -> None:
        if not self._is_working:
            self._is_working = True
            working = Deferred.fromCoroutine(self._work())
            working.addErrback(self.failed)

    def too_long(self) -> None:
        """More came than a line may have; the rest of it is skipped."""
        self.put(self.numeric("417", "Input line was too long"))

    def failed(self, failure: Failure) -> None:
        """A mistake of ours: it costs this client alone its connection."""
        log.failure("an IRC client could not be served", failure)
        self.end("a mistake in gossipchat; its log says more")

    async def _work(self) -> None:
        done = 0
        while self._lines and not self.is_gone:
            line = self._lines.popleft()
            self._waiting_bytes -= len(line) + 1
            await self._handle(line)
            done += 1
            if done % LINES_AT_ONCE == 0:
                await self.network.turn()
            if self._waiting_bytes <= MAX_WAITING_BYTES // 2:
                self.wire.resume()
        self._is_working = False
        if self._hung_up is not None:
            await self.said()
            self.lost(self._hung_up)

    async def _handle(self, line: bytes) -> None:
        try:
            request = parse(line)
        except DecodeError as mistake:
            self._refuse(mistake)
            return
        if request is None:
            return
        command = self._commands.get(request.command)
        must_wait = self.is_too_fast or self._speaking >= MAX_SPEAKING
        if must_wait or command is None or not command.speaks:
            await self.said()
            self.is_too_fast = False
        call = Call(self, request)
        if self._is_allowed(command, call) and command is not None:
            self._call = call
            try:
                running = command.run(call)
                if running is not None:
                    started = Deferred.fromCoroutine(running)
                    self._call = None
                    await started
            finally:
                self._call = None
        call.release()

    def _refuse(self, mistake: DecodeError) -> None:
        if mistake.where in ("tags", "length"):
            self.too_long()
        else:
            self.put(self.standard("FAIL", "*", "INVALID_UTF8", "Text must be UTF-8"))

    def _is_allowed(self, command: Command | None, call: Call) -> bool:
        name = call.request.command
        if self.user is None and not (command and command.before):
            call.reply("451", "You have not registered")
        elif command is None or (
            command.capability and command.capability not in self.capabilities
        ):
            call.reply("421", name, "Unknown command")
        elif len(call.params) < command.parameters:
            call.reply("461", name, "Not enough parameters")
        else:
            return True
        return False

    # --- what it says and what must wait for that -----------------------------

    def speaks(self) -> None:
        """A message is on its way to the disk."""
        self._speaking += 1

    def has_spoken(self) -> None:
        """It is there, or was refused."""
        self._speaking -= 1
        if self._speaking == 0 and self._quiet is not None:
            quiet, self._quiet = self._quiet, None
            self.network.later(0, lambda: quiet.callback(None))

    async def said(self) -> None:
        """Wait until all that it has said is on disk, and shown."""
        while self._speaking:
            self._quiet = self._quiet or Deferred()
            await self._quiet

    # --- the end --------------------------------------------------------------

    def _check_silence(self) -> None:
        if self.is_gone:
            return
        if self.user is None:
            self.end("registration took too long")
            return
        if self._lines:  # it waits for us, and may not be read from
            self._heard_at = self.network.now()
        silence = self.network.now() - self._heard_at
        if silence >= 2 * PING_AFTER:
            self.read_until = self._heard_n
            self.end(f"no answer for {silence:.0f} seconds")
            return
        if silence >= PING_AFTER:
            self.put(Reply("", "PING", [self.network.server]))
        self._timer = self.network.later(PING_AFTER / 2, self._check_silence)

    def end(self, why: str, quit_reason: str | None = None) -> None:
        """Close the connection; others are told *quit_reason*, or else *why*."""
        if self.is_gone:
            return
        if self.wire.unread <= MAX_UNREAD_BYTES:
            self.wire.send(Reply("", "ERROR", [why]).encoded(frozenset()))
        self.lost(why if quit_reason is None else quit_reason)
        self.wire.close()

    def hung_up(self, why: str) -> None:
        """The connection is closed; what came before that counts."""
        self._hung_up = why
        self._start_work()

    def lost(self, why: str) -> None:
        """The connection is closed, or about to be."""
        if self.is_gone:
            return
        self.is_gone = True
        if self._timer.active():
            self._timer.cancel()
        self._lines.clear()
        self.network.drop(self, why)

    # --- ways to say something ------------------------------------------------

    def numeric(self, number: str, *params: str) -> Reply:
        """A numeric reply to this client."""
        return Reply(self.network.server, number, [self.shown_nick, *params])

    def standard(self, kind: str, command: str, code: str, *rest: str) -> Reply:
        """A standard reply: FAIL, WARN or NOTE."""
        return Reply(self.network.server, kind, [command, code, *rest])


class Call:
    """
    One request of a client, until all of its answer is there.

    The answer to a request with a label is kept until it is whole, and then goes out
    under that label: alone, as a batch, or as an ACK when there is none.
    """

    def __init__(self, client: IrcClient, request: IrcRequest) -> None:
        self.client = client
        self.network = client.network
        self.request = request
        self.params = request.params
        has_labels = "labeled-response" in client.capabilities
        self._label = request.label if has_labels else None
        self._replies: list[Reply] = []
        self._holds = 1

    @property
    def user(self) -> IrcUser:
        """Who asks. Only where registration is required."""
        user = self.client.user
        assert user is not None, "registration is required here"  # noqa: S101
        return user

    def reply(self, number: str, *params: str) -> None:
        """A numeric reply."""
        self.add(self.client.numeric(number, *params))

    def fail(self, code: str, *rest: str) -> None:
        """``FAIL``, whose last word is a sentence."""
        self.add(self.client.standard("FAIL", self.request.command, code, *rest))

    def notice(self, text: str) -> None:
        """A notice from the server."""
        nick = self.client.shown_nick
        self.add(Reply(self.network.server, "NOTICE", [nick, text]))

    def add(self, reply: Reply) -> None:
        """*reply* belongs to the answer."""
        if self._label is None or self._holds == 0:
            self.client.put(reply)
        else:
            self._replies.append(reply)

    async def record(self, say: Callable[[], Deferred[EntryId]]) -> None:
        """
        Have *say* make an entry, as soon as the node takes one; how that is shown
        belongs to the answer. Raises what *say* fails with, but for ``RateLimitError``.
        """
        self.hold()
        self.client.speaks()
        try:
            id = await patiently(self.network, say)
        except GossipChatError:
            self.client.has_spoken()
            self.release()
            raise
        self.network.on_its_way(id, self.client, self)

    def hold(self) -> None:
        """More of the answer will come; ``release`` says when that is all."""
        self._holds += 1

    def release(self) -> None:
        """Nothing more comes from where this was called."""
        self._holds -= 1
        if self._holds or self._label is None:
            return
        label, replies = self._label, self._replies
        if not replies:
            server = self.network.server
            self.client.put(Reply(server, "ACK", [], {"label": label}))
        elif len(replies) == 1 or _is_batch(replies):
            self.client.put(replies[0].tagged(label=label))
            for reply in replies[1:]:
                self.client.put(reply)
        else:
            self._send_batch(label, replies)

    def _send_batch(self, label: str, replies: list[Reply]) -> None:
        client, server = self.client, self.network.server
        name = client.next_batch()
        opened = Reply(server, "BATCH", [f"+{name}", "labeled-response"])
        client.put(opened.tagged(label=label))
        for reply in replies:
            client.put(reply if "batch" in reply.tags else reply.tagged(batch=name))
        client.put(Reply(server, "BATCH", [f"-{name}"]))


def _is_batch(replies: list[Reply]) -> bool:
    """Whether all of *replies* are one batch already."""
    first, last = replies[0], replies[-1]
    if (first.command, last.command) != ("BATCH", "BATCH"):
        return False
    return first.params[0][1:] == last.params[0][1:]


async def patiently(network: Network, say: Callable[[], Deferred[Said]]) -> Said:
    """What *say* brings; it is called again for as long as it is too fast."""
    while True:
        try:
            return await say()
        except RateLimitError as refusal:
            await wait(network, refusal.retry_after)


def wait(network: Network, seconds: float) -> Deferred[None]:
    """Fires after so many *seconds*."""
    return deferLater(network.reactor, seconds)
