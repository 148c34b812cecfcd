"""Tests of how devices store, limit and exchange roster statements."""

from random import Random

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.chat.node.team_device import team_warnings
from gossipchat.chat.team.roster.evaluation import evaluate
from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.chat.team.roster.statements import (
    DeviceList,
    RosterGrant,
    RosterStatement,
    TeamRank,
    prove_first_device,
)
from gossipchat.chat.team.sync.budgets import (
    DEFAULT_LIMITS,
    StatementClass,
    evaluate_within,
    size_of,
)
from gossipchat.chat.team.sync.events import PersistTeam, VerifyStatements
from gossipchat.chat.team.sync.exchange import (
    FIRST_ID,
    LAST_ID,
    MAX_FIRST_PASSES,
    PAGE_BYTES,
)
from gossipchat.chat.team.sync.inbox import (
    MAX_LARGE_ITEMS,
    MAX_OFFER_BYTES,
    MAX_OFFERS,
    SMALL_BYTES,
)
from gossipchat.chat.team.sync.snapshot import RosterSnapshot
from gossipchat.cluster.effects import (
    CloseLink,
    Count,
    LinkMade,
    PauseFetching,
    SendOverLinks,
)
from gossipchat.cluster.wire.frames import (
    MAX_QUERY_IDS,
    RosterDigest,
    RosterQuery,
    RosterStatements,
)
from testbed.simulator.encryption import encryption_key_for
from testbed.team_builder import TeamBuilder
from tests.unit.chat.team.network import Device, TeamNetwork
from tests.unit.chat.team.roster.builders import FakeTeam

SMALL_LIMITS = dict.fromkeys(StatementClass, 40_000)
"""Memory budgets that hold about 14 statements in each class."""


def flood_device_lists(
    team: TeamBuilder, name: str, count: int
) -> list[RosterStatement]:
    """Sign many device lists without adding them to the team's statements."""
    person = team.person(name)
    body = DeviceList(
        authority=team.roster.people[person].grant,
        person=person,
        devices=(team.proofs[name],),
    )
    return [
        RosterStatement.sign(team.team, team.identities[name], replace(body, number=n))
        for n in range(count)
    ]


def flood_invitations(
    team: TeamBuilder, admin: str, count: int
) -> list[RosterStatement]:
    """Invite many fake people without adding them to the team's statements."""
    signer = team.roster.people[team.person(admin)]
    statements = []
    for _ in range(count):
        key = Ed25519PrivateKey.from_private_bytes(team.rng.randbytes(32))
        proof = prove_first_device(team.team, key, encryption_key_for(key))
        body = RosterGrant(
            authority=signer.grant,
            rank=signer.role,
            person=proof.person,
            role=TeamRank.MEMBER,
            devices=(proof,),
        )
        statements.append(RosterStatement.sign(team.team, team.identities[admin], body))
    return statements


def push(statements: list[RosterStatement]) -> RosterStatements:
    return RosterStatements(statements=tuple(item.encoded for item in statements))


def linked_pair(team: TeamBuilder) -> tuple[TeamNetwork, Device, Device]:
    network = TeamNetwork(team)
    anna = network.start("anna")
    bert = network.start("bert")
    network.link(anna, bert)
    network.settle()
    return network, anna, bert


# --- Local changes --------------------------------------------------------------------


def test_local_roster_change_is_on_disk_before_it_takes_effect_or_is_sent() -> None:
    team = TeamBuilder.of("anna", "bert")
    network, anna, bert = linked_pair(team)
    invitation = team.invite("carl")
    anna.effects.clear()

    request = anna.add(invitation)
    network.settle()

    kinds = [type(effect) for effect in anna.effects]
    assert kinds[:2] == [VerifyStatements, PersistTeam]
    assert anna.outcomes[request] is None
    assert invitation.encoded in anna.disk.statements
    assert invitation.encoded in bert.disk.statements
    assert anna.machine.is_shared(invitation.id)


def test_local_roster_change_without_statements_completes_without_a_write() -> None:
    network, anna, _ = linked_pair(TeamBuilder.of("anna", "bert"))
    anna.effects.clear()

    request = anna.add()
    network.settle()

    assert anna.outcomes[request] is None
    assert not any(isinstance(effect, PersistTeam) for effect in anna.effects)


def test_local_roster_change_that_cannot_be_written_has_no_effect() -> None:
    team = TeamBuilder.of("anna", "bert")
    network, anna, bert = linked_pair(team)
    removal = team.remove("bert")
    anna.disk_error = "disk full"

    request = anna.add(removal)
    network.run(20)
    anna.disk_error = None
    network.settle()

    assert anna.outcomes[request] == "disk full"
    assert not anna.has(removal)
    assert not bert.has(removal)
    assert removal.encoded not in anna.disk.statements


@pytest.mark.promise("team-recovery")
def test_received_removal_takes_effect_despite_a_full_disk_and_is_written_later() -> (
    None
):
    team = TeamBuilder.of("anna", "bert", "carl")
    network, anna, bert = linked_pair(team)
    removal = team.remove("carl")
    bert.disk_error = "disk full"

    anna.add(removal)
    network.run(1)
    assert bert.has(removal)
    assert bert.machine.write_error == "disk full"

    bert.disk_error = None
    network.settle()
    assert removal.encoded in bert.disk.statements
    assert bert.machine.write_error is None


# --- Convergence ----------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(20))
def test_devices_converge_however_the_roster_statements_are_spread_among_them(
    seed: int,
) -> None:
    """
    Each device starts with the roster statements that admit the four devices, and a
    random subset of the later ones. All must end up with the same roster and key.
    """
    team = TeamBuilder.of("anna", "bert", "carl", "dora")
    shared = list(team.statements)
    team.invite("admin", TeamRank.ADMIN)
    team.invite("emil", by="admin")
    team.link("emil2", to="emil")
    team.invite("finn", by="admin")
    before = team.roster
    team.remove("finn", by="admin")
    team.invite("void", by="admin")
    team.remove("admin", view=before)
    later = team.statements[len(shared) :]

    network = TeamNetwork(team, seed)
    devices = []
    held = list(shared)
    for name in ("anna", "bert", "carl", "dora"):
        part = [statement for statement in later if network.rng.random() < 0.7]
        devices.append(network.start(name, shared + part))
        held += devices[-1].machine.roster.retained.values()
    network.link(*devices)
    network.settle()

    expected = evaluate(team.team, held)
    for device in devices:
        assert device.machine.roster.retained.keys() == expected.retained.keys()
    assert len({device.machine.keys for device in devices}) == 1


def test_statement_of_unknown_signer_is_fetched_once_the_signer_is_admitted() -> None:
    team = TeamBuilder.of("anna", "bert")
    network, anna, bert = linked_pair(team)
    promotion = team.invite("admin", TeamRank.ADMIN)
    invitation = team.invite("carl", by="admin")

    effects = bert.receive(anna, push([invitation]))
    assert not any(isinstance(effect, VerifyStatements) for effect in effects)

    anna.offer([invitation.encoded, promotion.encoded])
    network.settle()
    assert bert.has(invitation)


@pytest.mark.full
def test_roster_too_large_for_one_request_is_transferred_in_bounded_pages() -> None:
    team = TeamBuilder.of("anna", "bert")
    shared = list(team.statements)
    team.invite("admin", TeamRank.ADMIN)
    team.statements += flood_invitations(team, "admin", MAX_QUERY_IDS + 100)
    network = TeamNetwork(team)
    anna = network.start("anna")
    bert = network.start("bert", shared)

    network.link(anna, bert)
    network.settle()

    assert len(bert.machine.roster.retained) == len(team.statements)
    pages = [
        effect.frame.statements
        for effect in anna.effects
        if isinstance(effect, SendOverLinks)
        and isinstance(effect.frame, RosterStatements)
    ]
    assert all(sum(map(len, page)) <= PAGE_BYTES for page in pages)


def test_statement_by_an_unknown_signer_applies_if_a_removal_lists_it_as_valid() -> (
    None
):
    """
    The statement that admitted an admin is missing, but the admin's removal lists one
    of their invitations as still valid. That invitation must be fetched and applied.
    """
    team = TeamBuilder.of("anna", "bert")
    shared = list(team.statements)
    team.invite("admin", TeamRank.ADMIN)
    invitation = team.invite("carl", by="admin")
    removal = team.remove("admin")
    network = TeamNetwork(team)
    bert = network.start("bert", [*shared, removal])
    assert bert.machine.roster.missing == {invitation.id}

    network.link(network.start("anna", [*shared, removal, invitation]), bert)
    network.settle()

    assert team.device("carl") in bert.machine.roster.devices


# --- Evidence -------------------------------------------------------------------------


def test_device_can_prove_membership_after_inviter_is_removed_and_owner_changes() -> (
    None
):
    team = FakeTeam()
    admin = team.invite(team.owner, TeamRank.ADMIN)
    member = team.invite(admin, TeamRank.MEMBER)
    laptop = team.new_device(member)
    team.list_devices([member, laptop])
    team.grant(team.owner, admin.person, None)
    heir = team.invite(team.owner, TeamRank.MEMBER)
    for _ in range(20):
        team.invite(team.owner, TeamRank.MEMBER)
    team.grant(None, heir.person, TeamRank.OWNER, [heir])

    evidence = RosterSnapshot(team.roster(), DEFAULT_LIMITS).evidence_for(laptop.device)

    parsed = [RosterStatement.parse(team.team, encoded) for encoded in evidence]
    assert evaluate(team.team, parsed).devices[laptop.device] == member.person
    assert len(evidence) <= 6


@pytest.mark.promise("removal")
@pytest.mark.parametrize("seed", range(3))
def test_device_that_catches_up_never_acts_on_a_removed_admins_statements(
    seed: int,
) -> None:
    """Statements are fetched by hash, so some forgeries precede the admin's removal."""
    team = TeamBuilder.of("anna", "bert", "carl", admins=["bert"])
    network = TeamNetwork(team, seed)
    carl = network.start("carl")
    body = team.forge_removal("carl", by="bert", view=team.roster).body
    team.remove("bert")
    for number in range(10 * seed, 10 * seed + 10):
        forged = replace(body, number=number)
        team.statements.append(
            RosterStatement.sign(team.team, team.identities["bert"], forged)
        )

    network.link(carl, network.start("anna"))
    network.settle()

    assert carl.machine.roster == team.roster


def test_device_learns_from_a_peer_that_its_invitation_was_undone() -> None:
    team = TeamBuilder.of("anna", "admin", admins=["admin"])
    before = team.roster
    team.invite("carl", by="admin")
    network = TeamNetwork(team)
    carl = network.start("carl")
    team.remove("admin", view=before)

    carl.offer(network.start("anna").machine.evidence_for(team.device("carl")))
    network.settle()

    assert carl.machine.is_removed


# --- Hostile input --------------------------------------------------------------------


def test_forged_statement_closes_the_link_without_losing_other_input() -> None:
    team = TeamBuilder.of("anna", "bert")
    network, anna, bert = linked_pair(team)
    invitation = team.invite("carl")
    forged = invitation.encoded[:-1] + b"\1"

    bert.receive(anna, RosterStatements(statements=(forged,)))
    bert.offer([invitation.encoded])
    network.settle()

    assert CloseLink(team.device("anna"), "error") in bert.effects
    assert bert.has(invitation)


def sign_unreadable(team: TeamBuilder, signer: str, body: list[object]) -> bytes:
    """Sign a statement whose body only a later version could have written."""
    payload = msgpack.encode(body)
    key = team.device(signer)
    message = b"gossipchat roster statement 1\0" + team.team.id + key + payload
    return key + team.identities[signer].sign(message) + payload


@pytest.mark.parametrize("addition", ["kind", "field"])
def test_statement_from_a_newer_version_causes_a_warning_but_blocks_no_removal(
    addition: str,
) -> None:
    """A grant with an unknown field does not apply, since the field may restrict it."""
    team = TeamBuilder.of("anna", "bert", "carl")
    network, anna, bert = linked_pair(team)
    removal = team.remove("carl")
    grant = msgpack.decode(msgpack.encode(team.invite("dora").body))
    body = [99, *grant[1:]] if addition == "kind" else [*grant, "expires tomorrow"]
    unreadable = sign_unreadable(team, "anna", body)

    bert.receive(anna, RosterStatements(statements=(unreadable, removal.encoded)))
    network.settle()

    assert set(bert.machine.roster.devices) == {
        team.device("anna"),
        team.device("bert"),
    }
    assert bert.peers == [anna]
    (warning,) = team_warnings(bert.machine)
    assert team.device("anna").hex()[:8] in warning.detail
    assert warning.kind.code == "roster_unreadable"


def test_warning_of_an_unreadable_statement_ends_when_its_signer_is_removed() -> None:
    team = TeamBuilder.of("anna", "bert", "carl")
    network, anna, bert = linked_pair(team)
    unreadable = sign_unreadable(team, "carl", [99])
    bert.offer([unreadable])
    network.settle()
    assert list(team_warnings(bert.machine))

    anna.add(team.remove("carl"))
    network.settle()
    bert.offer([unreadable])
    network.settle()

    assert not list(team_warnings(bert.machine))


def test_flood_from_unadmitted_peers_is_limited_and_does_not_block_a_removal() -> None:
    team = TeamBuilder.of("anna", "bert", "carl")
    network, anna, bert = linked_pair(team)
    removal = team.remove("carl")
    junk = team.device("anna") + bytes(200)

    offers = [bert.offer([junk]) for _ in range(3 * MAX_OFFERS)]
    bert.receive(anna, push([removal]))
    network.settle()

    assert sum(bert.outcomes[offer] is None for offer in offers) == MAX_OFFERS + 1
    assert bert.has(removal)


def test_large_offers_from_strangers_are_verified_one_by_one_and_limited_in_size() -> (
    None
):
    team = TeamBuilder.of("anna", "bert")
    network, _, bert = linked_pair(team)
    bert.effects.clear()
    junk = team.device("anna") + bytes(MAX_OFFER_BYTES // 4)

    offers = [bert.offer([junk]) for _ in range(8)]
    network.settle()

    tasks = [
        effect.task for effect in bert.effects if isinstance(effect, VerifyStatements)
    ]
    accepted = [offer for offer in offers if bert.outcomes[offer] is None]
    assert 1 < len(accepted) < len(offers)
    assert [len(task.received) for task in tasks] == [1] * len(accepted)


def test_verification_tasks_stay_small_during_a_flood_of_statements() -> None:
    team = TeamBuilder.of("anna", "bert")
    network, anna, bert = linked_pair(team)

    for statement in flood_device_lists(team, "bert", 200):
        anna.receive(bert, push([statement]))
    network.run(0.06)

    tasks = [
        effect.task for effect in anna.effects if isinstance(effect, VerifyStatements)
    ]
    assert len(tasks) == 2
    *small, large = tasks[-1].received
    assert sum(received.size for received in small) <= SMALL_BYTES
    assert len(large.statements) == 1


@pytest.mark.promise("team-members")
def test_statement_flood_from_the_devices_of_one_person_does_not_block_others() -> None:
    team = TeamBuilder.of("anna", "bert", "carl")
    phones = [f"phone{number}" for number in range(MAX_LARGE_ITEMS - 1)]
    for phone in phones:
        team.link(phone, to="carl")
    network, anna, bert = linked_pair(team)
    flood = push(flood_device_lists(team, "carl", 40))
    honest = flood_invitations(team, "anna", 40)
    attackers = [network.start(name) for name in ("carl", *phones)]
    for attacker in attackers:
        network.link(attacker, bert)

    for attacker in attackers * 2:
        bert.receive(attacker, flood)
    effects = bert.receive(anna, push(honest))

    assert bert.counts["dropped.statements_busy"] == 2 * len(attackers) - 2
    assert Count("dropped.statements_busy") not in effects


def test_burst_of_roster_queries_is_coalesced_into_two_responses() -> None:
    team = TeamBuilder.of("anna", "bert")
    network, anna, bert = linked_pair(team)
    anna.effects.clear()

    for _ in range(100):
        anna.receive(bert, RosterQuery(after=FIRST_ID, through=LAST_ID, held=b""))
    network.settle()

    assert sum(isinstance(effect, SendOverLinks) for effect in anna.effects) == 2


# --- Budgets --------------------------------------------------------------------------


@pytest.mark.promise("team-members")
def test_statement_floods_by_lower_or_equal_ranks_do_not_evict_any_removal() -> None:
    team = TeamBuilder.of("anna", "good", "bad", "x", "y", "z", admins=["good", "bad"])
    team.invite("v", by="good")
    team.invite("w", by="bad")
    team.link("y2", to="y")
    removals = [
        team.remove("x"),
        team.remove("v", by="good"),
        team.remove("w", by="bad"),
        team.unlink("y2", by="y"),
    ]
    flood = flood_invitations(team, "bad", 60) + flood_device_lists(team, "z", 60)

    roster, dropped = evaluate_within(team.team, team.statements + flood, SMALL_LIMITS)

    assert dropped > 80
    assert all(removal.id in roster.counting for removal in removals)
    assert sum(map(size_of, roster.retained.values())) <= 3 * 40_000


@pytest.mark.promise("removal")
def test_statements_by_a_removed_admin_do_not_use_up_the_memory_budget_for_admins() -> (
    None
):
    team = TeamBuilder.of("anna", "good", "bad", admins=["good", "bad"])
    flood = flood_invitations(team, "bad", 60)
    team.remove("bad")
    honest = flood_invitations(team, "good", 12)

    statements = [*team.statements, *flood, *honest]
    roster, dropped = evaluate_within(team.team, statements, SMALL_LIMITS)

    assert dropped > 0
    assert all(statement.id in roster.counting for statement in honest)


@pytest.mark.full
@pytest.mark.parametrize("seed", range(10))
def test_devices_that_got_different_parts_of_a_roster_flood_still_converge(
    seed: int,
) -> None:
    team = TeamBuilder.of("anna", "bert", "carl", "dora", admins=["bert", "carl"])
    flood = [
        *flood_invitations(team, "bert", 30),
        *flood_invitations(team, "carl", 30),
        *flood_device_lists(team, "dora", 30),
    ]
    network = TeamNetwork(team, seed, SMALL_LIMITS)
    devices = [
        network.start(name, team.statements + Random(f"{seed}{name}").sample(flood, 40))
        for name in team.identities
    ]

    network.link(*devices)
    network.settle()

    assert len({device.machine.digest for device in devices}) == 1
    assert devices[0].machine.memory_usage()[0].used <= 3 * 40_000


def test_roster_is_nearly_full_while_a_removal_still_fits() -> None:
    team = TeamBuilder.of("anna", "evil", admins=["evil"])
    network = TeamNetwork(team, limits=SMALL_LIMITS)
    anna = network.start("anna")
    for number in range(100):
        if anna.machine.is_nearly_full:
            break
        anna.add(team.invite(f"person{number}"))
        network.settle()

    anna.add(team.remove("evil"))
    network.settle()

    assert len(anna.outcomes) > 5
    assert set(anna.outcomes.values()) == {None}


def test_local_statement_that_exceeds_the_memory_budget_is_rejected() -> None:
    team = TeamBuilder.of("anna")
    network = TeamNetwork(team, limits={**DEFAULT_LIMITS, StatementClass.OWNER: 100})
    anna = network.start("anna")

    request = anna.add(team.invite("bert"))
    network.settle()

    assert "no room" in str(anna.outcomes[request])


@pytest.mark.promise("admins")
def test_roster_change_is_rejected_if_it_would_evict_changes_by_the_same_signer() -> (
    None
):
    """
    The memory budget for the owner's statements is full. Storing her new removal would
    evict one of her invitations, so the removal is rejected instead.
    """
    team = TeamBuilder.of("anna", "bert", "carl", "dora")
    full = sum(map(size_of, team.statements[1:]))
    network = TeamNetwork(team, limits={**DEFAULT_LIMITS, StatementClass.OWNER: full})
    anna = network.start("anna")

    request = anna.add(team.remove("dora"))
    network.settle()

    assert "no room" in str(anna.outcomes[request])
    assert len(anna.machine.roster.people) == 4


def test_statement_flood_by_another_admin_is_evicted_to_store_a_local_removal() -> None:
    team = TeamBuilder.of("anna", "bert", "carl", "evil", admins=["bert", "evil"])
    flood = flood_invitations(team, "evil", 30)
    network = TeamNetwork(team, limits=SMALL_LIMITS)
    bert = network.start("bert", [*team.statements, *flood])

    request = bert.add(team.remove("carl", by="bert"))
    network.settle()

    assert bert.outcomes[request] is None


@pytest.mark.parametrize("seed", range(3))
def test_logs_of_a_new_link_are_fetched_only_once_the_whole_roster_has_arrived(
    seed: int,
) -> None:
    team = TeamBuilder.of("anna", "bert")
    outdated = list(team.statements)
    team.invite("carl", TeamRank.ADMIN)
    team.invite("dora", by="carl")
    team.link("phone", to="dora")
    network = TeamNetwork(team, seed)
    anna = network.start("anna")
    bert = network.start("bert", outdated)

    network.link(anna, bert)
    network.settle()

    steps = [e for e in bert.effects if isinstance(e, PauseFetching | RosterChanged)]
    assert steps[0] == PauseFetching(peer=anna.machine.device, is_paused=True)
    assert steps[-1] == PauseFetching(peer=anna.machine.device, is_paused=False)
    assert PauseFetching(peer=bert.machine.device, is_paused=False) in anna.effects


def test_roster_that_keeps_changing_does_not_pause_a_new_link_forever() -> None:
    team = TeamBuilder.of("anna", "bert")
    network = TeamNetwork(team)
    anna = network.start("anna")
    bert = network.start("bert")
    anna.handle(LinkMade(bert.machine.device))

    for number in range(MAX_FIRST_PASSES + 1):
        anna.receive(bert, RosterDigest(digest=bytes([number]) * 32))
        anna.receive(bert, RosterStatements(statements=(), through=LAST_ID))
        network.run(1)

    assert PauseFetching(peer=bert.machine.device, is_paused=False) in anna.effects


def test_full_roster_keeps_the_latest_statements_of_the_recovery_key() -> None:
    team = FakeTeam()
    for _ in range(40):
        latest = team.grant(None, team.owner.person, TeamRank.OWNER, [team.owner])
    limits = dict.fromkeys(StatementClass, 3 * size_of(latest))

    roster, _ = evaluate_within(team.team, team.statements, limits)

    assert roster.people[team.owner.person].grant == latest.id
    assert len(roster.retained) < 40
