"""
Who may do what in a room, asked where it is done, before it is said.

The rules themselves, and what they mean, are in ``rules``.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from gossipchat.chat.events import SayAsked, SessionOpened, User
from gossipchat.chat.messages import folded
from gossipchat.chat.presence import Presence
from gossipchat.chat.room_actions import RoomActions
from gossipchat.chat.rules import (
    KINDS,
    LISTS,
    MAX_MASK_CHARACTERS,
    MAX_MASKS,
    OF_PRIVATE,
    RANKS,
    ModeChange,
    Person,
    RoomRules,
    Rules,
    UserId,
    as_word,
    asked_changes,
    full_mask,
    mask_of,
    named,
)
from gossipchat.errors import NotAdmitted, Refused, UsageError
from gossipchat.types import AuthorKey, NodeName, RoomName, any_room_name, room_name

MAX_REASON_BYTES = 400

WHY_OUT = {
    "b": "you are banned there",
    "i": "only who is invited can join",
    "k": "it needs the right key",
    "l": "it is full",
}
WHY_SILENT = {
    "b": "you are banned there",
    "m": "only its operators, and those they let, may speak there now",
    "n": "only who is in it may speak there",
}


class Who(NamedTuple):
    """A user with the nick that people know."""

    nick: str
    id: UserId


class Moderation:
    """Lets the users of this node do what the rules of a room allow."""

    def __init__(
        self,
        me: AuthorKey,
        name: NodeName,
        rules: Rules,
        presence: Presence,
        private: RoomActions,
    ) -> None:
        self._private = private
        self._me = me
        self._name = name
        self._rules = rules
        self._presence = presence

    def person(self, nick: str, account: str) -> Person:
        """A user of this node as rules see them."""
        mask = mask_of(nick, account, self._name, self._me)
        return Person(UserId(self._me, account), mask)

    def rules(self, room: str) -> RoomRules:
        """What holds in *room*, be it open or private."""
        name = any_room_name(room)
        return self._private.rules(name) if name[0] == "&" else self._rules.of(name)

    def is_operator(self, room: RoomName, nick: str) -> bool:
        """Whether *nick*, a user of this node, is operator of *room*."""
        account = self._presence.account_of(nick) or folded(nick)
        if room.startswith("&"):
            account = self._private.account_of(nick)
        return "@" in self.rules(room).ranks(UserId(self._me, account))

    def check_join(self, session: SessionOpened, room: str, key: str | None) -> None:
        """Raises NotAdmitted when *session* may not enter *room*, with *key*."""
        if room.startswith("&"):
            self._private.member(any_room_name(room), session.account)
            return
        name = room_name(room)
        self._check_entry(name, self.person(session.nick, session.account), key)

    def _check_entry(self, room: RoomName, person: Person, key: str | None) -> None:
        users = self._presence.users_in(room)
        others = [user for user in users if user_id(user) != person.id]
        rules = self._rules.of(room)
        if mode := rules.objection_to_join(person, key, len(others)):
            raise NotAdmitted(f"you can't join {room}: {WHY_OUT[mode]} (+{mode})", mode)

    def checked(self, asked: SayAsked) -> SayAsked:
        """
        *asked*, if its user may say that; what is about rules with all names filled in.

        Raises UsageError or Refused with a sentence.
        """
        if asked.room.startswith("@"):
            if asked.kind in KINDS:
                raise UsageError(f"{asked.room}: only rooms have rules")
            return asked
        if asked.room.startswith("&"):
            return self._checked_private(asked)
        room = room_name(asked.room)
        rules = self._rules.of(room)
        if rules.created_ms is None and asked.kind not in KINDS:
            return asked  # as nearly always
        account = self._presence.account_of(asked.nick)
        person = self.person(asked.nick, account or folded(asked.nick))
        if asked.kind in KINDS:
            return replace(asked, text=self._rule(asked, room, rules, person))
        is_in = any(user_id(one) == person.id for one in self._presence.users_in(room))
        if account is None and not is_in:
            self._check_entry(room, person, None)  # who speaks from outside comes in
            is_in = True
        if mode := rules.objection_to_say(person, is_in):
            raise Refused(f"{room}: {WHY_SILENT[mode]} (+{mode})")
        if asked.kind == "hide" or (asked.kind == "topic" and rules.has("t")):
            self._check_operator(room, rules, person)
        return asked

    def _checked_private(self, asked: SayAsked) -> SayAsked:
        """Who may change its members is asked later, by ``RoomActions``."""
        room, account = any_room_name(asked.room), self._private.account_of(asked.nick)
        asked = replace(asked, room=room, account=account)
        if asked.kind in ("found", "join", "leave", "invite"):
            return asked
        if asked.kind == "kick":
            _check_reason(asked.text.partition(" ")[2])
            return asked
        if asked.kind == "say" and not self._private.has_rules(room):
            return asked  # as nearly always
        _, seat = self._private.member(room, account)
        rules, person = self.rules(room), self.person(asked.nick, account)
        if mode := rules.objection_to_say(person, is_in=True):
            raise Refused(f"{room}: {WHY_SILENT[mode]} (+{mode})")
        is_topic = asked.kind == "topic" and rules.has("t")
        if (is_topic or asked.kind in ("mode", "hide")) and not seat.is_operator:
            raise Refused(f"{room}: you are no operator there")
        if asked.kind != "mode":
            return asked
        changes = []
        for change in asked_changes(asked.text):
            if change.mode in RANKS:
                member = self._private.find(room, account, change.value)
                changes.append(change._replace(value=named(member.nick, member.id)))
            elif change.mode in OF_PRIVATE:
                changes.append(self._full(change, Who(asked.nick, person.id)))
            else:
                why = "a private room is always secret, and for who is invited"
                raise Refused(f"{room}: {change.mode} can't be changed: {why}")
        return replace(asked, text=_mode_text(room, rules, changes))

    def _check_operator(self, room: RoomName, rules: RoomRules, who: Person) -> None:
        if "@" in rules.ranks(who.id):
            return
        if self._has_operator(room, rules):
            raise Refused(f"{room}: you are no operator there")
        raise Refused(f"{room}: nobody there is operator; take that with +o first")

    def _has_operator(self, room: RoomName, rules: RoomRules) -> bool:
        """Whether one is in the room who can be reached."""
        operators = rules.operators()
        users = self._presence.users_in(room) if operators else []
        return any(one.reachable and str(user_id(one)) in operators for one in users)

    def _rule(
        self, asked: SayAsked, room: RoomName, rules: RoomRules, person: Person
    ) -> str:
        if asked.kind == "mode":
            own = Who(asked.nick, person.id)
            changes = [self._full(one, own) for one in asked_changes(asked.text)]
            taken = ModeChange(True, "o", named(*own)).register
            takes = any(one.on and one.register == taken for one in changes)
            if not takes or self._has_operator(room, rules):
                self._check_operator(room, rules, person)
            return _mode_text(room, rules, changes)
        if asked.kind == "kick" or rules.has("i"):
            self._check_operator(room, rules, person)
        nick, _, why = asked.text.partition(" ")
        found = named(*self._who(nick, Who(asked.nick, person.id)))
        who = as_word(found)
        if asked.kind == "invite":
            return who
        _check_reason(why)
        return f"{who} {why}".rstrip()

    def _full(self, change: ModeChange, own: Who) -> ModeChange:
        """*change* with the user that its nick means, or with a whole mask."""
        if change.mode in RANKS:
            return change._replace(value=named(*self._who(change.value, own)))
        if change.mode in LISTS:
            if len(change.value) > MAX_MASK_CHARACTERS:
                limit = f"at most {MAX_MASK_CHARACTERS} characters"
                raise UsageError(f"a mask has {limit}")
            return change._replace(value=full_mask(change.value))
        if change.mode == "l" and change.on:
            if not (change.value.isascii() and change.value.isdigit()):
                raise UsageError(f"+l {change.value}: want a number of users")
            return change._replace(value=str(min(int(change.value[:9]), 10**6)))
        if change.mode == "k" and len(change.value) > MAX_MASK_CHARACTERS:
            raise UsageError(f"a key has at most {MAX_MASK_CHARACTERS} characters")
        return change

    def _who(self, nick: str, own: Who) -> Who:
        """Whom *nick* means; *own*: who asks, and need not be logged in."""
        user = self._presence.user_called(nick)
        if user is not None:
            return Who(user.nick, user_id(user))
        if folded(nick) != folded(own.nick):
            raise Refused(f"nobody called {nick} is here")
        return own


def _mode_text(room: RoomName, rules: RoomRules, changes: list[ModeChange]) -> str:
    for mode in LISTS:
        new = sum(change.on and change.mode == mode for change in changes)
        if new and len(rules.masks(mode)) + new > MAX_MASKS:
            raise Refused(f"{room}: +{mode} has {MAX_MASKS} masks, which is all")
    return " ".join(map(str, changes))


def _check_reason(why: str) -> None:
    if len(why.encode()) > MAX_REASON_BYTES:
        raise UsageError(f"a reason has at most {MAX_REASON_BYTES} bytes")


def user_id(user: User) -> UserId:
    """By what rules know *user*."""
    return UserId(user.author, user.account)
