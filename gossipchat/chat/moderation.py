"""
Who may do what in a room, asked where it is done, before it is said.

The rules themselves, and what they mean, are in ``rules``.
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
    """Lets the users of this node do what the rules of a room allow."""

    _state: ChatState
    _presence: Presence
    _room_actions: RoomActions

    def rules(self, room: str) -> RoomRules:
        """What holds in *room*, be it open or private."""
        of = (
            self._room_actions.rules
            if room.startswith("&")
            else self._state.rules.for_room
        )
        return of(any_room_name(room))

    def is_operator(self, room: RoomName, nick: str) -> bool:
        """Whether *nick*, a user of this node, is operator of *room*."""
        account = self._presence.account_of(nick) or casefold_name(nick)
        if room.startswith("&"):
            account = self._room_actions.account_of(nick)
        return "@" in self.rules(room).ranks(UserId(self._state.local_key, account))

    def check_join(self, session: Profile, room: str, key: str | None) -> None:
        """Raises NotAdmittedError when *session* may not enter *room*, with *key*."""
        if room.startswith("&"):
            self._room_actions.require_member(any_room_name(room), session.account)
        else:
            person = self._subject(session.nick, session.account)
            self._check_entry(room_name(room), person, key)

    def authorize(self, asked: SayRequest) -> SayRequest:
        """
        *asked*, if its user may say that; what is about rules with all names filled in.

        Raises UsageError or Refused with a sentence.
        """
        if asked.room.startswith("@"):
            if asked.kind in (*RULE_KINDS, "hide"):
                raise UsageError(
                    f"cannot use {asked.kind!r} in a direct message ({asked.room})"
                )
            return asked
        why = asked.text.partition(" ")[2] if asked.kind == "kick" else ""
        if len(why.encode(errors="replace")) > MAX_REASON_BYTES:
            raise UsageError(
                f"the reason is too long (at most {MAX_REASON_BYTES} bytes)"
            )
        room, kind = any_room_name(asked.room), asked.kind
        if room.startswith("&"):
            account = self._room_actions.account_of(asked.nick)
            asked = replace(asked, room=room, account=account)
            is_free = kind == "say" and not self._room_actions.has_rules(room)
            if is_free or kind in ("found", "join", "leave", "invite", "kick"):
                return asked  # who may change its members is asked by ``RoomActions``
            self._room_actions.require_member(room, account)
            person, is_in = self._subject(asked.nick, account), True
        elif (
            self._state.rules.for_room(room).created_ms is None
            and kind not in RULE_KINDS
        ):
            return asked  # as nearly always
        else:
            login = self._presence.account_of(asked.nick)
            person = self._subject(asked.nick, login or casefold_name(asked.nick))
            if kind in RULE_KINDS:
                return replace(asked, text=self._rule_text(asked, room, person))
            is_in = person.id in map(user_id, self._presence.users_in(room))
            if login is None and not is_in:  # who speaks from outside comes in
                self._check_entry(room, person, None)
                is_in = True
        rules = self.rules(room)
        if mode := rules.mode_blocking_send(person, is_in):
            raise RefusedError(
                f"cannot send to {room}: {REFUSAL_REASONS[mode]} (+{mode})"
            )
        if kind in ("hide", "mode") or (kind == "topic" and rules.has("t")):
            self._check_operator(room, person)
        text = self._mode_text(asked, room, person) if kind == "mode" else asked.text
        return replace(asked, text=text)

    def _rule_text(self, asked: SayRequest, room: RoomName, person: RuleSubject) -> str:
        if asked.kind == "mode":
            return self._mode_text(asked, room, person)
        if asked.kind == "kick" or self.rules(room).has("i"):
            self._check_operator(room, person)
        nick, _, why = asked.text.partition(" ")
        who = escape_spaces(self._resolve_nick(nick, asked, person))
        return who if asked.kind == "invite" else f"{who} {why}".rstrip()

    def _mode_text(self, asked: SayRequest, room: RoomName, person: RuleSubject) -> str:
        changes = []
        for change in modes.parse_mode_command(asked.text):
            if change.mode in modes.RANKS:
                who = self._resolve_nick(change.value, asked, person)
                changes.append(change._replace(value=who))
            elif room[0] == "#" or change.mode in modes.PRIVATE_ROOM_MODES:
                changes.append(modes.validate_change(change))
            else:
                why = "a private room is always secret and invite-only"
                raise RefusedError(f"cannot change mode {change.mode} in {room}: {why}")
        added = [one for one in changes if one.on]
        takes = any(one.mode == "o" and one.user == person.id for one in added)
        self._check_operator(room, person, takes)
        rules, most = self.rules(room), modes.MAX_MASKS
        for mode in modes.LIST_MODES:
            new = sum(change.mode == mode for change in added)
            if new and len(rules.masks(mode)) + new > most:
                raise RefusedError(f"the +{mode} list of {room} is full ({most} masks)")
        return " ".join(map(str, changes))

    def _check_entry(
        self, room: RoomName, person: RuleSubject, key: str | None
    ) -> None:
        others = sum(user_id(one) != person.id for one in self._presence.users_in(room))
        if mode := self.rules(room).mode_blocking_join(person, key, others):
            raise NotAdmittedError(
                f"cannot join {room}: {REFUSAL_REASONS[mode]} (+{mode})", mode
            )

    def _check_operator(
        self, room: RoomName, who: RuleSubject, takes: bool = False
    ) -> None:
        """In an open room whose operators are gone, who *takes* that rank has it."""
        rules = self.rules(room)
        if "@" in rules.ranks(who.id):
            return
        users = (one for one in self._presence.users_in(room) if one.reachable)
        if room[0] == "&" or any(rules.has(f"o {user_id(one)}") for one in users):
            raise RefusedError(f"you are not an operator of {room}")
        if not takes:
            raise RefusedError(f"no operator is in {room}; give yourself mode +o first")

    def _resolve_nick(self, nick: str, asked: SayRequest, person: RuleSubject) -> str:
        """Whom *nick* means; *person*, who has *asked*, need not be logged in."""
        if asked.room.startswith("&"):
            member = self._room_actions.find_member(asked.room, asked.account, nick)
            return format_user(member.nick, member.id)
        if user := self._presence.user_by_nick(nick):
            return format_user(user.nick, user_id(user))
        if casefold_name(nick) != casefold_name(asked.nick):
            raise RefusedError(f"no user named {nick} is online")
        return format_user(asked.nick, person.id)

    def _subject(self, nick: str, account: str) -> RuleSubject:
        me, login = self._state.local_key, modes.login_of(account)
        mask = f"{nick}!{login}@{modes.host_of(self._state.name, me)}"
        return RuleSubject(UserId(me, account), mask)


def user_id(user: User) -> UserId:
    """By what rules know *user*."""
    return UserId(user.author, user.account)
