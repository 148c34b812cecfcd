"""Tests for the table of people: clashes, changed keys and its size limit."""

from itertools import count
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.errors import (
    AmbiguousHandleError,
    ChangedKeyError,
    HandleTakenError,
    RefusedError,
    UnknownPersonError,
)
from gossipchat.base.types import AuthorKey, EntryId, PersonId
from gossipchat.chat.team.identity.local_names import MAX_LOCAL_PEOPLE, MAX_RESTORATIONS
from gossipchat.chat.team.identity.people import People
from gossipchat.chat.team.identity.person_records import MAX_REMOTE_PEOPLE
from gossipchat.chat.team.identity.statements import NameStatement, PersonRecord
from gossipchat.chat.team.person import OWNER, AccountId, PersonKind, person_id

BOT = PersonKind.BOT
CYRILLIC_BERT = "b\N{CYRILLIC SMALL LETTER IE}rt"


def device(number: int) -> AuthorKey:
    return AuthorKey(number.to_bytes(32))


class Node:
    """A ``People`` table with a fake disk, on a node whose owner is anna."""

    def __init__(self) -> None:
        self.disk: dict[PersonId, PersonRecord] = {}
        self.people = People(device(0))
        self.people.local.name_owner("anna")
        self._numbers = count(1)

    def hear(
        self,
        sender: int,
        handle: str,
        kind: PersonKind = PersonKind.OWNER,
        *,
        account: int = 1,
        is_renamed: bool = False,
        is_removed: bool = False,
    ) -> PersonId:
        """
        Receive a name announcement from another node that supersedes all earlier ones.
        """
        statement = NameStatement(
            account=OWNER if kind is PersonKind.OWNER else AccountId(f"{account:x}"),
            number=next(self._numbers),
            handle=handle,
            kind=kind,
            is_renamed=is_renamed,
            is_removed=is_removed,
        )
        self.people.apply(statement, EntryId(device(sender), 1, 1))
        return person_id(device(sender), statement.account)

    def create(self, handle: str) -> PersonId:
        account = AccountId(f"{next(self._numbers):x}")
        return self.people.local.create_bot(account, handle).id

    def nick(self, person: PersonId) -> str:
        return self.people.get(person).nick

    def is_flagged(self, person: PersonId) -> bool:
        return self.people.get(person).has_changed_key

    def restart(self) -> None:
        write = self.people.records.take_write()
        if write is not None:
            self.disk |= {record.id: record for record in write.records}
            for person in (*write.forgotten, *(each.id for each in write.unloaded)):
                self.disk.pop(person, None)
        # Storage returns records in no particular order.
        self.people = People(device(0), [self.disk[id] for id in sorted(self.disk)])


@pytest.fixture
def node() -> Node:
    return Node()


# --- Names ----------------------------------------------------------------------------


def test_rename_keeps_the_id_and_survives_a_restart_without_the_nick_option(
    node: Node,
) -> None:
    owner = node.people.owner
    node.people.local.rename(owner, handle="ann", name="Ann Lee")

    node.restart()
    node.people.local.name_owner("login", is_default=True)

    person = node.people.nicks.resolve("ANN")
    assert (person.id, person.nick, person.name) == (owner, "ann", "Ann Lee")


@pytest.mark.parametrize(("option", "expected"), [("anna", "ann"), ("zoe", "zoe")])
def test_nick_option_overrides_a_rename_only_if_the_option_has_changed(
    node: Node, option: str, expected: str
) -> None:
    node.people.local.rename(node.people.owner, handle="ann")
    node.restart()
    node.people.local.name_owner(option)
    assert node.nick(node.people.owner) == expected


@pytest.mark.parametrize(("is_default", "expected"), [(True, "old"), (False, "new")])
def test_handle_recovered_from_the_log_replaces_only_a_default_handle(
    is_default: bool, expected: str
) -> None:
    """The node has lost its database, and receives its own earlier name statement."""
    people = People(device(0))
    people.local.name_owner("new", is_default=is_default)
    people.apply(NameStatement(number=7, handle="old"), EntryId(device(0), 1, 1))
    assert people.get(people.owner).handle == expected


def test_node_stops_republishing_its_owners_handle_when_a_clone_keeps_changing_it(
    node: Node,
) -> None:
    node.people.take_changes()
    replies = []
    for number in range(10, 200, 10):
        clone = NameStatement(number=number, handle="clone")
        node.people.apply(clone, EntryId(device(0), 1, number))
        replies += node.people.take_changes().statements
    assert len(replies) == MAX_RESTORATIONS


def test_unknown_person_id_gets_a_placeholder_nick_that_cannot_be_addressed(
    node: Node,
) -> None:
    stranger = person_id(device(9), OWNER)
    assert node.nick(stranger).startswith("unknown~")
    assert node.people.devices.of(stranger) == ()
    with pytest.raises(UnknownPersonError):
        node.people.nicks.resolve(stranger)


@pytest.mark.parametrize(
    "fields",
    [
        {"handle": "boss~1a2b"},
        {"handle": "e\u0301"},
        {"name": "two\r\nlines"},
        {"account": "1"},
        {"kind": "bot"},
        {"kind": "admin"},
        {"number": -1},
    ],
)
def test_invalid_name_announcement_is_ignored(fields: dict[str, object]) -> None:
    valid = {"number": 1, "handle": "boss"}
    assert NameStatement.decode(msgpack.encode(valid))
    assert NameStatement.decode(msgpack.encode(valid | fields)) is None


# --- Clashes --------------------------------------------------------------------------


@pytest.mark.parametrize("handle", ["bert", "BERT", CYRILLIC_BERT])
@pytest.mark.parametrize("holder", [PersonKind.OWNER, BOT])
def test_handle_of_an_offline_person_cannot_be_taken(
    node: Node, handle: str, holder: PersonKind
) -> None:
    node.hear(1, "bert", holder)
    node.restart()
    with pytest.raises(HandleTakenError):
        node.people.local.rename(node.people.owner, handle=handle)
    if holder is not BOT:  # Bots on different nodes may share a handle.
        with pytest.raises(HandleTakenError):
            node.create(handle)
    assert [person.nick for person in node.people.all()] == ["anna", "bert"]


def test_disputed_handle_goes_to_its_original_holder_and_others_get_a_suffix(
    node: Node,
) -> None:
    """A renamed person and a bot both claim the holder's handle."""
    admitted = node.hear(1, "bert")
    renamed = node.hear(2, "bert", is_renamed=True)
    account = node.hear(3, "bert", BOT)

    assert node.people.nicks.resolve("bert").id == admitted
    for loser in (renamed, account):
        assert node.nick(loser) == f"bert~{loser[:4]}"
        assert node.people.nicks.resolve(node.nick(loser)).id == loser


def test_change_is_reported_when_a_nick_gains_or_loses_its_suffix(node: Node) -> None:
    bert = node.hear(1, "bert")
    node.people.take_changes()

    node.hear(2, CYRILLIC_BERT)
    suffixed = node.nick(bert)
    assert suffixed in [person.nick for person in node.people.take_changes().people]
    with pytest.raises(AmbiguousHandleError, match=suffixed):
        node.people.nicks.resolve("bert")

    node.hear(2, "eve", is_renamed=True)
    assert "bert" in [person.nick for person in node.people.take_changes().people]
    assert node.people.nicks.resolve(suffixed).id == bert


def test_typo_does_not_select_a_person_with_a_similar_handle(node: Node) -> None:
    node.hear(1, "amie")
    with pytest.raises(UnknownPersonError, match="no user named arnie"):
        node.people.nicks.resolve("arnie")


@pytest.mark.parametrize("handle", ["boss", "b0ss"])
def test_nick_suffixes_get_longer_if_an_impostor_brute_forces_a_matching_id(
    node: Node, handle: str
) -> None:
    """The victim's previous nick, with the short suffix, must match neither person."""
    node.hear(1, "boss", BOT)
    boss = node.hear(2, "boss", BOT)
    familiar = node.nick(boss)
    account = next(
        number
        for number in count()
        if person_id(device(3), AccountId(f"{number:x}"))[:4] == boss[:4]
    )

    impostor = node.hear(3, handle, BOT, account=account)

    suffixes = {node.nick(person).partition("~")[2] for person in (boss, impostor)}
    assert len(suffixes) == 2
    assert node.people.nicks.find(familiar) is None
    with pytest.raises(AmbiguousHandleError):
        node.people.nicks.resolve(familiar)


def test_bots_on_different_nodes_share_a_handle_without_a_warning(node: Node) -> None:
    bots = [node.hear(1, "cron", BOT), node.create("cron")]
    assert [node.nick(bot) for bot in bots] == [f"cron~{bot[:4]}" for bot in bots]
    assert node.people.trust.warnings() == []
    with pytest.raises(HandleTakenError):
        node.create("cron")


def test_removed_bot_frees_its_handle_but_is_still_shown_with_its_name(
    node: Node,
) -> None:
    old = node.create("cara")
    node.people.local.remove(old)
    new = node.create("cara")

    assert node.people.devices.local_account(old) is None
    assert node.nick(old) == f"cara~{old[:4]}"
    assert node.people.nicks.resolve("cara").id == new
    with pytest.raises(RefusedError, match="owner"):
        node.people.local.remove(node.people.owner)


STATEMENTS = st.builds(
    NameStatement,
    account=st.sampled_from("12"),
    number=st.integers(0, 2),
    handle=st.sampled_from(["ian", "Ian", "lan", "1an", "bob"]),
    kind=st.just(BOT),
    is_removed=st.booleans(),
) | st.builds(
    NameStatement,
    number=st.integers(0, 2),
    handle=st.sampled_from(["ian", "Ian", "lan", "bob"]),
    is_renamed=st.booleans(),
)


@pytest.mark.full
@given(st.lists(st.tuples(st.integers(1, 3), STATEMENTS), max_size=12), st.randoms())
def test_nicks_are_unique_and_depend_on_arrival_order_only_if_a_key_changed(
    updates: list[tuple[int, NameStatement]], rng: Random
) -> None:
    tables = []
    ids = {person_id(device(sender), update.account) for sender, update in updates}
    for order in (updates, rng.sample(updates, len(updates))):
        node = Node()
        for sender, statement in order:
            node.people.apply(statement, EntryId(device(sender), 1, 1))
        table = {id: node.people.get(id) for id in ids}
        node.restart()
        for id, person in table.items():
            assert node.people.get(id) == person
            assert node.people.nicks.resolve(person.nick) == person
        tables.append(table)

    for id in ids:
        first, second = (table[id] for table in tables)
        if first.has_changed_key or second.has_changed_key:
            first = replace(first, nick="", has_changed_key=False)
            second = replace(second, nick="", has_changed_key=False)
        assert first == second


# --- Changed keys ---------------------------------------------------------------------


@pytest.mark.parametrize("handle", ["bert", "Bert", CYRILLIC_BERT])
@pytest.mark.parametrize(
    "kind", [kind for kind in PersonKind if kind is not PersonKind.SERVER]
)
def test_second_key_that_uses_a_known_handle_stays_untrusted_across_restarts(
    node: Node, handle: str, kind: PersonKind
) -> None:
    bert = node.hear(1, "bert")
    node.restart()
    impostor = node.hear(2, handle, kind)
    node.restart()

    node.people.trust.require(bert, node.people.owner)
    for _ in range(2):
        with pytest.raises(ChangedKeyError, match="--accept"):
            node.people.trust.require(impostor, node.people.owner)


@pytest.mark.parametrize("kind", [PersonKind.OWNER, BOT])
def test_new_key_does_not_take_over_a_known_nick_even_with_a_stronger_claim_to_it(
    node: Node, kind: PersonKind
) -> None:
    node.hear(1, "boss", kind, is_renamed=True)
    impostor = node.hear(2, "boss")

    assert node.nick(impostor) == f"boss~{impostor[:4]}"
    with pytest.raises(AmbiguousHandleError, match="new key"):
        node.people.nicks.resolve("boss")


@pytest.mark.parametrize("is_removed", [False, True])
def test_person_who_takes_someones_former_handle_gets_a_changed_key_warning(
    node: Node, is_removed: bool
) -> None:
    node.hear(1, "cara", BOT)
    node.hear(1, "cara" if is_removed else "caroline", BOT, is_removed=is_removed)
    node.restart()
    assert node.is_flagged(node.hear(2, "cara"))


@pytest.mark.promise("impostors")
@pytest.mark.parametrize("host", ["the same node", "another node", "this node"])
@pytest.mark.parametrize("is_removed", [False, True])
def test_moved_nick_is_usable_but_needs_confirming_wherever_its_new_holder_is(
    node: Node, host: str, is_removed: bool
) -> None:
    people = node.people
    node.hear(1, "cara")
    node.hear(1, "cara" if is_removed else "caroline", is_removed=is_removed)

    if host == "this node":
        new = node.create("cara")
    else:
        new = node.hear(1 if host == "the same node" else 2, "cara", BOT)

    assert people.nicks.find("cara") == people.get(new)
    assert people.get(new).is_new_holder_for(people.owner)
    with pytest.raises(ChangedKeyError, match="/verify cara accept"):
        people.trust.require(new, people.owner)
    people.trust.accept_key(new, people.owner)
    people.trust.require(new, people.owner)


def test_confirmation_by_anyone_but_the_owner_counts_only_for_that_person(
    node: Node,
) -> None:
    dan = node.create("dan")
    node.hear(1, "cara", is_removed=True)
    new = node.create("cara")

    node.people.trust.accept_key(new, by=new)
    node.people.trust.accept_key(new, by=dan)
    node.restart()

    node.people.trust.require(new, dan)
    with pytest.raises(ChangedKeyError):
        node.people.trust.require(new, node.people.owner)


def test_returning_to_a_former_handle_causes_a_key_warning_only_for_an_impostor(
    node: Node,
) -> None:
    bert = node.hear(1, "bert")
    impostor = node.hear(2, "bert")
    for sender, person in ((1, bert), (2, impostor)):
        node.hear(sender, f"other{sender}", is_renamed=True)
        assert not node.is_flagged(person)
        node.hear(sender, "bert", is_renamed=True)

    assert not node.is_flagged(bert)
    assert node.is_flagged(impostor)


def test_nick_that_returns_from_a_confirmed_holder_to_an_earlier_one_is_announced(
    node: Node,
) -> None:
    for turn in range(4):
        sender = 1 + turn % 2
        person = node.hear(sender, "oncall", is_renamed=True)
        assert node.is_flagged(person) == (turn > 0)

        node.people.trust.accept_key(person, node.people.owner)
        node.hear(sender, f"resting{sender}", is_renamed=True)
        node.restart()


def test_accepting_a_new_key_transfers_the_handle_but_does_not_trust_later_keys(
    node: Node,
) -> None:
    old = node.hear(1, "bert")
    new = node.hear(2, "bert")
    assert "verify" in node.people.trust.warnings()[0].detail

    node.people.trust.accept_key(
        node.people.nicks.resolve_for_verification("bert").id, node.people.owner
    )
    node.restart()

    node.people.trust.require(new, node.people.owner)
    assert (node.nick(new), node.nick(old)) == ("bert", f"bert~{old[:4]}")
    assert node.people.trust.warnings() == []

    third = node.hear(3, "bert")
    assert node.is_flagged(third)
    assert node.people.nicks.resolve("bert").id == new


def test_reinstalled_node_takes_its_handle_back_by_accepting_its_own_key(
    node: Node,
) -> None:
    node.hear(1, "anna")
    (warning,) = node.people.trust.warnings()
    assert "verify anna --accept" in warning.detail

    node.people.trust.accept_key(
        node.people.nicks.resolve_for_verification("anna").id, node.people.owner
    )

    assert node.nick(node.people.owner) == "anna"
    assert node.people.trust.warnings() == []


def test_accepting_a_key_by_handle_is_refused_if_the_handle_has_two_new_keys(
    node: Node,
) -> None:
    for sender in (1, 2, 3):
        node.hear(sender, "bert")
    with pytest.raises(AmbiguousHandleError):
        node.people.nicks.resolve_for_verification("bert")


# --- Limits ---------------------------------------------------------------------------


@pytest.mark.full
@pytest.mark.promise("key-holders")
@pytest.mark.parametrize("people_per_device", [1, 200, 10_000])
def test_flood_of_invented_people_is_bounded_and_displaces_nobody_known_earlier(
    node: Node, people_per_device: int
) -> None:
    team = [node.hear(sender, f"owner{sender}") for sender in range(1, 200)]
    team += [node.hear(1, f"staff{n}", BOT, account=n) for n in range(100)]
    team.append(node.create("visitor"))

    for number in range(4000):
        sender = 1000 + number // people_per_device
        node.hear(sender, f"x{number}", BOT, account=number)
    newcomer = node.hear(999, "newcomer")
    usage = node.people.records.memory_usage()
    node.restart()

    assert usage.is_exhausted
    assert usage.used <= usage.limit
    assert len(node.disk) <= MAX_REMOTE_PEOPLE
    assert all(person in node.people for person in [*team, newcomer])


@pytest.mark.full
def test_years_of_removed_bots_displace_nobody_who_is_still_there(node: Node) -> None:
    regular = node.hear(1, "regular", BOT, account=1)

    bots = [
        node.hear(1, f"b{n}", BOT, account=n, is_removed=True) for n in range(2, 4000)
    ]

    assert bots[0] not in node.people
    assert node.people.nicks.resolve("regular").id == regular
    assert not node.people.records.memory_usage().is_exhausted


@pytest.mark.full
def test_person_who_does_not_fit_in_the_table_cannot_pose_as_someone_in_it(
    node: Node,
) -> None:
    for number in range(MAX_REMOTE_PEOPLE):
        node.hear(1, f"x{number}", BOT, account=number)

    impostor = node.hear(2, "anna", BOT)

    assert node.nick(impostor) == f"anna~{impostor[:4]}"
    assert node.people.devices.of(impostor) == ()


def test_removed_bots_do_not_count_toward_the_limit_on_local_people(
    node: Node,
) -> None:
    node.people.local.remove(node.create("visitor"))
    for number in range(MAX_LOCAL_PEOPLE - 1):
        node.create(f"user{number}")
    with pytest.raises(RefusedError, match="already has"):
        node.create("extra")
    assert node.people.nicks.find("visitor") is None


def test_own_bots_recovered_from_the_log_do_not_exceed_the_local_limit(
    node: Node,
) -> None:
    bots = [
        node.hear(0, f"bot{number}", BOT, account=number)
        for number in range(1, MAX_LOCAL_PEOPLE + 1)
    ]

    assert bots[-2] in node.people
    assert bots[-1] not in node.people


def test_key_of_an_unknown_person_cannot_be_accepted(node: Node) -> None:
    with pytest.raises(UnknownPersonError):
        node.people.trust.accept_key(person_id(device(9), OWNER), node.people.owner)
