"""Determine who is or was an admin of a team, and where their authority ended."""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.statements import RosterGrant, StatementId, TeamRank
from gossipchat.cluster.log.chains import TipsByDevice

_ORDINARY_ROLES = (TeamRank.MEMBER, None)


class Appointment(NamedTuple):
    """A person's authority as an admin of a team or of a private room."""

    person: PersonId
    cutoffs: TipsByDevice | None = None
    """If the appointment has ended, the last entries that it still authorizes."""
    hosted: tuple[AuthorKey, ...] = ()
    """An admin's hosted devices, which cannot use the appointment."""


Admins = Mapping[bytes, Appointment]
"""The current and former appointments of admins and owners, by their grant's ID."""


def admins_of(roster: TeamRoster) -> Admins:
    """
    Return the appointments of a roster's current and former admins and owners.

    Only a demotion ends an appointment. A grant that changes an admin's devices
    continues it, and a removal has cutoffs of its own, which apply to every entry.
    """
    admins: dict[bytes, Appointment] = {}
    hosted: dict[PersonId, list[AuthorKey]] = {}
    # A host can have a key listed for someone else too, so only these proofs count.
    hosted_proofs = [proof for proof in roster.proofs if proof.host is not None]
    for proof in sorted(hosted_proofs, key=lambda proof: proof.device):
        hosted.setdefault(proof.person, []).append(proof.device)
    ever_appointed = {
        statement.body.person
        for statement in roster.counting.values()
        if isinstance(statement.body, RosterGrant)
        and statement.body.role not in _ORDINARY_ROLES
    }
    for person in sorted(ever_appointed & roster.in_force.keys()):
        cutoffs = None
        for id, grant in _history_of(person, roster):
            if grant.role is TeamRank.MEMBER:
                cutoffs = grant.cutoffs
            elif grant.role is None:
                # In a private room, the person may have been invited back since.
                cutoffs = None
            else:
                admins[id] = Appointment(
                    person=person, cutoffs=cutoffs, hosted=tuple(hosted.get(person, ()))
                )
    return admins


def _history_of(
    person: PersonId, roster: TeamRoster
) -> Iterator[tuple[StatementId, RosterGrant]]:
    """Yield the grants from an owner or the root that led to a person's role."""
    earlier: Iterable[StatementId] = [item.id for item in roster.in_force[person]]
    while grants := list(_grants_above_admins(earlier, person, roster)):
        # The statements in force are listed from the highest rank down, and each
        # replaces the one before it.
        id, grant = grants[-1]
        yield id, grant
        earlier = grant.replaces


def _grants_above_admins(
    ids: Iterable[StatementId], person: PersonId, roster: TeamRoster
) -> Iterator[tuple[StatementId, RosterGrant]]:
    # An admin's grant could claim to replace any earlier one, and so skip a demotion.
    for id in ids:
        if id not in roster.counting:
            continue
        grant = roster.counting[id].body
        if not isinstance(grant, RosterGrant) or grant.person != person:
            continue
        if grant.rank > TeamRank.ADMIN:
            yield id, grant
