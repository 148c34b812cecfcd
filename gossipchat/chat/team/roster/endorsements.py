"""
Keep a removed key from vouching for new devices.

A removed key can still sign endorsements, and an admin could list the resulting device
as its person's. Its earlier endorsements have to stay valid, because a new laptop is
endorsed by the one that it replaces. A removal therefore names those that it keeps.
"""

from collections import defaultdict
from collections.abc import Iterable
from itertools import pairwise

from msgspec.structs import replace

from gossipchat.base.types import AuthorKey
from gossipchat.chat.team.roster.statements import (
    DeviceList,
    DeviceProof,
    FormerDevice,
    PersonDevice,
    RosterGrant,
)

MAX_ENDORSED = 256
"""Maximum number of endorsements that a removal names for one device. With more, it
keeps them all, so that nobody can make their own removal too large to sign."""


class RemovedKeys:
    """The limits that some removals put on the proofs of devices."""

    def __init__(self) -> None:
        self._endorsed: dict[PersonDevice, set[AuthorKey]] = {}
        self._accepted: dict[PersonDevice, set[AuthorKey]] = defaultdict(set)
        self._lost_hosts: dict[PersonDevice, set[AuthorKey | None]] = {}
        self._unlinked: set[PersonDevice] = set()

    def accept(self, grant: RosterGrant) -> None:
        """Exempt the endorsements in a grant from the removals that are added later."""
        for proof in (*grant.devices, *(record.proof for record in grant.former)):
            for endorser, device in pairwise(proof.chain):
                self._accepted[proof.person, endorser].add(device)
        for record in grant.former:
            pair = (record.proof.person, record.proof.device)
            self._accepted[pair].update(record.endorsed or ())

    def add(self, record: FormerDevice, spared: Iterable[AuthorKey] = ()) -> None:
        """Apply a removal, except to the endorsements of the ``spared`` keys."""
        pair = (record.proof.person, record.proof.device)
        if record.is_host_removed:
            self._lost_hosts.setdefault(pair, set()).add(record.proof.host)
        if record.is_final and record.endorsed is not None:
            kept = self._accepted[pair].union(record.endorsed, spared)
            self._endorsed[pair] = kept & self._endorsed.get(pair, kept)

    def add_list(self, body: DeviceList) -> None:
        """Apply a person's removals of their own devices, except to the signer."""
        signer = body.devices[0]
        steps = list(pairwise(signer.chain))
        for record in body.former:
            proof = record.proof
            if proof.person == body.person and proof.device != signer.device:
                spared = [key for endorser, key in steps if endorser == proof.device]
                self.add(record, spared)
                if record.is_removed:
                    self._unlinked.add((body.person, proof.device))

    def has_late_endorsement(self, proof: DeviceProof) -> bool:
        """Return whether a proof needs an endorsement that a removal did not keep."""
        person = proof.person
        return any(
            device not in self._endorsed.get((person, endorser), (device,))
            for endorser, device in pairwise(proof.chain)
        )

    def rejects(self, proof: DeviceProof) -> bool:
        """Return whether a device was unlinked, endorsed too late or left its host."""
        pair = (proof.person, proof.device)
        hosts = self._lost_hosts.get(pair)
        has_moved = hosts is not None and hosts != {proof.host}
        return pair in self._unlinked or has_moved or self.has_late_endorsement(proof)


def keeping_endorsements(
    records: Iterable[FormerDevice], proofs: Iterable[DeviceProof]
) -> list[FormerDevice]:
    """
    Make the records of former devices keep the endorsements in some proofs.

    A person who has never had a computer keeps all endorsements when their host is
    removed. An admin may be approving their first computer at that moment, and they
    would lose their identity with it. Admins can sign in as such a person anyway.
    """
    endorsed = defaultdict(set)
    has_had_computer = set()
    for proof in proofs:
        if proof.host is None:
            has_had_computer.add(proof.first)
        for endorser, device in pairwise(proof.chain):
            endorsed[proof.first, endorser].add(device)
    completed = []
    for record in records:
        keys = endorsed[record.proof.first, record.proof.device]
        is_exempt = (
            record.is_host_removed and record.proof.first not in has_had_computer
        )
        keeps_all = is_exempt or len(keys) > MAX_ENDORSED
        kept = None if keeps_all else tuple(sorted(keys))
        completed.append(replace(record, endorsed=kept))
    return completed
