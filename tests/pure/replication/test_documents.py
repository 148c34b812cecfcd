"""
How documents travel over links.
"""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from gossipchat.effects import (
    DocumentsReceived,
    PublishDocuments,
    StartTimer,
    TimerFired,
)
from gossipchat.log.document import Document
from gossipchat.replication import events as happened
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.documents import DocumentsDue, DocumentTable
from gossipchat.replication.machine import DigestDue
from gossipchat.wire.frames import Digest, Documents, Frame
from tests.pure.replication.builders import Machine, frames_to
from tests.pure.replication.document_builders import document

ABOUT = (Documents, Digest)


def about(machine: Machine, link: int) -> list[Frame]:
    """The frames about documents that went over *link*."""
    return [frame for frame in machine.sent(link) if isinstance(frame, ABOUT)]


def hear(machine: Machine, link: int, *documents: bytes) -> None:
    machine.hear(link, Documents(documents))


def test_news_goes_to_all_links_but_the_one_it_came_over() -> None:
    """At once, and only once."""
    machine = Machine.linked(1, 2, 3)
    news = document(7)
    hear(machine, 1, news.encoded)
    hear(machine, 2, news.encoded)
    assert [about(machine, link) for link in (1, 2, 3)] == [
        [],
        [Documents((news.encoded,))],
        [Documents((news.encoded,))],
    ]
    assert machine.all(DocumentsReceived) == [DocumentsReceived((news,))]


def test_a_second_batch_waits_for_a_second() -> None:
    """However fast somebody comes and goes; then only the last one is sent."""
    machine = Machine.linked(1, 2)
    for edition in (1, 2, 3):
        hear(machine, 1, document(7, edition=edition).encoded)
        machine.drain(2)
    assert len(about(machine, 2)) == 1
    (timer,) = [t for t in machine.all(StartTimer) if t.key == DocumentsDue()]
    assert 0 < timer.delay <= 1
    machine.now += 1
    machine.feed(TimerFired(DocumentsDue()))
    assert about(machine, 2)[1:] == [Documents((document(7, edition=3).encoded,))]


def test_the_second_batch_goes_when_its_timer_fires() -> None:
    """Also where rounding makes a second shorter than a second."""
    machine = Machine.linked(1, 2)
    machine.now = 1.3436424411240122  # one more second, and back, is less than one
    for edition in (1, 2):
        hear(machine, 1, document(7, edition=edition).encoded)
        machine.drain(2)
    (timer,) = [t for t in machine.all(StartTimer) if t.key == DocumentsDue()]
    machine.now += timer.delay
    machine.feed(TimerFired(DocumentsDue()))
    assert len(about(machine, 2)) == 2


def test_a_forged_document_ends_its_link() -> None:
    """A neighbour's word is worth nothing."""
    machine = Machine.linked(1, 2)
    forged = bytearray(document(7).encoded)
    forged[-1] ^= 1
    effects = machine.hear(1, Documents((bytes(forged),)))
    assert happened.EndLink(1, "bad document") in effects
    assert about(machine, 2) == []


def test_own_documents_of_another_life_are_told_and_not_held() -> None:
    """Whoever writes here outdoes them."""
    machine = Machine.linked(1, 2)
    mine = document(100)
    machine.core.state.documents._me = mine.author
    hear(machine, 1, mine.encoded)
    assert machine.all(DocumentsReceived) == [DocumentsReceived((mine,))]
    assert about(machine, 2) == []
    machine.feed(PublishDocuments((document(100, edition=2),)))
    assert about(machine, 2) == [Documents((document(100, edition=2).encoded,))]


def test_a_change_is_compared_once_and_silence_costs_nothing() -> None:
    """At the digests' timer."""
    machine = Machine.linked(1)
    hear(machine, 1, document(7).encoded)
    effects = machine.feed(TimerFired(DigestDue()))
    machine.drain(1)
    assert any(isinstance(f, Digest) for f in frames_to(1, effects))
    effects = machine.feed(TimerFired(DigestDue()))
    assert not any(isinstance(f, ABOUT) for f in frames_to(1, effects))


# --- Which documents are held: the same, whatever came first.


SOME = [
    document(author, account, born, edition)
    for author in (1, 2)
    for account in ("a", "b", "c")
    for born in (1, 2)
    for edition in (1, 2)
]


def table(*documents: Document, most: int = 100, of_one: int = 100) -> DocumentTable:
    made = DocumentTable(
        ReplicationConfig(max_documents=most, max_documents_of_one=of_one)
    )
    for one in documents:
        made.put(one)
    return made


@given(st.lists(st.sampled_from(SOME), max_size=12), st.randoms())
def test_any_order_of_arrival_ends_in_one_table(
    came: list[Document], chance: object
) -> None:
    """Also with fewer places than users, and with repetitions."""
    other = list(came)
    chance.shuffle(other)  # type: ignore[attr-defined]
    one, two = table(*came, of_one=2), table(*other, of_one=2)
    assert sorted(d.encoded for d in one) == sorted(d.encoded for d in two)
    assert one.buckets.hashes(1) == two.buckets.hashes(1)


def test_a_later_birth_voids_all_before() -> None:
    """A node that was restarted tells anew who is there."""
    held = table(document(1, "a"), document(1, "b"), document(1, "c", born=2))
    assert [one.account for one in held] == ["c"]
    assert not held.put(document(1, "a", edition=9))


def test_the_digest_tells_what_is_held() -> None:
    """What goes leaves no trace."""
    first, second = document(1), document(1, edition=2)
    assert (
        table(first, second).buckets.hashes(1)
        == table(second).buckets.hashes(1)
        != table(first).buckets.hashes(1)
    )


def test_strangers_make_way_for_members_and_nobody_for_strangers() -> None:
    """Whoever has the cluster key can make up as many authors as they like."""
    member = document(4)
    members = {member.author, document(1).author}
    held = DocumentTable(ReplicationConfig(max_documents=2), members)
    assert held.put(document(1)) and held.put(document(2))
    assert not held.put(document(3))
    assert held.put(member)
    assert [one.author for one in held] == [document(1).author, member.author]


def test_in_a_full_table_known_authors_renew_their_users_and_add_none() -> None:
    """Or each of thousands could add a thousand."""
    held = table(document(1, "a"), document(2, "a"), most=2)
    assert not held.put(document(1, "b"))
    assert held.put(document(1, "a", edition=2))
    assert held.put(document(2, "b", born=2))


def test_own_documents_have_space_in_a_full_table_and_keep_it() -> None:
    mine, member = document(1), document(2)
    config = ReplicationConfig(max_documents=1)
    held = DocumentTable(config, {member.author}, mine.author)
    assert held.put(member) and held.put(mine)
    assert not held.put(document(2, "another"))
    assert list(held) == [member, mine]
