"""
All a face may ask of a node. Faces import this module and no other.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from msgspec import Struct, field
from twisted.internet.defer import Deferred
from zope.interface import Attribute, Interface

from gossipchat.chat.events import Line as Line
from gossipchat.chat.events import PrivateRoom as PrivateRoom
from gossipchat.chat.events import Receipt as Receipt
from gossipchat.chat.events import ReceiptChanged as ReceiptChanged
from gossipchat.chat.events import RoomMember as RoomMember
from gossipchat.chat.events import User as User
from gossipchat.chat.messages import TAGS_ALONE as TAGS_ALONE
from gossipchat.chat.messages import VOID as VOID
from gossipchat.chat.messages import folded as folded
from gossipchat.chat.moderation import user_id as user_id
from gossipchat.chat.rules import RoomRules as RoomRules
from gossipchat.chat.rules import UserId as UserId
from gossipchat.chat.rules import addressed as addressed
from gossipchat.chat.rules import asked_changes as asked_changes
from gossipchat.chat.rules import host_of as host_of
from gossipchat.chat.rules import login_of as login_of
from gossipchat.chat.rules import matches as matches
from gossipchat.chat.rules import read_changes as read_changes
from gossipchat.errors import GossipChatError as GossipChatError
from gossipchat.errors import NotAdmitted as NotAdmitted
from gossipchat.errors import Refused as Refused
from gossipchat.errors import StoreError as StoreError
from gossipchat.errors import TooFast as TooFast
from gossipchat.errors import UsageError as UsageError
from gossipchat.membership.events import KeysOutcome as KeysOutcome
from gossipchat.membership.events import Member as Member
from gossipchat.membership.events import QueryEnd as QueryEnd
from gossipchat.membership.events import QueryReply as QueryReply
from gossipchat.membership.events import Reachability as Reachability
from gossipchat.membership.events import Status as Status
from gossipchat.net.connection_user import connection_user as connection_user
from gossipchat.node.accounts import Account as Account
from gossipchat.node.accounts import Accounts
from gossipchat.node.data_dir import keep_json as keep_json
from gossipchat.node.data_dir import kept_json as kept_json
from gossipchat.node.face_port import face_port as face_port
from gossipchat.node.invitations import Invitations
from gossipchat.node.log_output import LogOutput
from gossipchat.node.muted import MutedPlaces
from gossipchat.node.read_marks import ReadMark as ReadMark
from gossipchat.node.read_marks import ReadMarks
from gossipchat.node.settings import is_loopback as is_loopback
from gossipchat.store.reader import Conversation as Conversation
from gossipchat.types import AuthorKey as AuthorKey
from gossipchat.types import Durations
from gossipchat.types import EntryId as EntryId
from gossipchat.types import NodeName as NodeName
from gossipchat.types import any_room_name as any_room_name
from gossipchat.types import new_private_room as new_private_room
from gossipchat.types import place_name as place_name
from gossipchat.types import room_name as room_name

Stop = Callable[[], None]
"""Ends a subscription; a second call does nothing."""


class Room(Struct, frozen=True):
    """A room that somebody has spoken in, or is in."""

    name: str
    users: int
    """Who is in it, as far as they can be reached."""
    topic: str
    last_ms: int | None
    """Wall time of its last line."""


class Unread(Struct, frozen=True):
    """What is new to a user in one room, or in one private conversation."""

    room: str
    mark: int
    """The arrival number up to which it was read; 0: never."""
    count: int
    """Lines after it that others have said, ``MOST_UNREAD`` at most."""
    newest: int
    """The arrival number of its last line."""


MOST_UNREAD = 100
"""So many are counted."""


class Trouble(Struct, frozen=True):
    """Something a person should know of *member* (None: of this node itself)."""

    member: NodeName | None
    what: str


class UserEvent(Struct, frozen=True):
    """A Serf user event, of any member, this one included."""

    ltime: int
    """Its Lamport time: of two, the one that was sent later in knowledge of the other
    has the greater."""
    name: str
    payload: bytes
    heard_ms: int
    """Wall time at which it came here, in milliseconds since 1970."""


class NodeStatus(Struct, frozen=True):
    """How this node is doing."""

    members: dict[Status, int]
    cut: tuple[NodeName, ...]
    """Members that are dead as seen from here."""
    linked: tuple[NodeName, ...]
    """Members that there is a link to now."""
    warnings: tuple[Trouble, ...]
    uptime_s: float
    counts: dict[str, int] = field(default_factory=dict)
    """What happened so many times since the start, by name; a handful of names."""
    entries: int = 0
    behind: dict[AuthorKey, int] = field(default_factory=dict)
    """Entries known to exist that are not here yet, by author."""
    store_ok: bool = True
    store_bytes: int = 0
    refused_name: NodeName | None = None
    """This node's own name, while another member has it; it goes on under another."""
    is_leaving: bool = False
    started_ms: int = 0
    """Wall time of the start."""
    health_score: int = 0
    """How much this node doubts itself (Lifeguard); 0 is healthy."""
    traffic: dict[str, int] = field(default_factory=dict)
    """Packets, their bytes, streams and frames since the start, by name."""
    probes: Durations = Durations()
    """From ping to ack."""
    commits: Durations = Durations()
    """Until a batch of entries was on disk."""

    @property
    def links(self) -> int:
        """How many members there is a link to."""
        return len(self.linked)

    @property
    def whole(self) -> bool:
        """Whether every known member is alive and nothing is missing."""
        return not self.cut and not self.behind and self.store_ok


class IMembership(Interface):
    """
    What is known of the members and can be asked of them: Serf's half of a node.

    Every Deferred fails with a ``GossipChatError`` whose text is made for people:
    ``Refused`` (nothing happened; it says why).
    """

    def members() -> list[Member]:
        """Every member known, this node included, by name."""

    def names() -> list[NodeName]:
        """Their names, sorted: who shows thousands asks for each when it is shown."""

    def member_named(name: str) -> Member | None:
        """The member of that name."""

    def watch_members(watcher: Callable[[Member], None]) -> Stop:
        """Call *watcher* with each member whose status, address or tags changed."""

    def changed_ms(member: Member) -> int:
        """Wall time at which the status of *member* changed last."""

    def forget(name: str) -> Deferred[None]:
        """Forget a dead member, on all nodes."""

    def event(name: str, payload: bytes, coalesce: bool = True) -> Deferred[UserEvent]:
        """
        Tell all members of a user event. Fires once it is on its way.

        *coalesce*: programs that fall behind may be given the last of that name alone.
        """

    def events() -> list[UserEvent]:
        """The last user events that came here, oldest first."""

    def watch_events(watcher: Callable[[UserEvent], None]) -> Stop:
        """Call *watcher* with each user event, our own included."""

    def query(
        name: str,
        payload: bytes,
        timeout: float | None,
        on_reply: Callable[[QueryReply], None],
        names: Sequence[str] = (),
        tags: Mapping[str, str] | None = None,
    ) -> Deferred[QueryEnd]:
        """
        Ask all members, or only those of *names* (if there are any) whose *tags* match
        all of these regular expressions (as Go has them). *on_reply* is called with
        each ack and answer until *timeout* seconds are over (None: Serf's default for
        so many members); then it fires.
        """

    def keys(operation: str, key: bytes | None = None) -> Deferred[KeysOutcome]:
        """
        ``list`` the keys of all members (*key* None), or ``install``, ``use`` or
        ``remove`` *key* on all of them. Fires when all have answered or time is over,
        with the keys as they are then.
        """

    def set_tags(
        put: Mapping[str, str], drop: Sequence[str]
    ) -> Deferred[dict[str, str]]:
        """Change this node's tags, until its next start. Fires with all it has."""

    def reachability() -> Deferred[Reachability]:
        """Ask all members to ack. Fires with who has, and who of the living not."""

    def rtt(one: str, other: str | None = None) -> Deferred[float]:
        """Seconds from *one* to *other* (None: this node) and back, as estimated."""


class ISession(Interface):
    """
    One way in which a local user is logged in; others see what all of theirs have.

    All raise ``UsageError`` or ``Refused``, and change nothing then.
    """

    nick: str = Attribute("What the user is called.")
    account: str = Attribute("Which user of this node it is; never shown.")

    def rename(nick: str) -> None:
        """Go by another nick, in all sessions of this account."""

    def describe(real: str | None, bot: bool | None, modes: str | None = None) -> None:
        """Have *real*, *bot* and *modes*, as in ``User``. None: as before."""

    def join(room: str, key: str | None = None) -> None:
        """
        Be in *room*. Raises NotAdmitted when one of its rules is against that; *key*:
        the word that it may need.
        """

    def part(room: str, reason: str | None = None) -> None:
        """Be there no more; others are told the *reason*."""

    def away(why: str | None) -> None:
        """Be away (others see it when all sessions of the user are), or back again."""

    def end(reason: str | None = None) -> None:
        """Log out; others are told the *reason*. A second call does nothing."""


class IChatNode(IMembership):
    """
    A running node.

    Every Deferred fails with a ``GossipChatError`` whose text is made for people:
    ``UsageError`` (nothing happened, ask differently), ``StoreError``.

    Where a *room* is asked for, ``@NICK``, ``@NODE`` and ``@NICK@NODE`` mean the
    private conversation with that user; its lines have the room ``@nick``.
    ``&NAME`` is a private room. What is read here has those of all accounts of this
    node: a face asks ``may_read`` before it shows them.
    """

    name: str = Attribute("The member's name.")
    key: AuthorKey = Attribute("Its identity.")
    nick: str = Attribute("The nick of those who name none: of this node's own user.")
    account: str = Attribute("The account of that user, whatever their nick is.")
    faces: dict[str, str] = Attribute("What is open where: socket, irc and web.")
    page_key: str = Attribute(
        "Opens the page to people who can't be recognized; another one at each start."
    )
    accounts: Accounts = Attribute("Names and passwords of this node's users.")
    entrance: Invitations = Attribute("How other machines come in.")
    join_any: Callable[[Sequence[str]], Deferred[int]] = Attribute(
        "Asks each HOST:PORT to let us join, once; fires with how many have, or fails"
        " with Refused when none did."
    )
    info: Callable[[], dict[str, Any]] = Attribute(
        "How this node is set up, in the sections of `serf info`; fit for JSON."
    )
    log: LogOutput = Attribute("What this process has logged lately, and logs.")
    muted: MutedPlaces = Attribute("What this node's user wants to see nothing of.")
    read_marks: ReadMarks = Attribute("How far each account has read each room.")
    has_chat: bool = Attribute(
        "Whether anything can be said here. If not, only what is about members, status"
        " and leave may be called."
    )

    def say(
        room: str,
        text: str,
        kind: str,
        nick: str | None,
        token: str | None,
        tags: str = "",
    ) -> Deferred[EntryId]:
        """
        Say *text* (*kind* ``say``, ``emote``, ``notice`` or, in a room, ``topic`` and
        what changes its ``rules``).
        Fires with the entry's id once it is on our own disk; spreading goes on after.
        Fails with ``TooFast`` when *nick* has used up what one user may say.

        *token*: the same token again gives the first one's id and says nothing.
        *tags*: see ``Line``.
        """

    def refer(
        target: EntryId,
        kind: str,
        text: str,
        nick: str | None,
        token: str | None,
        tags: str = "",
    ) -> Deferred[EntryId]:
        """
        ``edit`` (put *text* in its place), ``redact`` (take it back) or ``react``
        (with the emoji *text*) the line *target*; fires as ``say`` does.

        Only who said a line, from this node and by the same nick, may edit or redact
        it; an operator of the room may redact it, too. Fails with ``Refused`` when it
        is not here, or not *nick*'s.
        """

    def lines(room: str | None, since: int | None, limit: int) -> Deferred[list[Line]]:
        """
        Lines in order of arrival: those with ``n > since``, the first *limit* of
        them; without *since* the last *limit*. *room* None: all rooms.
        """

    def history(
        room: str,
        before: EntryId | None,
        limit: int,
        all_kinds: bool,
        after: EntryId | None = None,
    ) -> Deferred[list[Line]]:
        """
        A page in the one order (hlc, author, epoch, seq), oldest first: the last
        *limit* before *before*, the first after *after*, or the newest. Kinds that
        carry text, or all.
        """

    def span(
        place: str | Conversation,
        after: EntryId | int | None,
        before: EntryId | int | None,
        limit: int,
        oldest: bool,
        kinds: Sequence[str],
    ) -> Deferred[list[Line]]:
        """
        Lines of *kinds* between *after* and *before*, both left out, in the one order,
        oldest first: the first *limit* of them (*oldest*), or the last.

        A bound is an entry, or milliseconds since 1970 by the clocks of the authors;
        None: there is none.
        """

    def line(target: EntryId) -> Deferred[Line | None]:
        """The entry *target*; None: it is not here."""

    def correspondents(nick: str) -> Deferred[list[tuple[Conversation, int]]]:
        """
        With whom *nick*, a user of this node, has written privately, and the wall time
        of the last line with each, in milliseconds; by that time.
        """

    def search(words: str, room: str | None, limit: int) -> Deferred[list[Line]]:
        """
        The newest *limit* lines in the one order that hold all of *words* now,
        oldest first.
        """

    def belongs(line: Line, room: str) -> bool:
        """Whether *line* is one of those that ``lines`` brings for *room*."""

    def watch_lines(watcher: Callable[[Line], None]) -> Stop:
        """Call *watcher* with each line as it becomes visible, in order of ``n``."""

    def login(
        nick: str | None, account: str | None, real: str = "", bot: bool = False
    ) -> ISession:
        """
        Log a local user in, until the session is ended; others are told.

        *nick* None: the node's own; *account* None: that nick. *real*: their real name;
        *bot*: whether it is a program. Raises ``UsageError``, or ``Refused`` when
        another user of this node has that nick.
        """

    def rename(nick: str) -> None:
        """
        Call this node's own user *nick* from now on, in all of their sessions, and at
        the next start. Raises as ``login``, or ``StoreError``, and changes nothing
        then.
        """

    def unread(account: str, nick: str) -> Deferred[list[Unread]]:
        """
        What is new to *account*: every room and private conversation, by name. What
        was said here as *nick* is not counted.
        """

    def users() -> list[User]:
        """Who is logged in anywhere, by nick; those of dead nodes for a while."""

    def watch_users(watcher: Callable[[User], None]) -> Stop:
        """
        Call *watcher* with each user that comes, changes, or (``here`` false) is
        listed no more.
        """

    def receipt(target: EntryId) -> Deferred[Receipt]:
        """Ask the members who has *target* on disk; fires within two seconds."""

    def watch_receipts(watcher: Callable[[ReceiptChanged], None]) -> Stop:
        """
        Call *watcher* with what members say of who has what was said here, for the last
        entry of each batch, until all have it or half a minute is over.
        """

    def shown_nick(author: AuthorKey, nick: str) -> str:
        """
        How *nick* is shown where somebody at *author* speaks by it: ``nick~abcd``
        while an earlier claim keeps it.
        """

    def exact_place(author: AuthorKey, nick: str) -> str | None:
        """
        Where one writes to *nick* at *author* if ``@NICK`` could be several:
        ``@NICK@NODE``. Else None.
        """

    def rules(room: str) -> RoomRules:
        """
        What holds in *room* now, to be read alone: ``say`` changes it, with the kinds
        ``mode`` (*text*: ``+mo bert``, as MODE of IRC has it), ``invite`` (``bert``)
        and ``kick`` (``bert because``).
        """

    def invitations(user: UserId) -> list[str]:
        """The rooms that *user* is invited to."""

    def make_private_room(name: str, nick: str | None) -> Deferred[str]:
        """
        A new private room of which *nick* is the founder. Fires with what it is called
        here: ``&name``, or ``&name~abcd`` if that is another one.

        ``say`` does the rest: ``join`` and ``leave`` (no text), ``mode``, ``kick``,
        and ``invite`` (``bert``, or with the older keys ``bert history``).
        """

    def private_rooms(account: str | None) -> list[str]:
        """The names of those that *account* may read; None: all of this node."""

    def private_room(room: str, account: str) -> PrivateRoom | None:
        """*room* as *account* sees it; None: they may not read it."""

    def room_member(room: str, account: str, who: str) -> RoomMember:
        """Whom *account* means by *who* in the private *room*. Raises Refused."""

    def may_read(room: str | None, account: str) -> bool:
        """False of a private room that is not one of *account*."""

    def watch_private_rooms(watcher: Callable[[str], None]) -> Stop:
        """Call *watcher* with the name of each whose members may have changed."""

    def topic(room: str) -> Deferred[str]:
        """Of *room*, be it one that came with an invitation; empty: it has none."""

    def rooms() -> Deferred[list[Room]]:
        """The rooms, by name."""

    def status() -> Deferred[NodeStatus]:
        """How this node is doing."""

    def metrics() -> Deferred[str]:
        """The same in Prometheus' text format."""

    def watch_status(watcher: Callable[[NodeStatus], None]) -> Stop:
        """
        Call *watcher* with that in a moment, and whenever it changes (but for numbers
        that grow all the time).
        """

    def leave() -> Deferred[None]:
        """Leave gracefully: fires when the news is out (5 s at most); then the node
        stops and its process ends."""
