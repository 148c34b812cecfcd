"""
The member list as file transfers see it, and the choice of each file's replicas.
"""

from collections.abc import Iterator
from hashlib import sha256
from heapq import nlargest
from itertools import islice
from typing import Protocol

from gossipchat.base.types import AuthorKey
from gossipchat.chat.files.reference import FileId, FileRef


class MemberView(Protocol):
    """A live view of the member list, which routing provides."""

    @property
    def local(self) -> AuthorKey:
        """This node's key."""

    def is_live(self, key: AuthorKey) -> bool:
        """Return whether a member is alive or suspect."""

    def is_server(self, key: AuthorKey) -> bool:
        """Return whether a member is one of a team's servers."""

    def node_of(self, device: AuthorKey) -> AuthorKey:
        """Return the member that runs a device: its host, or the device itself."""

    def absence_of(self, key: AuthorKey, now: float) -> float:
        """
        Return the seconds since a member was last live, or infinity if it is unknown.
        """

    def storing_members(self) -> Iterator[AuthorKey]:
        """Iterate over the other live members that can store files."""


def is_uploaded_here(members: MemberView, file: FileRef) -> bool:
    """Return whether this node, or a device that it hosts, has uploaded a file."""
    return members.node_of(file.uploader) == members.local


def rank_members(members: MemberView, file: FileRef, count: int) -> list[AuthorKey]:
    """
    Return the best ``count`` live members to store a copy of a file, best first.

    This is rendezvous hashing (Thaler and Ravishankar, 1998). Nodes agree on the order
    without coordinating, and a member that comes or goes does not reorder the others.
    Servers come first, because they stay online while laptops sleep. The uploader and
    this node are omitted.
    """
    file_id = file.id
    uploader = members.node_of(file.uploader)
    others = (key for key in members.storing_members() if key != uploader)
    return nlargest(count, others, key=lambda key: _score(members, file_id, key))


def ranks_within(members: MemberView, file: FileRef, count: int) -> bool:
    """Return whether this node is among a file's top ``count`` replica candidates."""
    file_id = file.id
    our_score = _score(members, file_id, members.local)
    uploader = members.node_of(file.uploader)
    ahead = (
        key
        for key in members.storing_members()
        if key != uploader and _score(members, file_id, key) > our_score
    )
    return len(list(islice(ahead, count))) < count


def _score(members: MemberView, file_id: FileId, key: AuthorKey) -> tuple[bool, bytes]:
    return members.is_server(key), sha256(file_id + key).digest()
