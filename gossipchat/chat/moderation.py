"""
Check a local user's actions against a room's rules, before anything is sent.

The rules and their meanings are defined in ``rules``.
"""

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.chat import rules as modes
from gossipchat.chat.events import Profile, SayRequest, User
from gossipchat.chat.messages import casefold_name
from gossipchat.chat.presence import Presence
from gossipchat.chat.room_actions import RoomActions
from gossipchat.chat.rules import RULE_KINDS, RoomRules, RuleSubject
from gossipchat.chat.state import ChatState
from gossipchat.chat.users import UserId, escape_spaces, format_user
from gossipchat.errors import NotAdmittedError, RefusedError, UsageError
from gossipchat.types import RoomName, any_room_name, room_name

MAX_REASON_BYTES = 400

REFUSAL_REASONS = {
    "b": "you are banned",
    "i": "the room is invite-only",
    "k": "the room key is missing or wrong",
    "l": "the room is full",
    "m": "the room is moderated, so only operators and voiced users can send messages",
    "n": "you must join the room first",
}


class Moderation(Struct):
    """Enforce the rules of rooms on this node's users."""

    _state: ChatState
    _presence: Presence
    _room_actions: RoomActions

    def rules(self, room: str) -> RoomRules:
        """Return the current rules of a public or private room."""
        rules_for = (
            self._room_actions.rules
            if room.startswith("&")
            else self._state.rules.for_room
        )
        return rules_for(any_room_name(room))

    def is_operator(self, room: RoomName, nick: str) -> bool:
        """Return whether the local user with this nick is an operator of the room."""
        account = self._presence.account_of(nick) or casefold_name(nick)
        if room.startswith("&"):
            account = self._room_actions.account_of(nick)
        return "@" in self.rules(room).ranks(UserId(self._state.local_key, account))

    def check_join(self, session: Profile, room: str, key: str | None) -> None:
        """Raise NotAdmittedError if the session may not join the room with this key."""
        if room.startswith("&"):
            self._room_actions.require_member(any_room_name(room), session.account)
        else:
            subject = self._subject(session.nick, session.account)
            self._check_entry(room_name(room), subject, key)

    def authorize(self, request: SayRequest) -> SayRequest:
        """
        Check that the user may send a message, and return the request to queue.

        In a request that changes rules, nicks are expanded to full user IDs.

        Raises:
            UsageError: The request is invalid.
            RefusedError: The room's rules forbid the request.
        """
        if request.room.startswith("@"):
            if request.kind in (*RULE_KINDS, "hide"):
                raise UsageError(
                    f"cannot use {request.kind!r} in a direct message ({request.room})"
                )
            return request
        reason = request.text.partition(" ")[2] if request.kind == "kick" else ""
        if len(reason.encode(errors="replace")) > MAX_REASON_BYTES:
            raise UsageError(
                f"the reason is too long (at most {MAX_REASON_BYTES} bytes)"
            )
        room, kind = any_room_name(request.room), request.kind
        if room.startswith("&"):
            account = self._room_actions.account_of(request.nick)
            request = replace(request, room=room, account=account)
            is_unrestricted = kind == "say" and not self._room_actions.has_rules(room)
            if is_unrestricted or kind in ("found", "join", "leave", "invite", "kick"):
                return request  # ``RoomActions`` checks membership and changes to it.
            self._room_actions.require_member(room, account)
            subject, is_in_room = self._subject(request.nick, account), True
        elif (
            self._state.rules.for_room(room).created_ms is None
            and kind not in RULE_KINDS
        ):
            return request  # The common case: the room has no rules.
        else:
            login = self._presence.account_of(request.nick)
            subject = self._subject(request.nick, login or casefold_name(request.nick))
            if kind in RULE_KINDS:
                return replace(request, text=self._rule_text(request, room, subject))
            is_in_room = subject.id in map(user_id, self._presence.users_in(room))
            # Sending without logging in joins the room implicitly.
            if login is None and not is_in_room:
                self._check_entry(room, subject, None)
                is_in_room = True
        rules = self.rules(room)
        if mode := rules.mode_blocking_send(subject, is_in_room):
            raise RefusedError(
                f"cannot send to {room}: {REFUSAL_REASONS[mode]} (+{mode})"
            )
        if kind in ("hide", "mode") or (kind == "topic" and rules.has("t")):
            self._check_operator(room, subject)
        text = (
            self._mode_text(request, room, subject) if kind == "mode" else request.text
        )
        return replace(request, text=text)

    def _rule_text(
        self, request: SayRequest, room: RoomName, subject: RuleSubject
    ) -> str:
        if request.kind == "mode":
            return self._mode_text(request, room, subject)
        if request.kind == "kick" or self.rules(room).has("i"):
            self._check_operator(room, subject)
        nick, _, reason = request.text.partition(" ")
        target = escape_spaces(self._resolve_nick(nick, request, subject))
        return target if request.kind == "invite" else f"{target} {reason}".rstrip()

    def _mode_text(
        self, request: SayRequest, room: RoomName, subject: RuleSubject
    ) -> str:
        changes = []
        for change in modes.parse_mode_command(request.text):
            if change.mode in modes.RANKS:
                target = self._resolve_nick(change.value, request, subject)
                changes.append(change._replace(value=target))
            elif room[0] == "#" or change.mode in modes.PRIVATE_ROOM_MODES:
                changes.append(modes.validate_change(change))
            else:
                reason = "a private room is always secret and invite-only"
                raise RefusedError(
                    f"cannot change mode {change.mode} in {room}: {reason}"
                )
        added = [change for change in changes if change.on]
        is_claiming = any(
            change.mode == "o" and change.user == subject.id for change in added
        )
        self._check_operator(room, subject, is_claiming)
        rules, limit = self.rules(room), modes.MAX_MASKS
        for mode in modes.LIST_MODES:
            new = sum(change.mode == mode for change in added)
            if new and len(rules.masks(mode)) + new > limit:
                raise RefusedError(
                    f"the +{mode} list of {room} is full ({limit} masks)"
                )
        return " ".join(map(str, changes))

    def _check_entry(
        self, room: RoomName, subject: RuleSubject, key: str | None
    ) -> None:
        others = sum(
            user_id(user) != subject.id for user in self._presence.users_in(room)
        )
        if mode := self.rules(room).mode_blocking_join(subject, key, others):
            raise NotAdmittedError(
                f"cannot join {room}: {REFUSAL_REASONS[mode]} (+{mode})", mode
            )

    def _check_operator(
        self, room: RoomName, subject: RuleSubject, is_claiming: bool = False
    ) -> None:
        """
        Raise RefusedError unless the user is an operator or is claiming that rank.

        Anyone can claim the rank in a public room that has no reachable operator.
        """
        rules = self.rules(room)
        if "@" in rules.ranks(subject.id):
            return
        users = (user for user in self._presence.users_in(room) if user.reachable)
        if room[0] == "&" or any(rules.has(f"o {user_id(user)}") for user in users):
            raise RefusedError(f"you are not an operator of {room}")
        if not is_claiming:
            raise RefusedError(f"no operator is in {room}; give yourself mode +o first")

    def _resolve_nick(
        self, nick: str, request: SayRequest, subject: RuleSubject
    ) -> str:
        """Expand a nick to ``nick=KEY/ACCOUNT``. The sender need not be logged in."""
        if request.room.startswith("&"):
            member = self._room_actions.find_member(request.room, request.account, nick)
            return format_user(member.nick, member.id)
        if user := self._presence.user_by_nick(nick):
            return format_user(user.nick, user_id(user))
        if casefold_name(nick) != casefold_name(request.nick):
            raise RefusedError(f"no user named {nick} is online")
        return format_user(request.nick, subject.id)

    def _subject(self, nick: str, account: str) -> RuleSubject:
        local_key, login = self._state.local_key, modes.login_of(account)
        mask = f"{nick}!{login}@{modes.host_of(self._state.name, local_key)}"
        return RuleSubject(UserId(local_key, account), mask)


def user_id(user: User) -> UserId:
    """Return the ID by which rules refer to a user."""
    return UserId(user.author, user.account)
