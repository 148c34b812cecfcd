"""The person that a connection acts as, and the state that its requests share."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from contextlib import suppress

from gossipchat.api import schema
from gossipchat.base.errors import RefusedError, as_refusal
from gossipchat.base.system.directories import command_for
from gossipchat.base.types import AuthorKey, EntryId, PersonId
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.chat.node.services.messaging.outage_history import THIS_DEVICE
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.chat.node.services.people.accounts import SessionKind
from gossipchat.chat.node.services.people.directory import OnlineSession
from gossipchat.chat.node.services.people.server_names import server_names
from gossipchat.chat.storage.messages.rows import Level
from gossipchat.chat.storage.messages.scopes import Thread
from gossipchat.chat.team.person import Person
from gossipchat.cluster.member.monitoring.warning_list import WarningReader
from gossipchat.server.api.cluster_caller import ClusterCaller
from gossipchat.server.api.message_streams import MessageTotals
from gossipchat.server.api.uploads import IncomingFile, UploadRegistry


class Caller(ClusterCaller):
    """
    The client at the other end of one connection to a node with chat.

    Args:
        node: The node that carries out the requests.
        wall_ms: Returns the wall-clock time in milliseconds since the Unix epoch.
        totals: Limits the memory that queued messages use in all of the frontend's
            streams.
        signed_in: The person who has signed in, or None on the local socket.
        session: The ID of the session that the person signed in with.
        registry: Where the frontend looks up the uploads of all its connections.

    Attributes:
        client_id: Tells this client from others. A browser's tabs share one.
        doubted_conversation: The conversation that the user may wrongly believe they
            have left, because a command such as ``/join`` has just failed there.
        pending_switches: The number of unfinished commands, such as ``/join``, that
            take the user to another conversation.
        time_zone: The time zone that the client named when it logged in, if any.
        uploads: The connection's unfinished uploads by ID.
        is_closed: Whether the client has disconnected.
    """

    def __init__(
        self,
        *,
        node: ChatNode,
        wall_ms: Callable[[], int],
        totals: MessageTotals,
        signed_in: PersonId | None,
        session: str | None,
        registry: UploadRegistry,
    ) -> None:
        super().__init__(node.member, wall_ms, invite_services=lambda: node)
        self.client_id: Hashable = session or object()
        self.node = node
        self.totals = totals
        self.session = session
        self.doubted_conversation: Conversation | None = None
        self.pending_switches = 0
        self.time_zone: str | None = None
        self._signed_in = signed_in
        self._login: OnlineSession | None = None
        self.uploads: dict[str, IncomingFile] = {}
        self.is_closed = False
        self._registry = registry

    def close(self) -> None:
        """Go offline and discard all uploads, because the client has disconnected."""
        self.is_closed = True
        if self._login is not None:
            self._login.end()
            self._login = None
        for upload_id in list(self.uploads):
            self.discard_upload(upload_id)

    # --- Identity and rights ----------------------------------------------------------

    @property
    def access(self) -> schema.Access:
        """The connection's access level, which determines the requests it may send."""
        if self._signed_in is None:
            return schema.Access.LOCAL
        if self._signed_in == self.node.people.owner:
            return schema.Access.OWNER
        return schema.Access.SIGNED_IN

    @property
    def is_remote(self) -> bool:
        """Whether the client signed in from another device, such as a phone."""
        session = self.session
        return session is not None and not self.node.accounts.is_local(session)

    @property
    def start_command(self) -> str | None:
        """The command that the owner's browser on this computer shows while offline."""
        if self.access is not schema.Access.OWNER or self.is_remote:
            return None
        return command_for(self.member.settings.data, "web")

    @property
    def first_n(self) -> int:
        """Where the arrival numbers of the current database begin."""
        return self.node.storage.stored.first_n

    @property
    def person(self) -> Person:
        """The person that the connection acts as."""
        return self.node.people.table.get(self._person_id)

    @property
    def device(self) -> AuthorKey:
        """The device that signs what the connection's person writes."""
        return (
            self.node.people.table.devices.hosted_device(self._person_id)
            or self.member.key
        )

    def _warning_reader(self) -> WarningReader:
        is_owner = self.access >= schema.Access.OWNER
        try:
            return self.node.warning_reader(
                self.view, is_owner=is_owner, is_remote=self.is_remote
            )
        except RefusedError:  # A server has no person, and so no view.
            return super()._warning_reader()

    def require_own_computer(self, action: str, command: str) -> None:
        """Refuse a session on another device something that would outlast it."""
        if self.is_remote:
            raise RefusedError(
                f"you can {action} only from the computer that runs gossipchat; use the"
                f" web UI there (or `gossipchat {command}`)"
            )

    @property
    def view(self) -> PersonView:
        """The ``PersonView`` through which this connection reads and sends messages."""
        return self.node.view(self._person_id)

    def view_as(self, bot: str | None) -> PersonView:
        """Return the named bot's ``PersonView``, or the caller's if ``bot`` is None."""
        return self.view if bot is None else self.node.view(self._find_bot(bot))

    @property
    def _person_id(self) -> PersonId:
        if self._login is not None:
            return self._login.person
        return self._signed_in or self.node.people.owner

    def _find_bot(self, handle: str) -> PersonId:
        self.require(schema.Access.LOCAL, "act under another nick")
        with as_refusal():
            return self.node.people.bot(handle).id

    # --- Clients on other devices -----------------------------------------------------

    @property
    def node_description(self) -> str:
        """What this client calls the node, at the start of a sentence."""
        name = server_names(self.node.people.table).get(self.member.key)
        if name is not None:
            return f"The server {name}"
        return f"The computer {self.member.name}" if self.is_remote else THIS_DEVICE

    def note_written(self, token: str, written_ms: int) -> None:
        """Note when a message was written, which cannot precede a sign-in."""
        session = self.node.accounts.find_session(self.session or "")
        if session is not None:
            written_ms = max(written_ms, session.created_ms)
        elif self.is_remote:
            return
        with suppress(RefusedError):  # The request itself refuses a removed account.
            self.view.sending.note_wait(token, self.wall_ms() - written_ms)

    # --- Presence ---------------------------------------------------------------------

    @property
    def online(self) -> OnlineSession | None:
        """The session that shows this client as online, or None before ``log_in``."""
        return self._login

    def log_in(self, bot: str | None) -> None:
        """
        Show the connection's person as online.

        If ``bot`` is given, that bot goes online instead, and the connection acts as
        the bot until it closes.
        """
        view = self.view_as(bot)
        if self._login is not None:
            if self._login.person != view.id:
                raise RefusedError(
                    "someone else is logged in on this connection; open another one"
                )
            return
        session = self.node.accounts.find_session(self.session or "")
        is_tab = bot is None and session and session.kind is SessionKind.BROWSER
        browser = self.session if is_tab else None
        self._login = self.node.people.go_online(view.id, browser)

    # --- Uploads ----------------------------------------------------------------------

    def add_upload(self, incoming: IncomingFile) -> None:
        """Register an upload so that it is discarded when this connection closes."""
        self.uploads[incoming.id] = incoming
        self._registry[incoming.id] = incoming

    def discard_upload(self, upload_id: str) -> None:
        """Forget one of the connection's uploads, and abort it if it is unfinished."""
        incoming = self.uploads.pop(upload_id, None)
        if incoming is not None:
            del self._registry[upload_id]
            incoming.abort()

    # --- Names ------------------------------------------------------------------------

    async def timeline_or_thread(
        self, conversation: Conversation, thread: str | None
    ) -> Level | Thread:
        """Resolve the optional ``thread`` of a request."""
        if thread is None:
            return Level.TOP
        return await self.view.threads.find(EntryId.parse(thread), conversation)

    def resolve_person(self, text: str) -> Person:
        """Look up a person by nick or ID, ignoring a leading ``@``."""
        return self.node.people.table.nicks.resolve(text.removeprefix("@"))
