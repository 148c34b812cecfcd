"""
Keep the messages that people wrote in a private room under a discarded statement.

Removing a device from the team can discard the invitation under which someone else has
written, or the cutoffs of a kick that it signed. Those people did nothing wrong, so
their messages must remain. But a node that was offline may never receive the discarded
statement, and nobody can be allowed to deliver it later.

Each member's device that has the statement therefore signs an *attestation*, which
names it and lists cutoff tips for its person. Every node shows the messages that any of
the current members' attestations cover, so no member can suppress what another has. An
attestation gives nobody a role or a key.
"""

from collections.abc import Iterator, Sequence

from msgspec import msgpack

from gossipchat.chat.core.room_roster import (
    RoomRoster,
    RoomStatement,
    RoomTerms,
    Standing,
)
from gossipchat.identity.person import PersonId
from gossipchat.identity.roster.statements import RosterGrant, StatementId, TeamRank
from gossipchat.log.chains import TipsByDevice, anchors_by_feed
from gossipchat.types import AuthorKey, batched

TIPS_PER_ATTESTATION = 800
"""Number of cutoff tips that fit in one statement."""


def needs_attestation(roster: RoomRoster, grant: RoomStatement) -> bool:
    """Return whether a discarded statement began or ended a grant's membership."""
    if grant.id in roster.roster.counting:
        return grant.membership in roster.lapsed_endings
    return grant.id in roster.with_discarded.roster.counting


def attestations_of(
    roster: RoomRoster, grant: RoomStatement, witness: RoomStatement, held: TipsByDevice
) -> Iterator[RosterGrant]:
    """
    Yield the bodies of the statements that attest to the messages under a grant.

    Args:
        roster: The room's members.
        grant: The statement that the messages' keys refer to.
        witness: The grant of the member who will sign.
        held: The cutoff tips that cover what this node has from the grant's person.
    """
    ending = roster.with_discarded.ending_for(grant)
    tips = held
    if ending is not None and ending.id in roster.statements:
        tips = roster.with_discarded.tips_in(ending)
    for device in held:
        # Even an empty attestation is needed, because it stops further messages.
        for part in list(batched(tips.get(device, ()), TIPS_PER_ATTESTATION)) or [()]:
            terms = RoomTerms(
                host=grant.terms.host,
                invitation=grant.id,
                cutoffs={device: part},
                is_attestation=True,
            )
            yield RosterGrant(
                authority=StatementId(witness.id),
                rank=TeamRank.ADMIN,  # As in a leave, this gives the signer no rights.
                person=grant.person,
                role=None,
                terms=msgpack.encode(terms),
            )


def unattested_standing(roster: RoomRoster, grant: RoomStatement) -> Standing:
    """Return the standing under a grant that no member has attested to."""
    if grant.id in roster.roster.counting or not needs_attestation(roster, grant):
        return roster.standing_of(grant)
    # The messages stay while the attestation is on its way, or if no member is left.
    standing = roster.with_discarded.standing_of(grant)
    return standing._replace(is_operator=False, demotion=None)


def attested_standing(
    roster: RoomRoster,
    device: AuthorKey,
    owner: PersonId,
    attestations: Sequence[RoomStatement],
) -> Standing:
    """
    Return a device's standing under a grant that members have attested to.

    Args:
        roster: The room's members.
        device: The device that has published keys under the grant.
        owner: The person whom the device belongs to.
        attestations: Those about the grant and about a person who uses the device.
    """
    # Anyone can invent an account on the device, which must not displace its owner.
    people = {each.person for each in attestations}
    person = owner if owner in people else min(people)
    if person in roster.members:
        return Standing(person=person, is_operator=False, cutoffs=None)
    tips = [tip for each in attestations for tip in each.terms.cutoffs.get(device, ())]
    latest = roster.decisions.get(person)
    ending = None if latest is None else roster.ending_for(latest)
    standing = Standing(
        person=person,
        is_operator=False,
        cutoffs={} if ending is None else roster.cutoffs_of(ending),
        attested=anchors_by_feed(device, tips),
    )
    grant = roster.statements.get(attestations[0].terms.invitation)
    if (
        grant is None
        or grant.person != person
        or grant.id not in roster.roster.counting
    ):
        return standing
    # An ordinary member must not be able to prolong an operator's authority.
    granted = roster.standing_of(grant)
    at_ending = {} if ending is None else roster.tips_in(ending)
    demotion = at_ending if granted.demotion is None else granted.demotion
    return standing._replace(is_operator=granted.is_operator, demotion=demotion)
