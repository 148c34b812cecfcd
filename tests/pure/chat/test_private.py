"""What is said to one user only."""

import pytest

from gossipchat.chat.directory import MAX_AUTHORS, MAX_NICKS_OF_ONE, Directory
from gossipchat.chat.events import Deliver, Line, Persist, Refuse
from gossipchat.chat.incoming import read_line
from gossipchat.chat.messages import AuthorIntroduction, spoken_body
from gossipchat.effects import MemberNamed, Publish, RunsArrived
from gossipchat.errors import Refused, UsageError
from gossipchat.log.entry import Entry
from gossipchat.types import AuthorKey, FeedId, NodeName, RoomName, private_name
from tests.pure.chat.builders import (
    ANN,
    BOB,
    CARL,
    HERE,
    World,
    chat,
    cipher_of,
    key_of,
    say,
)

ANN_KEY, BOB_KEY, CARL_KEY = key_of(ANN), key_of(BOB), key_of(CARL)


def meeting() -> tuple[World, World, World]:
    """Ann, Bob and Carl, who have heard each other say hello."""
    worlds = tuple(World(chat(key=key)) for key in (ANN, BOB, CARL))
    for world, nick in zip(worlds, ("ann", "bob", "carl"), strict=True):
        world.feed(say("hello", nick=nick))
    for world in worlds:
        spread(world, *(one for one in worlds if one is not world))
    return worlds  # type: ignore[return-value]


def spread(author: World, *others: World) -> None:
    """All that *author* has published comes to *others*; then it is forgotten."""
    published = [e for e in author.effects if isinstance(e, Publish)]
    author.effects.clear()
    runs, tips = [e.run for e in published], [e.tip for e in published]
    for other in others:
        other.feed(RunsArrived(tuple(runs), tuple(tips)))


def lines(world: World) -> list[Line]:
    delivered = [e for e in world.effects if isinstance(e, Deliver)]
    return [line for e in delivered for line in e.lines if line.kind != "open"]


def test_only_the_two_see_it_each_under_the_other_s_name() -> None:
    """To the third it is an entry without room and text."""
    ann, bob, carl = meeting()
    for world in (ann, bob, carl):
        world.effects.clear()
    ann.feed(say("psst", room="@Bob"))
    assert [(x.room, x.kind, x.text, x.peer) for x in lines(ann)] == [
        ("@bob", "private", "psst", BOB_KEY)
    ]
    (batch,) = [e for e in ann.effects if isinstance(e, Persist)]
    assert not any(b"psst" in stored.run.encoded for stored in batch.runs)
    spread(ann, bob, carl)
    assert [(x.room, x.nick, x.text, x.peer) for x in lines(bob)] == [
        ("@ann", "ann", "psst", ANN_KEY)
    ]
    assert [(x.room, x.nick, x.text) for x in lines(carl)] == [(None, "?", "")]


def test_an_answer_names_what_it_answers() -> None:
    """A private conversation has heads like a room."""
    ann, bob, carl = meeting()
    ann.feed(say("psst", room="@bob"))
    spread(ann, bob, carl)
    bob.feed(say("what?", room="@ann", nick="bob"))
    (published,) = [e for e in bob.effects if isinstance(e, Publish)]
    entry = Entry.decode(published.run.contents[-1])
    assert [id.author for id in entry.after] == [ANN_KEY]


@pytest.mark.parametrize(
    ("room", "reason"),
    [
        ("@zoe", "nobody called @zoe"),
        ("@bob@nowhere", "nobody called @bob@nowhere"),
        ("@", "is nobody"),
        ("@a\u200b", "invisible"),
    ],
)
def test_who_is_not_known_cannot_be_written_to(room: str, reason: str) -> None:
    """In a sentence that says how to write it."""
    ann, _, _ = meeting()
    (refused,) = ann.feed(say("psst", room=room))
    assert isinstance(refused, Refuse)
    assert reason in refused.why


def test_a_private_conversation_has_no_topic() -> None:
    """That is for rooms."""
    ann, _, _ = meeting()
    (refused,) = ann.feed(say("psst", room="@bob", kind="topic"))
    assert isinstance(refused, Refuse)
    assert "no topic" in refused.why


@pytest.mark.parametrize("kind", ["emote", "notice"])
def test_privately_one_can_do_things_and_programs_can_notify(kind: str) -> None:
    """Both sides see what it is; to others it is as sealed as any."""
    ann, bob, carl = meeting()
    for world in (ann, bob, carl):
        world.effects.clear()
    ann.feed(say("waves", room="@bob", kind=kind))
    spread(ann, bob, carl)
    assert [(x.room, x.kind, x.text) for x in lines(bob)] == [("@ann", kind, "waves")]
    assert [(x.room, x.kind, x.text) for x in lines(carl)] == [(None, "private", "")]


def test_a_message_that_would_outgrow_its_padding_is_refused() -> None:
    """16 KiB with what is around it."""
    with pytest.raises(UsageError, match="at most"):
        cipher_of(ANN).encrypt(BOB_KEY, bytes(16384))


def test_of_the_text_only_the_next_power_of_two_shows() -> None:
    """64 bytes at least."""

    def size(length: int) -> int:
        return len(cipher_of(ANN).encrypt(BOB_KEY, bytes(length)))

    assert size(0) == size(63)
    assert size(64) - size(63) == 64
    assert size(64) == size(127)
    assert size(16380) == size(8200)


def test_a_box_opens_for_its_two_readers_and_in_its_author_s_name_alone() -> None:
    """Copied into somebody else's entry it means nothing."""
    body = cipher_of(ANN).encrypt(BOB_KEY, b"psst")
    assert cipher_of(ANN).decrypt(ANN_KEY, body) == (BOB_KEY, b"psst")
    assert cipher_of(BOB).decrypt(ANN_KEY, body) == (ANN_KEY, b"psst")
    assert not cipher_of(CARL).decrypt(ANN_KEY, body)[1]
    assert not cipher_of(BOB).decrypt(CARL_KEY, body)[1]


def test_to_oneself_there_is_one_reader() -> None:
    """Two users of one node."""
    body = cipher_of(ANN).encrypt(ANN_KEY, b"psst")
    opened = cipher_of(ANN).decrypt(ANN_KEY, body)
    assert opened == (ANN_KEY, b"psst")


@pytest.mark.parametrize("body", [b"", b"\xc1", b"\x80", b"\x93\x01\x02\x03"])
def test_rubbish_opens_for_nobody(body: bytes) -> None:
    """And raises nothing."""
    assert cipher_of(BOB).decrypt(ANN_KEY, body)[1] == b""


def test_a_flipped_bit_is_noticed() -> None:
    """Each reader has a copy of the key; all else is for both."""
    body = cipher_of(ANN).encrypt(BOB_KEY, b"psst")
    for place in range(len(body)):
        bent = bytearray(body)
        bent[place] ^= 1
        opened = [cipher_of(one).decrypt(ANN_KEY, bytes(bent)) for one in (ANN, BOB)]
        assert not all(plain for _, plain in opened), place


def test_a_key_that_is_none_is_refused() -> None:
    """All zeros agree with nobody."""
    with pytest.raises(Refused):
        cipher_of(ANN).encrypt(key(0), b"psst")


def test_a_letter_s_meaning_is_cleaned_like_any_other() -> None:
    """A nick from the network can't hold what breaks a line."""
    plain = spoken_body("", "a\nb", "text", None, kind="x-odd", peer="c d")
    entry = Entry(1, 1, (), "private", cipher_of(ANN).encrypt(BOB_KEY, plain))
    line = read_line(FeedId(ANN_KEY, 1), 2, entry, cipher_of(BOB))
    assert (line.nick, line.to, line.kind) == ("ab", "cd", "private")


def opening(name: str, nick: str = "") -> AuthorIntroduction:
    return AuthorIntroduction(name, None, "test", nick)


def key(number: int) -> AuthorKey:
    return AuthorKey(bytes([number]) * 32)


def place(text: str) -> RoomName:
    return private_name(text)


def test_a_nick_that_two_nodes_know_must_be_told_apart() -> None:
    """The refusal lists what to write."""
    directory = Directory()
    for number, name in enumerate(("one", "two")):
        directory.introduce(key(number), opening(name, "bob"), 1)
    with pytest.raises(Refused, match="@bob@one, @bob@two"):
        directory.find(place("@bob"))
    assert directory.find(place("@BOB@Two")) == key(1)


def test_a_node_is_called_by_the_name_that_it_has_now() -> None:
    """The one of before is still understood, unless another has taken it."""
    directory = Directory()
    for number, name in enumerate(("one", "two")):
        directory.introduce(key(number), opening(name, "bob"), 1)
    for name in ("one", "new-one", "old-one", "new-one"):
        directory.named(name, key(0))
    with pytest.raises(Refused, match="@bob@new-one, @bob@two"):
        directory.find(place("@bob"))
    assert directory.find(place("@old-one")) == key(0)


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("@bob~{}", "@bob@One"),
        ("@bob~{}@two", "@bob~{}@two"),
        ("@bob~dead", "@bob~dead"),
        ("@bob", "@bob"),
        ("@~{}", "@~{}"),
    ],
)
def test_a_marked_nick_is_an_address_as_it_is_shown(typed: str, meant: str) -> None:
    """Where two nodes claim a nick, the later one's has its node's digits behind it."""
    directory = Directory()
    for number, name in ((1, "One"), (2, "two")):
        directory.introduce(key(number), opening(name, "bob"), 1)
    mark = key(1).hex()[:4]
    spelled = directory.spelled_out(place(typed.format(mark)))
    assert spelled == meant.format(mark)
    if meant.endswith("One"):
        assert directory.find(spelled) == key(1)


def test_a_node_s_name_is_enough() -> None:
    """Whoever is there."""
    directory = Directory()
    directory.introduce(key(1), opening("one"), 1)
    assert directory.find(place("@one")) == key(1)
    assert directory.peer_of(place("@one")) == key(1)


def test_a_proven_name_outdoes_what_an_author_says_of_itself() -> None:
    """Or anyone could take a name, and what is sealed for it."""
    directory = Directory()
    directory.introduce(key(1), opening("one"), 1)
    directory.introduce(key(2), opening("one"), 2)
    directory.named("one", key(1))
    assert directory.find(place("@one")) == key(1)


def test_swim_s_names_reach_the_directory() -> None:
    """By the peer."""
    ann, _, _ = meeting()
    ann.feed(MemberNamed(NodeName("bobs-node"), BOB_KEY, HERE))
    assert ann.chat.directory.find(place("@bobs-node")) == BOB_KEY


def test_a_key_that_is_not_here_yet_is_asked_for_later() -> None:
    """The member is known, its `open` has not come."""
    directory = Directory()
    directory.named("one", key(1))
    with pytest.raises(Refused, match="not here yet"):
        directory.find(place("@one"))


def test_what_the_directory_remembers_is_bounded() -> None:
    """Authors beyond the bound can't be written to."""
    directory = Directory()
    for number in range(MAX_AUTHORS + 1):
        directory.introduce(AuthorKey(number.to_bytes(32)), opening(f"n{number}"), 1)
    with pytest.raises(Refused):
        directory.find(place(f"@n{MAX_AUTHORS}"))


def test_of_one_node_the_last_users_are_remembered() -> None:
    """However often they change their nicks."""
    directory = Directory()
    directory.introduce(key(1), opening("one"), 1)
    for number in range(MAX_NICKS_OF_ONE + 1):
        directory.met(key(1), f"bob{number}")
        directory.met(key(1), "ann")
    for nick in ("@ann", f"@bob{MAX_NICKS_OF_ONE}", "@bob2"):
        assert directory.find(place(nick)) == key(1)
    with pytest.raises(Refused, match="nobody called"):
        directory.find(place("@bob1"))


def test_a_crowd_of_made_up_users_keeps_nobody_out() -> None:
    """Whose node has most makes room."""
    directory = Directory()
    for number in range(70):
        for user in range(MAX_NICKS_OF_ONE):
            directory.met(key(number), f"{user}")
    directory.introduce(key(99), opening("one", "ann"), 1)
    assert directory.find(place("@ann")) == key(99)


def test_the_first_message_after_a_change_of_key_is_refused_with_the_reason() -> None:
    """Whoever took the name must not read what was meant for the one before."""
    directory = Directory()
    directory.introduce(key(0), opening("one", "bob"), 1)
    directory.named("one", key(0))
    assert directory.find(place("@bob")) == key(0)
    directory.introduce(key(1), opening("one", "bob"), 2)
    directory.named("one", key(1))
    with pytest.raises(Refused, match="new key"):
        directory.find(place("@bob"))
    assert directory.find(place("@bob")) == key(1)
    assert directory.find(place("@bob@one")) == key(1)


def test_who_wrote_to_a_name_is_told_once_what_its_new_key_cannot_read() -> None:
    """What was said since the old one was last there is lost to them."""
    directory = Directory()
    directory.introduce(key(0), opening("one", "bob"), 1)
    directory.named("one", key(0))
    directory.wrote(key(0))
    directory.named("one", key(0), reachable=False)
    assert directory.lost("one") is None
    directory.wrote(key(0))
    directory.wrote(key(0))
    directory.named("one", key(1))
    assert (directory.lost("one"), directory.lost("one")) == (2, None)
