"""Tests for what each person on a real node can read and do, and for unread counts."""

from collections.abc import Awaitable, Callable
from inspect import getmembers, isawaitable, ismethod
from pathlib import Path
from typing import Any

import pytest

from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.types import EntryId, Reference
from gossipchat.chat.data_files import CHOICES_FILE
from gossipchat.chat.model.bodies import (
    Archive,
    Invitation,
    Kick,
    Reaction,
    Redaction,
    Say,
    Topic,
)
from gossipchat.chat.model.conversation import (
    Conversation,
    NotifyLevel,
    PrivateRoom,
    PublicRoom,
)
from gossipchat.chat.model.conversation_info import ConversationInfo
from gossipchat.chat.model.message import ChatMessage, StreamPosition
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.messages.written_since import WrittenSince
from tests.integration.nodes import NodeTestCase, owner_of
from tests.integration.support import wait_until

LOBBY = PublicRoom(RoomName("#lobby"))
LOGS = PublicRoom(RoomName("#logs"))


def add_person(node: ChatNode, handle: str) -> PersonView:
    return node.view(node.people.create_bot(handle).id)


async def say(view: PersonView, conversation: Conversation, text: str) -> EntryId:
    return await view.sending.send(conversation, Say(text=text))


async def state_of(view: PersonView, conversation: Conversation) -> ConversationInfo:
    states = await view.conversations.refresh()
    return next(state for state in states if state.conversation == conversation)


class Sidebar:
    """A client's list of conversations, updated only by the node's notifications."""

    def __init__(self, view: PersonView) -> None:
        self.states: dict[Conversation, ConversationInfo] = {}
        view.conversations.watch(self._update)

    async def shows(self, conversation: Conversation, **expected: object) -> None:
        """Wait until a conversation's state has the given values."""

        def actual() -> dict[str, object]:
            state = self.states.get(conversation)
            return {name: getattr(state, name, None) for name in expected}

        try:
            await wait_until(lambda: actual() == expected)
        except AssertionError:
            raise AssertionError(f"expected {expected}, got {actual()}") from None

    def _update(self, state: ConversationInfo) -> None:
        self.states[state.conversation] = state


class ViewTestCase(NodeTestCase):
    async def start_node(
        self, name: str = "anna", *args: str, data_dir: Path | None = None
    ) -> ChatNode:
        return (await self.start_service(name, *args, data_dir=data_dir)).node

    async def start_pair(self) -> tuple[ChatNode, ChatNode]:
        """Start the nodes of Anna and Bert, and wait until each knows the other."""
        anna = await self.start_node("anna")
        bert = await self.start_node("bert", f"--seed={anna.member.address}")
        await wait_until(
            lambda: (
                anna.people.table.nicks.find("bert")
                and bert.people.table.nicks.find("anna")
            )
        )
        return anna, bert


class CountTests(ViewTestCase):
    @pytest.mark.full
    async def test_mention_is_cleared_when_it_is_edited_out_or_its_message_is_deleted(
        self,
    ) -> None:
        annas_node, berts_node = await self.start_pair()
        anna = owner_of(annas_node)
        bert = owner_of(berts_node)
        sidebar = Sidebar(anna)

        sent = await say(bert, LOBBY, "@anna sorry, wrong window")
        await sidebar.shows(LOBBY, unread=1, mentions=1, is_joined=True)
        await bert.sending.delete(sent)
        await sidebar.shows(LOBBY, unread=0, mentions=0)

        sent = await say(bert, LOBBY, "@anna look")
        await sidebar.shows(LOBBY, unread=1, mentions=1)
        await bert.sending.edit(sent, "look")
        await sidebar.shows(LOBBY, unread=1, mentions=0)
        await bert.sending.edit(sent, "look, @anna")
        await sidebar.shows(LOBBY, unread=1, mentions=1)
        await bert.sending.delete(sent)
        await sidebar.shows(LOBBY, unread=0, mentions=0)

        sent = await say(bert, bert.names.resolve("@anna"), "psst")
        await sidebar.shows(anna.names.direct(bert.id), name="@bert", mentions=1)
        await bert.sending.delete(sent)
        await sidebar.shows(anna.names.direct(bert.id), unread=0, mentions=0)

    @pytest.mark.full
    async def test_mute_follows_the_person_and_not_the_nick(self) -> None:
        annas_node, berts_node = await self.start_pair()
        anna = owner_of(annas_node)
        bert = owner_of(berts_node)
        direct = anna.names.direct(bert.id)
        sidebar = Sidebar(anna)
        received: list[ChatMessage] = []
        anna.streams.watch_messages(received.append)
        await anna.mutes.mute(bert.id)

        berts_node.people.rename(bert.id, "bert_lunch")
        await say(bert, LOBBY, "@anna it is me again")
        await say(bert, direct, "hello?")
        await say(add_person(berts_node, "bert"), LOBBY, "@anna I am another Bert")

        await wait_until(lambda: len(received) == 3)
        self.assertEqual(list(map(anna.mutes.is_muted, received)), [True, True, False])
        self.assertEqual(
            list(map(anna.mutes.is_mention, received)), [False, False, True]
        )
        await sidebar.shows(LOBBY, unread=1, mentions=1)
        await sidebar.shows(direct, name="@bert_lunch", is_muted=True, unread=0)

        await anna.mutes.unmute(bert.id)
        await sidebar.shows(LOBBY, unread=2, mentions=2)
        await sidebar.shows(direct, is_joined=True, unread=1)

    async def test_read_marker_is_per_person_and_only_moves_forward(self) -> None:
        node = await self.start_node()
        anna = owner_of(node)
        bert = add_person(node, "bert")
        cara = add_person(node, "cara")
        sidebar = Sidebar(anna)
        for text in ("@anna one", "two", "three"):
            await say(bert, LOBBY, text)
        first, _, _ = await anna.history.page(LOBBY)

        await anna.reading.mark_read(LOBBY, first.n)
        await sidebar.shows(LOBBY, unread=2, mentions=0)
        await anna.reading.mark_read(LOBBY, 2**70)
        await anna.reading.mark_read(LOBBY, first.n)
        await say(bert, LOBBY, "four")
        await sidebar.shows(LOBBY, unread=1)

        self.assertEqual((await state_of(cara, LOBBY)).unread, 4)
        await cara.reading.mark_read(LOBBY)
        self.assertEqual((await state_of(cara, LOBBY)).unread, 0)

    async def test_closed_conversation_reopens_only_for_a_new_mention(self) -> None:
        node = await self.start_node()
        anna = owner_of(node)
        bert = add_person(node, "bert")
        direct = anna.names.direct(bert.id)
        sidebar = Sidebar(anna)
        await anna.sidebar.open(LOBBY)
        await sidebar.shows(LOBBY, is_joined=True, newest=0)

        for conversation in (LOBBY, direct):
            await say(bert, conversation, "@anna before")
            await anna.sidebar.close(conversation)
            await sidebar.shows(conversation, is_joined=False, unread=1)
        await say(bert, LOBBY, "no mention")
        await sidebar.shows(LOBBY, is_joined=False, unread=2)

        for conversation in (LOBBY, direct):
            await say(bert, conversation, "@anna after")
        await sidebar.shows(direct, is_joined=True)
        await sidebar.shows(LOBBY, is_joined=False, mentions=2)

    async def test_muted_or_archived_room_reports_no_mentions(self) -> None:
        node = await self.start_node()
        anna = owner_of(node)
        bert = add_person(node, "bert")
        sidebar = Sidebar(anna)
        await anna.sidebar.open(LOGS)
        await bert.sending.send(LOGS, Topic(text="noise"))
        await say(bert, LOGS, "@here")

        await anna.mutes.mute(LOGS)
        await sidebar.shows(LOGS, is_muted=True, unread=0, mentions=0, topic="noise")
        await anna.mutes.unmute(LOGS)
        await bert.sending.send(LOGS, Archive(is_archived=True))
        await sidebar.shows(LOGS, is_archived=True, is_joined=False, mentions=0)
        await bert.sending.send(LOGS, Archive(is_archived=False))
        await sidebar.shows(LOGS, is_archived=False, is_joined=True, mentions=1)

    async def test_mention_count_drops_when_retention_deletes_the_message(self) -> None:
        config = self.make_directory() / "config.toml"
        config.write_text("[retention]\nmax_age = 2\ntrim_interval = 0.1\n")
        node = await self.start_node("anna", f"--config={config}")
        updates: list[ConversationInfo] = []
        owner_of(node).conversations.watch(updates.append)

        await say(add_person(node, "bert"), LOGS, "@anna soon gone")

        await wait_until(lambda: updates and not updates[-1].is_listed)
        self.assertEqual(
            [each.mentions for each in updates if each.id == LOGS.id], [1, 0]
        )


class IdentityTests(ViewTestCase):
    @pytest.mark.full
    async def test_rename_and_restart_preserve_conversations_and_mutes_and_authorship(
        self,
    ) -> None:
        data_dir = self.make_directory()
        service = await self.start_service("anna", data_dir=data_dir)
        anna = owner_of(service.node)
        bert = add_person(service.node, "bert")
        bot = add_person(service.node, "cron")
        direct = anna.names.direct(bert.id)
        room = await anna.rooms.create_private("plans")
        own = await say(anna, LOBBY, "written before")
        await say(bert, LOBBY, "read")
        await anna.reading.mark_read(LOBBY)
        await anna.sidebar.open(LOGS)
        await anna.mutes.mute(bot.id)
        await say(bot, LOBBY, "@anna muted")
        await say(bert, LOBBY, "@anna unread")
        await say(bert, direct, "psst")
        before = await anna.conversations.refresh()
        counts = {state.conversation: state.mentions for state in before}
        self.assertEqual(counts, {LOBBY: 1, LOGS: 0, room: 0, direct: 1})

        service.node.people.rename(anna.id, "ann")
        self.assertEqual(await anna.conversations.refresh(), before)
        await service.stopService()
        node = await self.start_node(data_dir=data_dir)

        ann = node.view(anna.id)
        self.assertEqual(ann.person.nick, "ann")
        self.assertEqual(await ann.conversations.refresh(), before)
        self.assertEqual(ann.mutes.all(), [bot.id])
        await ann.sending.edit(own, "edited after")
        found = await ann.history.search("from:ann in:lobby aft", None, 9)
        self.assertEqual([(each.id, each.edited) for each in found], [(own, True)])

        successor = add_person(node, "anna")
        with self.raises(RefusedError, "was sent by ann;"):
            await successor.sending.edit(own, "mine now")
        with self.raises(RefusedError, "was sent by ann;"):
            await successor.sending.delete(own)
        self.assertEqual((await state_of(successor, LOBBY)).mentions, 0)

    async def test_idempotency_token_belongs_to_one_person(self) -> None:
        node = await self.start_node()
        anna = owner_of(node)
        bert = add_person(node, "bert")

        first = await anna.sending.send(LOBBY, Say(text="hers"), token="t")
        retry = await anna.sending.send(LOBBY, Say(text="hers"), token="t")
        await bert.sending.send(LOBBY, Say(text="his"), token="t")

        self.assertEqual(retry, first)
        texts = [message.text for message in await anna.history.page(LOBBY)]
        self.assertEqual(texts, ["hers", "his"])

    async def test_removing_a_repeated_reaction_preserves_reactions_by_other_people(
        self,
    ) -> None:
        node = await self.start_node()
        anna = owner_of(node)
        bert = add_person(node, "bert")
        sent = await say(anna, LOBBY, "lunch?")
        for view in (anna, anna, bert):
            await view.sending.react(sent, "👍")

        withdrawal = await anna.sending.unreact(sent, "👍", token="t")

        (message,) = await anna.history.page(LOBBY)
        self.assertEqual(message.reactions, (("👍", (bert.id,)),))
        self.assertEqual(await anna.sending.unreact(sent, "👍", token="t"), withdrawal)
        with self.raises(RefusedError, "have not reacted"):
            await anna.sending.unreact(sent, "👍")

    async def test_generic_send_method_cannot_bypass_the_permission_check_for_deletions(
        self,
    ) -> None:
        """
        Other nodes check only that a deletion comes from the message's node. It is up
        to ``PersonView`` to stop one account from deleting another account's messages.
        """
        node = await self.start_node()
        await say(owner_of(node), LOBBY, "mine")
        (message,) = await owner_of(node).history.page(LOBBY)
        forged = Redaction(target=Reference(message.id, message.order_key))

        with self.raises(UsageError, "cannot be sent directly"):
            await add_person(node, "bert").sending.send(LOBBY, forged)


Call = Callable[[], object]

PARTS = (
    "names",
    "sending",
    "history",
    "streams",
    "rooms",
    "conversations",
    "sidebar",
    "mutes",
)
"""The attributes of ``PersonView`` whose every public method must be called below."""

TAKE_NO_DATA_FROM_THE_NODE = {
    "names.name_of",
    "conversations.is_muted",
    "conversations.report_changes",
    "mutes.is_person_muted",
    "mutes.is_muted",
    "mutes.is_mention",
    "sending.note_wait",
}
"""The methods that only describe their argument or the person, or return nothing."""


def calls_about(
    view: PersonView, conversation: Any, target: EntryId
) -> dict[str, Call]:
    """Return a callable for each view method that takes a conversation or a message."""
    return {
        "sending.mention_warning": lambda: view.sending.mention_warning(
            conversation, "@eve"
        ),
        "names.resolve": lambda: view.names.resolve(conversation.id),
        "names.look_up": lambda: view.names.look_up(conversation.id),
        "names.resolve_room": lambda: view.names.resolve_room(conversation.id),
        "sending.send_uploaded": lambda: view.sending.send_uploaded(
            conversation, Say(text="hello"), None, None, in_thread=False
        ),
        "sending.send": lambda: view.sending.send(conversation, Say(text="hello")),
        "sending.reply": lambda: view.sending.reply(target, Say(text="hello")),
        "sending.edit": lambda: view.sending.edit(target, "changed"),
        "sending.react": lambda: view.sending.react(target, "+"),
        "sending.unreact": lambda: view.sending.unreact(target, "+"),
        "sending.delete": lambda: view.sending.delete(target),
        "sending.hide": lambda: view.sending.hide(target),
        "sending.hide_all": lambda: view.sending.hide_all([target]),
        "sending.unhide": lambda: view.sending.unhide(target),
        "sending.pin": lambda: view.sending.pin(target),
        "history.pins": lambda: view.history.pins(conversation),
        "names.resolve_or_start": lambda: view.names.resolve_or_start(conversation.id),
        "history.receipt": lambda: view.history.receipt(target),
        "history.readers": lambda: view.history.readers(target),
        "streams.messages": lambda: view.streams.messages(conversation, None, 9),
        "streams.news": lambda: view.streams.news(conversation, None, 9),
        "history.page": lambda: view.history.page(conversation),
        "history.span": lambda: view.history.span(
            conversation, None, None, 9, True, None
        ),
        "history.interleaved": lambda: anext(
            view.history.interleaved(
                [conversation], after=None, before=None, page_length=9
            )
        ),
        "history.search": lambda: view.history.search(
            f"in:{conversation.id} secret", None, 9
        ),
        "rooms.topic": lambda: view.rooms.topic(conversation),
        "rooms.rules": lambda: view.rooms.rules(conversation),
        "rooms.has_left": lambda: view.rooms.has_left(conversation),
        "rooms.is_admin": lambda: view.rooms.is_admin(conversation),
        "rooms.continue_private": lambda: view.rooms.continue_private(conversation),
        "rooms.join_private": lambda: view.rooms.join_private(conversation),
        "rooms.leave_private": lambda: view.rooms.leave_private(conversation),
        "sidebar.open": lambda: view.sidebar.open(conversation),
        "sidebar.close": lambda: view.sidebar.close(conversation),
        "reading.mark_read": lambda: view.reading.mark_read(conversation),
        "reading.mark_seen": lambda: view.reading.mark_seen(conversation, [1]),
        "reading.unread_with_numbers": lambda: view.reading.unread_with_numbers(
            conversation, [1]
        ),
        "attention.report": lambda: view.attention.report(conversation, "client"),
        "reading.first_unread": lambda: view.reading.first_unread(
            conversation, None, 9
        ),
        "sending.report_typing": lambda: view.sending.report_typing(conversation),
        "sidebar.set_notifications": lambda: view.sidebar.set_notifications(
            conversation, NotifyLevel.ALL
        ),
        "mutes.mute": lambda: view.mutes.mute(conversation),
        "mutes.unmute": lambda: view.mutes.unmute(conversation),
    }


def other_calls(view: PersonView, target: EntryId) -> dict[str, Call]:
    """
    Return a callable for each ``PersonView`` method that ``calls_about`` leaves out.
    """
    reaction = ChatMessage(
        id=target,
        order_key=0,
        wall_ms=0,
        conversation=LOBBY,
        sender=view.id,
        body=Reaction(target=Reference(target), emoji="+"),
    )
    return {
        "names.refuse_ambiguous": lambda: view.names.refuse_ambiguous("lobby"),
        "names.direct": lambda: view.names.direct(view.id),
        "history.message": lambda: view.history.message(target),
        "history.require_message": lambda: view.history.require_message(target),
        "history.target_of": lambda: view.history.target_of(reaction),
        "rooms.summaries": view.rooms.summaries,
        "history.written_since": lambda: anext(
            view.history.written_since(
                WrittenSince(devices=(), sender=None, since_ms=0)
            )
        ),
        "names.private_room_listed_as": lambda: view.names.private_room_listed_as("&x"),
        "rooms.joined": view.rooms.joined,
        "rooms.members": lambda: view.rooms.members(LOBBY),
        "rooms.watch_members": lambda: view.rooms.watch_members(print),
        "rooms.create_private": lambda: view.rooms.create_private("new"),
        "access.private_rooms": view.access.private_rooms,
        "rooms.describe_private": lambda: view.rooms.describe_private(
            PrivateRoom(RoomName("&x"))
        ),
        "conversations.refresh": view.conversations.refresh,
        "mutes.all": view.mutes.all,
        "streams.watch_messages": lambda: view.streams.watch_messages(print),
        "streams.watch_news": lambda: view.streams.watch_news(print),
        "streams.expiries": lambda: view.streams.expiries(StreamPosition(0, 0)),
        "streams.stream_position": lambda: view.streams.stream_position(0),
        "streams.resume_position": lambda: view.streams.resume_position("1-1"),
        "history.mentions": lambda: view.history.mentions(9),
        "streams.watch_typing": lambda: view.streams.watch_typing(print),
        "streams.watch_receipts": lambda: view.streams.watch_receipts(print),
        "rooms.watch_private": lambda: view.rooms.watch_private(print),
        "conversations.watch": lambda: view.conversations.watch(print),
        "mutes.watch_people": lambda: view.mutes.watch_people(print),
    }


async def calls_that_succeed(calls: dict[str, Call]) -> list[str]:
    succeeded = []
    for name, call in calls.items():
        try:
            result = call()
            if isawaitable(result):
                await result
        except RefusedError:
            continue
        succeeded.append(name)
    return succeeded


class Eavesdropper:
    """Collect all events and query results that are visible to one person."""

    def __init__(self, view: PersonView) -> None:
        self.view = view
        self._events: list[object] = []
        view.streams.watch_messages(self._events.append)
        view.conversations.watch(self._events.append)
        view.rooms.watch_private(self._events.append)

    async def findings(self, *targets: EntryId) -> list[object]:
        view = self.view
        messages = [await view.history.message(target) for target in targets]
        return [
            *(each for each in self._events if getattr(each, "id", None) != LOBBY.id),
            *filter(None, messages),
            *await view.streams.messages(None, None, 99),
            *await view.history.search("secret", None, 99),
            *(
                each
                for each in await view.conversations.refresh()
                if each.id != LOBBY.id
            ),
            *(each for each in await view.rooms.summaries() if each.room != LOBBY),
            *view.access.private_rooms(),
        ]


class AccessTests(ViewTestCase):
    @pytest.mark.full
    async def test_taking_a_persons_former_nick_does_not_reveal_their_direct_messages(
        self,
    ) -> None:
        """
        Two bots on Anna's node take, in turn, the nick that Bert gave up. If
        messages were selected by nick, the new holder could read Anna and Bert's
        conversation.
        """
        annas_node, berts_node = await self.start_pair()
        anna = owner_of(annas_node)
        bert = owner_of(berts_node)
        direct = anna.names.direct(bert.id)
        await say(bert, direct, "secret from bert")
        berts_node.people.rename(bert.id, "bert_away")
        await wait_until(lambda: annas_node.people.table.nicks.find("bert_away"))

        for _ in range(2):
            namesake = Eavesdropper(add_person(annas_node, "bert"))
            sent = await say(anna, direct, "secret from anna")

            self.assertEqual(await namesake.findings(sent), [])
            with_anna = namesake.view.names.resolve("@anna")
            self.assertEqual(await namesake.view.history.page(with_anna), [])
            annas_node.people.remove(namesake.view.id)
        self.assertEqual(len(await anna.history.page(direct)), 3)

    async def test_node_owner_cannot_read_the_private_conversations_of_accounts(
        self,
    ) -> None:
        node = await self.start_node()
        bert = add_person(node, "bert")
        cara = add_person(node, "cara")
        outsiders = [
            Eavesdropper(owner_of(node)),
            Eavesdropper(add_person(node, "eve")),
        ]
        room = await bert.rooms.create_private("secret")

        for conversation in (
            room,
            bert.names.direct(cara.id),
            bert.names.direct(bert.id),
        ):
            sent = await say(bert, conversation, "secret for @anna and @eve")
            for outsider in outsiders:
                calls = calls_about(outsider.view, conversation, sent)
                self.assertEqual(await calls_that_succeed(calls), [])
                self.assertEqual(await outsider.findings(sent), [])
        self.assertEqual(len(await bert.history.search("secret", None, 9)), 3)

    async def test_kicked_member_loses_access_to_a_private_room(self) -> None:
        node = await self.start_node()
        anna = owner_of(node)
        bert = add_person(node, "bert")
        sidebar = Sidebar(bert)
        room = await anna.rooms.create_private("plans")
        await anna.sending.send(room, Invitation(person=bert.id))
        await bert.rooms.join_private(room)
        await say(anna, room, "welcome")
        await sidebar.shows(room, is_joined=True, unread=1)

        await anna.sending.send(room, Kick(person=bert.id))

        await sidebar.shows(room, is_listed=False)
        eavesdropper = Eavesdropper(bert)
        sent = await say(anna, room, "secret")
        self.assertEqual(await eavesdropper.findings(sent), [])

    async def test_every_person_view_method_fails_once_the_person_is_removed(
        self,
    ) -> None:
        node = await self.start_node()
        bert = add_person(node, "bert")
        sent = await say(bert, LOBBY, "hello")
        await bert.mutes.mute(LOBBY)
        events: list[object] = []
        bert.streams.watch_messages(events.append)
        unfinished: Awaitable[object] = bert.history.page(LOBBY)

        node.people.remove(bert.id)

        with self.raises(RefusedError, "has been removed"):
            await unfinished
        calls = calls_about(bert, LOBBY, sent) | other_calls(bert, sent)
        self.assertEqual(await calls_that_succeed(calls), [])
        await say(owner_of(node), LOBBY, "after")
        self.assertEqual(events, [])
        self.assertRaises(RefusedError, node.view, bert.id)
        await node.member.files.flush()
        self.assertEqual(list(CHOICES_FILE.find(node.member.settings.data)), [])

        methods = {name for name, _ in getmembers(bert, ismethod)} - {"__init__"}
        for part in PARTS:
            members = getmembers(getattr(bert, part), ismethod)
            methods |= {f"{part}.{name}" for name, _ in members if name[0] != "_"}
        self.assertEqual(methods - set(calls), TAKE_NO_DATA_FROM_THE_NODE)
