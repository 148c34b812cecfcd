"""Test the limits that a large or old team can meet in chat."""

import pytest
from msgspec import msgpack

from gossipchat.base.containers import batched
from gossipchat.base.errors import RefusedError
from gossipchat.base.types import Reference
from gossipchat.chat.model.bodies import (
    MAX_MENTIONS,
    Reaction,
    Say,
    SendableBody,
)
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.entries import EntryKind, MessagePayload
from gossipchat.chat.node.services.attachments.file_service import (
    MAX_UPLOADS,
    MAX_UPLOADS_PER_PERSON,
)
from gossipchat.chat.node.services.messaging.conversations import (
    MAX_CHANGED,
    MAX_UNOPENED,
    MIN_REFRESH_INTERVAL,
)
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.messages.amendments import MAX_EMOJI, MAX_REACTIONS
from gossipchat.chat.storage.people import read_people
from gossipchat.chat.team.identity.person_records import (
    MAX_RECALLED_PEOPLE,
    MAX_REMOTE_PEOPLE,
)
from gossipchat.chat.team.identity.statements import NameStatement
from gossipchat.chat.team.person import OWNER, AccountId, PersonKind, person_id
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import Author
from tests.fakes import identity_of
from tests.unit.chat.node.services.builders import SharedNode

LOBBY = PublicRoom(RoomName("#lobby"))

Content = tuple[EntryKind, bytes]


class Team(SharedNode):
    """Alice's node, and another node that writes many entries at a time."""

    def __init__(self) -> None:
        super().__init__()
        self.other = Author(identity_of("other"), epoch=1)

    def receive(self, *contents: Content) -> None:
        now = self.node.wall_ms
        for group in batched(contents, 256):
            entries = [
                Entry(order_key=now << 16, wall_ms=now, kind=kind, body=body)
                for kind, body in group
            ]
            self.node.receive_batch(self.other.compose(entries))
            self.node.clock.advance(0)


def message(body: SendableBody, room: str, account: AccountId = OWNER) -> Content:
    payload = MessagePayload(account=account, body=body, room=RoomName(room))
    return EntryKind.MESSAGE, msgpack.encode(payload)


def account_of(number: int) -> AccountId:
    return AccountId(f"{number:x}")


def bot_name(number: int, *, is_removed: bool = False) -> Content:
    statement = NameStatement(
        account=account_of(number),
        number=1,
        handle=f"p{number}",
        kind=PersonKind.BOT,
        is_removed=is_removed,
    )
    return EntryKind.PERSON, statement.encode()


@pytest.mark.full
def test_old_message_has_its_senders_name_after_years_of_other_bots() -> None:
    team = Team()
    people = team.node.people
    first_bot = person_id(team.other.feed.author, account_of(1))
    team.receive(
        bot_name(1, is_removed=True), message(Say(text="hi"), "#lobby", account_of(1))
    )
    later = range(2, MAX_REMOTE_PEOPLE + MAX_RECALLED_PEOPLE)
    team.receive(*(bot_name(number, is_removed=True) for number in later))
    assert people.table.get(first_bot).handle != "p1", "the bot must be only on disk"

    (shown,) = team.wait(team.alice.history.page(LOBBY))

    assert people.table.get(shown.sender).nick == "p1"
    assert len(read_people(team.node.database.reader.database)) < MAX_REMOTE_PEOPLE


@pytest.mark.full
def test_list_of_an_old_team_has_the_open_and_the_recently_active_rooms() -> None:
    team = Team()
    rooms = [f"#r{number}" for number in range(MAX_UNOPENED + 10)]
    team.receive(*(message(Say(text="hi"), room) for room in rooms))
    team.wait(team.alice.sidebar.open(PublicRoom(RoomName("#r0"))))
    team.receive(message(Say(text="back again"), "#r1"))

    listed = {state.name for state in team.wait(team.alice.conversations.refresh())}
    directory = {
        summary.room.name for summary in team.wait(team.alice.rooms.summaries())
    }

    assert {"#r0", "#r1", rooms[-1], "&plans"} <= listed
    assert "#r2" not in listed
    assert directory >= set(rooms)


def test_reactions_of_200_people_are_all_counted() -> None:
    team = Team()
    id = team.wait(team.alice.sending.send(LOBBY, Say(text="shipped")))
    reaction = Reaction(target=Reference(id), emoji="+1")
    team.receive(*(message(reaction, "#lobby", account_of(n)) for n in range(1, 201)))

    (shown,) = team.wait(team.alice.history.page(LOBBY))

    assert len(dict(shown.reactions)["+1"]) == 200


def test_reaction_beyond_the_limit_on_different_emoji_is_refused() -> None:
    team = Team()
    id = team.wait(team.alice.sending.send(LOBBY, Say(text="shipped")))
    reactions = [Reaction(target=Reference(id), emoji=f"{n}") for n in range(MAX_EMOJI)]
    team.receive(*(message(reaction, "#lobby") for reaction in reactions))

    team.wait(team.alice.sending.react(id, "0"))
    with pytest.raises(RefusedError, match="different reactions"):
        team.wait(team.alice.sending.react(id, "new"))


def test_message_with_more_mentions_than_can_be_notified_is_refused() -> None:
    team = Team()
    numbers = range(1, MAX_MENTIONS + 2)
    team.receive(*(bot_name(number) for number in numbers))
    mentions = [f"@p{number}" for number in numbers]

    team.wait(team.alice.sending.send(LOBBY, Say(text=" ".join(mentions[1:]))))
    with pytest.raises(RefusedError, match="@here"):
        team.wait(team.alice.sending.send(LOBBY, Say(text=" ".join(mentions))))


def test_bot_can_be_removed() -> None:
    team = Team()
    bot = team.node.people.bot("build-1234")

    team.wait(team.node.accounts.remove_bot(bot.id))

    assert team.node.people.table.get(bot.id).is_removed


@pytest.mark.full
def test_reaction_beyond_the_limit_on_reactions_is_refused() -> None:
    team = Team()
    id = team.wait(team.alice.sending.send(LOBBY, Say(text="shipped")))
    reaction = Reaction(target=Reference(id), emoji="+1")
    accounts = map(account_of, range(1, MAX_REACTIONS))
    team.receive(*(message(reaction, "#lobby", account) for account in accounts))

    team.wait(team.alice.sending.react(id, "+1"))
    with pytest.raises(RefusedError, match=f"at most {MAX_REACTIONS} reactions"):
        team.wait(team.eve.sending.react(id, "+1"))


def test_watcher_hears_of_every_room_if_too_many_change_to_track_them_singly() -> None:
    team = Team()
    reported: set[str] = set()
    team.alice.conversations.watch(lambda state: reported.add(state.name))
    team.wait(team.alice.conversations.refresh())
    rooms = {f"#r{number}" for number in range(MAX_CHANGED + 1)}

    team.receive(*(message(Say(text="hi"), room) for room in sorted(rooms)))
    team.node.clock.pump([MIN_REFRESH_INTERVAL] * 3)

    assert reported >= rooms


def test_warning_about_missed_mentions_lists_only_the_first_few() -> None:
    team = Team()
    text = "@a1 @a2 @a3"

    assert team.alice.sending.mention_warning(LOBBY, text).endswith("that nick)")
    warning = team.alice.sending.mention_warning(LOBBY, f"{text} @a4 @a5")
    assert warning.endswith(
        "@a3 was not notified (nobody has that nick); nor were 2 more"
    )


def test_uploads_of_all_people_together_are_limited() -> None:
    team = Team()
    uploads = []
    for number in range(MAX_UPLOADS // MAX_UPLOADS_PER_PERSON):
        files = team.add_bot(f"bot{number}").files
        for _ in range(MAX_UPLOADS_PER_PERSON):
            uploads.append(team.wait(files.start_upload(LOBBY, "a", 1)))

    with pytest.raises(RefusedError, match="too many uploads"):
        team.wait(team.alice.files.start_upload(LOBBY, "a", 1))
    team.wait(uploads[0].abort())
    team.wait(team.alice.files.start_upload(LOBBY, "a", 1))
    team.wait(team.node.file_service.close())
