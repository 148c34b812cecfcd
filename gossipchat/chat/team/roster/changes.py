"""Build the signed statements that change a roster's people, roles and devices."""

from collections.abc import Collection, Sequence
from typing import TypeVar

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.team.roster.endorsements import keeping_endorsements
from gossipchat.chat.team.roster.evaluation import (
    TeamRoster,
    evaluate,
    select_within_limits,
)
from gossipchat.chat.team.roster.statements import (
    HEADER_BYTES,
    MAX_NUMBER,
    MAX_RATIFIED,
    MAX_STATEMENT_BYTES,
    DeviceList,
    DeviceProof,
    FormerDevice,
    RosterGrant,
    RosterStatement,
    StatementId,
    TeamRank,
)
from gossipchat.cluster.log.chains import CutoffTip, TipsByDevice, appointment_cutoffs

_Body = TypeVar("_Body", RosterGrant, DeviceList)

_ARRAY_GROWTH = 4
"""The most bytes by which the header of an array grows as items are added."""


class CutoffsTooLargeError(RefusedError):
    """The former devices and cutoff tips of a change do not fit in one statement."""

    def __init__(self, discarded_entries: int) -> None:
        super().__init__(
            "this change affects too many current, former or restored devices to keep"
            f" all of their history, and would discard up to {discarded_entries:,}"
            " messages"
        )


def statements_to_review(
    roster: TeamRoster,
    person: PersonId,
    rank: TeamRank,
    discard: Collection[StatementId] = (),
) -> list[RosterStatement]:
    """
    Return the earlier statements to review before a person's role is changed.

    These statements lose their authority with the change, unless the new grant lists
    them as approved. An example is an invitation signed by an admin who is being
    removed.

    Show them to the user. If the user rejects any, call this again, because discarding
    a thief's grant can restore statements that an earlier grant approved. Pass the IDs
    in the final list to ``sign_grant``.

    Args:
        roster: The current roster.
        person: The person whose grant will be replaced or removed.
        rank: The signer's rank. If it is the root, the current owner is replaced too.
        discard: The statements that the user has rejected so far.
    """
    if discard:
        roster = roster_without(roster, discard)
    affected = {person}
    if rank is TeamRank.ROOT:
        affected.update(_owners(roster))
    ending = {roster.people[key].grant for key in affected if key in roster.people}
    # A grant stops ratifying other statements when it is superseded or its signer is
    # deposed. Those statements are therefore reviewed again, so that the new grant can
    # ratify them instead.
    ratified_before = {
        ratified
        for ratifier in _ratifiers(roster)
        if ratifier.rank <= rank
        and (ratifier.person == person or rank is TeamRank.ROOT)
        for ratified in ratifier.ratified
    }
    return [
        statement
        for statement in roster.counting.values()
        if statement.body.authority in ending
        or statement.id in ratified_before
        or (
            isinstance(statement.body, DeviceList) and statement.body.person in affected
        )
    ]


def sign_grant(
    roster: TeamRoster,
    key: Ed25519PrivateKey,
    *,
    signer: PersonId | None,
    person: PersonId,
    role: TeamRank | None,
    keep: Collection[StatementId],
    devices: Sequence[DeviceProof] = (),
    tips: TipsByDevice | None = None,
    handle: str = "",
    team_name: str = "",
    terms: bytes = b"",
    may_truncate: bool = False,
    keep_sign_ins: Collection[AuthorKey] = (),
) -> RosterStatement:
    """
    Sign a statement that admits a person, changes their role or removes them.

    To stay in the team after transferring ownership, the owner first signs a lower role
    for themselves. That statement takes effect when the root names another owner and
    lists the statement as approved.

    Args:
        roster: The current roster.
        key: The key of the signer's primary device, or a root key.
        signer: The person who signs, or None for the root.
        person: The person whom the statement is about.
        role: The person's new role, or None to remove them.
        keep: The statements from ``statements_to_review`` that the user approved.
            Any others are discarded, including those that arrived during the review.
        devices: The person's devices from now on, starting with the primary device.
            Their other devices are removed. This is empty for a removal and in a room.
        tips: The last valid log entries of each device that this change removes, or
            whose person it demotes.
        handle: The handle of a new person. Anyone else keeps the one that they have.
        team_name: The name of a new team. Later grants by the root repeat it.
        terms: In a room, the encoded ``RoomTerms``.
        may_truncate: Whether to leave out cutoff tips that do not fit, which discards
            the entries that they cover.
        keep_sign_ins: The removed devices whose sign-ins on hosts stay valid.

    Raises:
        CutoffsTooLargeError: The tips do not fit, and ``may_truncate`` is False.
        UsageError: The change is invalid, exceeds a limit, or would not take effect.
    """
    tips = tips or {}
    rank = TeamRank.ROOT if signer is None else _role_of(roster, signer)
    is_stepping_down = signer == person and rank is TeamRank.OWNER
    approved = roster
    if not is_stepping_down:
        approved = approved_roster(roster, person, rank, keep)
    admission, number = _next_version(roster, person, rank, role)
    body = RosterGrant(
        authority=None if signer is None else roster.people[signer].grant,
        rank=rank,
        person=person,
        role=role,
        admission=admission,
        number=number,
        replaces=_ids_in_force(roster, person),
        devices=tuple(devices),
        ratified=() if is_stepping_down else _choose_ratified(approved, person, rank),
        handle=_handle_of(roster, person, role) or handle,
        team_name=_team_name_in_grant(roster, rank, team_name),
        terms=terms,
        cutoffs=_demotion_cutoffs(roster, person, role, tips),
        seen_list=_latest_list_number(roster, devices),
    )

    # Evaluating a draft finds the indirect losses too, such as the devices that lose
    # their host, and those of people whose invitations are discarded.
    draft = RosterStatement.sign(roster.team, key, body)
    outcome = evaluate(roster.team, [*roster.retained.values(), draft])
    if draft.id not in outcome.counting:
        raise RefusedError(
            "this device cannot change the roster; use the primary device"
        )
    if not is_stepping_down:
        _require_effect(outcome, draft)
    if signer is not None:
        _require_own_lists(roster, outcome, signer)

    targets = {person, *_owners(roster)} if signer is None else {person}
    former = _departed_devices(roster, outcome, targets, tips)
    former += _lapsed_records(approved, _without_device_lists(outcome, person))
    if not former:
        _require_space(roster, draft)
        return draft

    proofs = [*roster.proofs, *approved.proofs, *devices]
    former = keeping_endorsements(former, proofs)
    former = _keeping_sign_ins(former, keep_sign_ins)
    body = _with_former(body, former, may_truncate=may_truncate)
    statement = RosterStatement.sign(roster.team, key, body)
    _require_space(roster, statement)
    if not is_stepping_down:
        # Check the final statement as well. At the largest statement number, conflicts
        # are decided by hash, and its hash differs from the draft's.
        outcome = evaluate(roster.team, [*roster.retained.values(), statement])
        _require_effect(outcome, statement)
    return statement


def sign_device_list(
    roster: TeamRoster,
    key: Ed25519PrivateKey,
    *,
    person: PersonId,
    devices: Sequence[DeviceProof],
    tips: TipsByDevice | None = None,
    leaving: Sequence[CutoffTip] | None = None,
    may_truncate: bool = False,
    keep_sign_ins: Collection[AuthorKey] = (),
) -> RosterStatement:
    """
    Link or remove other devices, as a person's primary device.

    Args:
        roster: The current roster.
        key: The key of the person's primary device.
        person: The person whose devices change.
        devices: The person's devices from now on, starting with the primary device.
        tips: The last valid log entries of each device that this change removes.
        leaving: If not None, the statement also asks for the person's removal. See
            ``DeviceList``.
        may_truncate: As for ``sign_grant``.
        keep_sign_ins: As for ``sign_grant``.

    Raises:
        CutoffsTooLargeError: The tips do not fit, and ``may_truncate`` is False.
        UsageError: The change is invalid, exceeds a limit, or would not take effect.
    """
    _role_of(roster, person)
    remaining = {proof.device for proof in devices}
    former = [
        _record_of(proof, tips or {}, is_removed=True)
        for proof in roster.people[person].devices
        if proof.device not in remaining
    ]
    unlinked = {record.proof.device for record in former}
    former += [
        _record_of(proof, tips or {}, is_removed=False)
        for listed in roster.people.values()
        for proof in listed.devices
        if proof.host in unlinked
    ]
    former = _noting_removed_hosts(former)
    former = keeping_endorsements(former, [*roster.proofs, *devices])
    body = DeviceList(
        authority=roster.people[person].grant,
        person=person,
        number=_increment(_latest_list_number(roster, devices)),
        replaces=_ids_in_force(roster, person),
        devices=tuple(devices),
        leaving=None if leaving is None else tuple(leaving),
    )
    former = _keeping_sign_ins(former, keep_sign_ins)
    body = _with_former(body, former, may_truncate=may_truncate)
    statement = RosterStatement.sign(roster.team, key, body)
    _require_space(roster, statement)
    outcome = evaluate(roster.team, [*roster.retained.values(), statement])
    _require_effect(outcome, statement)
    return statement


def approved_roster(
    roster: TeamRoster, person: PersonId, rank: TeamRank, keep: Collection[StatementId]
) -> TeamRoster:
    """
    Return the roster as it would be without the earlier changes that a user rejected.

    Before a person's role or primary device changes, the user reviews the statements
    that the change affects. Those that are not in ``keep`` are left out.
    """
    while True:
        review = statements_to_review(roster, person, rank)
        discard = {statement.id for statement in review}.difference(keep)
        if not discard:
            return roster
        roster = roster_without(roster, discard)


def roster_without(roster: TeamRoster, discard: Collection[StatementId]) -> TeamRoster:
    """Return the roster as it would be if some statements had never been signed."""
    remaining = roster.retained.keys() - set(discard)
    return evaluate(roster.team, [roster.retained[key] for key in remaining])


def _team_name_in_grant(roster: TeamRoster, rank: TeamRank, new_name: str) -> str:
    """Return the team's name if the root signs the grant, or else an empty string."""
    if rank is not TeamRank.ROOT:
        return ""
    return new_name or roster.name


def _handle_of(roster: TeamRoster, person: PersonId, role: TeamRank | None) -> str:
    """Return the handle that a new grant has to repeat, if there is one."""
    if person in roster.people:
        return roster.people[person].handle
    earlier = roster.in_force.get(person, ())
    if role is None and earlier and isinstance(earlier[0].body, RosterGrant):
        return earlier[0].body.handle
    return ""


def _demotion_cutoffs(
    roster: TeamRoster, person: PersonId, role: TeamRank | None, tips: TipsByDevice
) -> dict[AuthorKey, tuple[CutoffTip, ...]]:
    """Return where a person's authority as an admin ends, if ``role`` ends it."""
    current = roster.people.get(person)
    if current is None or role is not TeamRank.MEMBER or current.role is role:
        return {}
    if roster.team.signers is not None:
        return appointment_cutoffs(tips)  # A room's roster lists no devices.
    covered: dict[AuthorKey, Sequence[CutoffTip]] = {
        device: former.tips
        for (owner, device), former in roster.former_devices.items()
        if owner == person
    }
    for proof in current.devices:
        covered[proof.device] = tips.get(proof.device, ())
    return appointment_cutoffs(covered)


def _role_of(roster: TeamRoster, person: PersonId) -> TeamRank:
    if person not in roster.people:
        raise RefusedError(f"person {person} is not on the roster")
    return roster.people[person].role


def _owners(roster: TeamRoster) -> list[PersonId]:
    return [
        key for key, person in roster.people.items() if person.role is TeamRank.OWNER
    ]


def _ratifiers(roster: TeamRoster) -> list[RosterGrant]:
    """
    Return the grants whose approval can keep other statements valid.

    These are the grant that appointed the owner, and the grants that the owner signed
    and that are still in effect.
    """
    owner_grants = {roster.people[key].grant for key in _owners(roster)}
    return [
        statement.body
        for statements in roster.in_force.values()
        for statement in statements
        if isinstance(statement.body, RosterGrant)
        and (statement.id in owner_grants or statement.body.authority in owner_grants)
    ]


def _ids_in_force(roster: TeamRoster, person: PersonId) -> tuple[StatementId, ...]:
    return tuple(statement.id for statement in roster.in_force.get(person, ()))


def _latest_list_number(roster: TeamRoster, devices: Sequence[DeviceProof]) -> int:
    """Return the highest number of a device list by the first of a person's devices."""
    if not devices:
        return 0
    person = roster.people.get(devices[0].person)
    role = TeamRank.MEMBER if person is None else person.role
    # A signer without authority over the person could otherwise use up the numbers.
    bodies = [
        item.body
        for item in roster.retained.values()
        if isinstance(item.body, DeviceList)
        or (item.id in roster.counting and item.body.rank > role)
    ]
    numbers = (
        body.number if isinstance(body, DeviceList) else body.seen_list
        for body in bodies
        if body.devices and body.devices[0] == devices[0]
    )
    return max(numbers, default=0)


def _increment(number: int) -> int:
    # A removal wins regardless of its number, so it still works at the limit.
    return min(number + 1, MAX_NUMBER)


def _next_version(
    roster: TeamRoster, person: PersonId, rank: TeamRank, role: TeamRank | None
) -> tuple[int, int]:
    """
    Return the ``admission`` and ``number`` fields for a new grant.

    The values make it win over the competing grants that were signed at this rank.
    """
    rivals = [
        statement.body
        for statement in roster.counting.values()
        if isinstance(statement.body, RosterGrant)
        and statement.body.rank is rank
        and (rank is TeamRank.ROOT or _competes(roster, statement.body, person))
    ]
    if not rivals:
        return 0, 0
    admission = max(rival.admission for rival in rivals)
    latest = [rival for rival in rivals if rival.admission == admission]
    if role is not None and any(rival.role is None for rival in latest):
        if roster.team.signers is None:
            raise RefusedError(
                f"person {person} was removed; invite them as a new person"
            )
        return _increment(admission), 0
    return admission, _increment(max(rival.number for rival in latest))


def _competes(roster: TeamRoster, grant: RosterGrant, person: PersonId) -> bool:
    if grant.person != person:
        return False
    higher = [
        statement.id
        for statement in roster.in_force.get(person, ())
        if isinstance(statement.body, RosterGrant) and statement.body.rank > grant.rank
    ]
    return not higher or higher[-1] in grant.replaces


def _choose_ratified(
    roster: TeamRoster, person: PersonId, rank: TeamRank
) -> tuple[StatementId, ...]:
    # Device lists are not ratified, because the new grant lists the devices itself.
    ratified = {
        statement.id
        for statement in statements_to_review(roster, person, rank)
        if isinstance(statement.body, RosterGrant)
    }
    if len(ratified) > MAX_RATIFIED:
        raise RefusedError(
            f"this role change or removal would reapprove {len(ratified)} earlier "
            f"membership changes, but the limit is {MAX_RATIFIED}; "
            f"discard at least {len(ratified) - MAX_RATIFIED} of them"
        )
    return tuple(sorted(ratified))


def _require_effect(outcome: TeamRoster, statement: RosterStatement) -> None:
    person = statement.body.person
    if statement.id not in _ids_in_force(outcome, person):
        raise RefusedError(
            f"this device cannot make this change to person {person};"
            " ask someone with a higher role"
        )
    for proof in statement.body.devices:
        if outcome.devices.get(proof.device) != person:
            raise RefusedError(
                f"device {proof.device.hex()} was removed, was linked by a removed"
                " device, or belongs to someone else; it needs a new key"
            )


def _require_own_lists(before: TeamRoster, after: TeamRoster, signer: PersonId) -> None:
    """
    Refuse to discard a grant under which the signer's own device lists still apply.

    A grant has no authority over its signer's devices, so it could neither record their
    cutoffs nor repeat their removals.
    """
    grant = before.counting[before.people[signer].grant].body
    seen = grant.seen_list if isinstance(grant, RosterGrant) else 0
    for key in before.counting.keys() - after.counting.keys():
        body = before.counting[key].body
        is_own = isinstance(body, DeviceList) and body.person == signer
        if is_own and body.number > seen:
            raise RefusedError(
                "this would undo a change to your own devices;"
                " try again, and keep the changes that concern you"
            )


def _require_space(roster: TeamRoster, statement: RosterStatement) -> None:
    """
    Refuse a new statement if its signer has reached the limit on statements.

    It could otherwise displace one of the signer's earlier ones, such as a removal.
    """
    statements = [
        other
        for other in roster.retained.values()
        if other.body.authority == statement.body.authority
    ]
    statements.append(statement)
    if len(select_within_limits(statements)) < len(statements):
        raise RefusedError(
            "this device has reached its limit of roster changes;"
            " ask someone with a higher role to assign your role again"
        )


def _record_of(
    proof: DeviceProof, tips: TipsByDevice, *, is_removed: bool
) -> FormerDevice:
    cutoff_tips = tuple(tips.get(proof.device, ()))
    return FormerDevice(proof=proof, is_removed=is_removed, tips=cutoff_tips)


def _noting_removed_hosts(records: Sequence[FormerDevice]) -> list[FormerDevice]:
    removed = {each.proof.device for each in records if each.is_removed}
    return [
        replace(each, is_host_removed=each.proof.host in removed) for each in records
    ]


def _keeping_sign_ins(
    records: Sequence[FormerDevice], devices: Collection[AuthorKey]
) -> list[FormerDevice]:
    return [
        replace(each, keeps_sign_ins=True) if each.proof.device in devices else each
        for each in records
    ]


def _departed_devices(
    before: TeamRoster,
    after: TeamRoster,
    targets: Collection[PersonId],
    tips: TipsByDevice,
) -> list[FormerDevice]:
    """Describe the devices that a change takes off the roster, removed ones first."""
    departed = [
        _record_of(proof, tips, is_removed=key in targets)
        for key, person in before.people.items()
        for proof in person.devices
        if after.devices.get(proof.device) != key
    ]
    return sorted(
        _noting_removed_hosts(departed), key=lambda former: not former.is_removed
    )


def _without_device_lists(roster: TeamRoster, person: PersonId) -> TeamRoster:
    """Leave out a person's lists, which last only as long as their primary device."""
    lists = [
        item.id
        for item in roster.counting.values()
        if isinstance(item.body, DeviceList) and item.body.person == person
    ]
    return roster_without(roster, lists) if lists else roster


def _lapsed_records(before: TeamRoster, after: TeamRoster) -> list[FormerDevice]:
    """
    Return the records of former devices that a change would lose or alter.

    The new grant has to repeat these records to preserve them. Each cutoff gets a
    record of its own, because a single record with all of the tips would cover more.
    """
    records = []
    for pair, former in before.former_devices.items():
        person, device = pair
        cutoffs = before.cutoffs[pair]
        is_kept = (
            after.former_devices.get(pair) == former and after.cutoffs[pair] == cutoffs
        )
        if not is_kept and after.devices.get(device) != person:
            for tips in sorted(sorted(cutoff) for cutoff in cutoffs):
                records.append(replace(former, tips=tuple(tips)))
    return records


def _with_former(
    body: _Body, records: Sequence[FormerDevice], *, may_truncate: bool
) -> _Body:
    """
    Add the records of former devices to a statement, as far as they fit.

    Truncation has to be possible, or a person could create so many devices or feeds
    that their removal would be too large to sign.
    """
    space = MAX_STATEMENT_BYTES - HEADER_BYTES - len(msgpack.encode(body))
    space -= _ARRAY_GROWTH
    fitting = _truncate(records, space)
    if fitting != tuple(records) and not may_truncate:
        raise CutoffsTooLargeError(_covered_by(records) - _covered_by(fitting))
    return replace(body, former=fitting)


def _truncate(records: Sequence[FormerDevice], space: int) -> tuple[FormerDevice, ...]:
    """
    Shorten the records of former devices to ``space`` bytes.

    The devices take turns, so that one with many feeds does not displace the others.
    """
    turns = sorted(
        (position, index)
        for index, record in enumerate(records)
        for position in range(len(record.tips) or 1)
    )
    tip_counts: dict[int, int] = {}
    for position, index in turns:
        record = records[index]
        if position == 0:
            with_first_tip = replace(record, tips=record.tips[:1])
            space -= len(msgpack.encode(with_first_tip)) + _ARRAY_GROWTH
        else:
            space -= len(msgpack.encode(record.tips[position]))
        if space < 0:
            break
        tip_counts[index] = position + 1
    # Keeping only some of a device's cutoffs would make more of its entries valid.
    incomplete = {record.proof for record in records[len(tip_counts) :]}
    return tuple(
        replace(records[index], tips=records[index].tips[:count])
        for index, count in tip_counts.items()
        if records[index].proof not in incomplete
    )


def _covered_by(records: Sequence[FormerDevice]) -> int:
    """Return an upper bound on the log entries that the records keep valid."""
    return sum(tip.seq for record in records for tip in record.tips)
