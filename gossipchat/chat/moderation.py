"""
Who may do what in a room, asked where it is done, before it is said.

The rules themselves, and what they mean, are in ``rules``.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.chat import rules as modes
from gossipchat.chat.events import SayAsked, SessionOpened, User
from gossipchat.chat.messages import folded
from gossipchat.chat.presence import Presence
from gossipchat.chat.room_actions import RoomActions
from gossipchat.chat.rules import KINDS, Person, RoomRules, Rules, UserId
from gossipchat.errors import NotAdmitted, Refused, UsageError
from gossipchat.types import AuthorKey, NodeName, RoomName, any_room_name, room_name

MAX_REASON_BYTES = 400

WHY_NOT = {
    "b": "you are banned there",
    "i": "only who is invited can join",
    "k": "it needs the right key",
    "l": "it is full",
    "m": "only its operators, and those they let, may speak there now",
    "n": "only who is in it may speak there",
}


class Moderation(Struct):
    """Lets the users of the node *_me* do what the rules of a room allow."""

    _me: AuthorKey
    _name: NodeName
    _rules: Rules
    _presence: Presence
    _private: RoomActions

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
        else:
            person = self._person(session.nick, session.account)
            self._check_entry(room_name(room), person, key)

    def checked(self, asked: SayAsked) -> SayAsked:
        """
        *asked*, if its user may say that; what is about rules with all names filled in.

        Raises UsageError or Refused with a sentence.
        """
        if asked.room.startswith("@"):
            if asked.kind in (*KINDS, "hide"):
                raise UsageError(f"{asked.room}: only rooms have rules")
            return asked
        why = asked.text.partition(" ")[2] if asked.kind == "kick" else ""
        if len(why.encode(errors="replace")) > MAX_REASON_BYTES:
            raise UsageError(f"a reason has at most {MAX_REASON_BYTES} bytes")
        if asked.room.startswith("&"):
            return self._checked_private(asked)
        room = room_name(asked.room)
        rules = self._rules.of(room)
        if rules.created_ms is None and asked.kind not in KINDS:
            return asked  # as nearly always
        account = self._presence.account_of(asked.nick)
        person = self._person(asked.nick, account or folded(asked.nick))
        if asked.kind in KINDS:
            return replace(asked, text=self._rule(asked, room, person))
        is_in = person.id in map(user_id, self._presence.users_in(room))
        if account is None and not is_in:
            self._check_entry(room, person, None)  # who speaks from outside comes in
        if mode := rules.objection_to_say(person, is_in or account is None):
            raise Refused(f"{room}: {WHY_NOT[mode]} (+{mode})")
        if asked.kind == "hide" or (asked.kind == "topic" and rules.has("t")):
            self._check_operator(room, person)
        return asked

    def _checked_private(self, asked: SayAsked) -> SayAsked:
        """Who may change its members is asked later, by ``RoomActions``."""
        room, account = any_room_name(asked.room), self._private.account_of(asked.nick)
        asked = replace(asked, room=room, account=account)
        is_free = asked.kind == "say" and not self._private.has_rules(room)
        if is_free or asked.kind in ("found", "join", "leave", "invite", "kick"):
            return asked
        _, seat = self._private.member(room, account)
        rules, person = self.rules(room), self._person(asked.nick, account)
        if mode := rules.objection_to_say(person, is_in=True):
            raise Refused(f"{room}: {WHY_NOT[mode]} (+{mode})")
        is_topic = asked.kind == "topic" and rules.has("t")
        if (is_topic or asked.kind in ("mode", "hide")) and not seat.is_operator:
            raise Refused(f"{room}: you are no operator there")
        if asked.kind != "mode":
            return asked
        return replace(asked, text=self._mode(asked, room, person))

    def _rule(self, asked: SayAsked, room: RoomName, person: Person) -> str:
        if asked.kind == "mode":
            return self._mode(asked, room, person)
        if asked.kind == "kick" or self._rules.of(room).has("i"):
            self._check_operator(room, person)
        nick, _, why = asked.text.partition(" ")
        who = modes.as_word(self._named(nick, asked, person))
        return who if asked.kind == "invite" else f"{who} {why}".rstrip()

    def _mode(self, asked: SayAsked, room: RoomName, person: Person) -> str:
        changes = []
        for change in modes.asked_changes(asked.text):
            if change.mode in modes.RANKS:
                who = self._named(change.value, asked, person)
                changes.append(change._replace(value=who))
            elif room[0] == "#" or change.mode in modes.OF_PRIVATE:
                changes.append(modes.checked_change(change))
            else:
                why = "a private room is always secret, and for who is invited"
                raise Refused(f"{room}: {change.mode} can't be changed: {why}")
        added = [one for one in changes if one.on]
        if room[0] == "#":
            takes = any(one.mode == "o" and one.user == person.id for one in added)
            self._check_operator(room, person, takes)
        rules, most = self.rules(room), modes.MAX_MASKS
        for mode in modes.LISTS:
            new = sum(change.mode == mode for change in added)
            if new and len(rules.masks(mode)) + new > most:
                raise Refused(f"{room}: +{mode} has {most} masks, which is all")
        return " ".join(map(str, changes))

    def _check_entry(self, room: RoomName, person: Person, key: str | None) -> None:
        others = sum(user_id(one) != person.id for one in self._presence.users_in(room))
        if mode := self._rules.of(room).objection_to_join(person, key, others):
            raise NotAdmitted(f"you can't join {room}: {WHY_NOT[mode]} (+{mode})", mode)

    def _check_operator(self, room: RoomName, who: Person, takes: bool = False) -> None:
        """Where no operator can be reached, whoever *takes* that rank has it."""
        rules = self._rules.of(room)
        if "@" in rules.ranks(who.id):
            return
        users = self._presence.users_in(room)
        if any(one.reachable and rules.has(f"o {user_id(one)}") for one in users):
            raise Refused(f"{room}: you are no operator there")
        if not takes:
            raise Refused(f"{room}: nobody there is operator; take that with +o first")

    def _named(self, nick: str, asked: SayAsked, person: Person) -> str:
        """Whom *nick* means; *person*, who has *asked*, need not be logged in."""
        if asked.room.startswith("&"):
            member = self._private.find(asked.room, asked.account, nick)
            return modes.named(member.nick, member.id)
        if user := self._presence.user_called(nick):
            return modes.named(user.nick, user_id(user))
        if folded(nick) != folded(asked.nick):
            raise Refused(f"nobody called {nick} is here")
        return modes.named(asked.nick, person.id)

    def _person(self, nick: str, account: str) -> Person:
        mask = f"{nick}!{modes.login_of(account)}@{modes.host_of(self._name, self._me)}"
        return Person(UserId(self._me, account), mask)


def user_id(user: User) -> UserId:
    """By what rules know *user*."""
    return UserId(user.author, user.account)
