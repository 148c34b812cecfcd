"""The API requests that run a handler on a member, and that find a key's owner."""

from typing import Annotated

from msgspec import Meta, field

from gossipchat.api.requests.base import Access, Result, SingleRequest
from gossipchat.api.requests.cluster import MAX_SECONDS, MemberName
from gossipchat.base.stability import Provisional, provisional


class ReplyInfo(Result, frozen=True, kw_only=True):
    """A handler's reply."""

    member: Provisional[str]
    """The member that ran the handler."""
    payload: Provisional[bytes]


@provisional
class RemoteCallRequest(
    SingleRequest[ReplyInfo], frozen=True, kw_only=True, tag="request"
):
    """
    Run a handler on one member, and return its reply.

    The target is ``member``, or the owner of ``key``, or else any responding member
    with the ``tags``. After the error ``refused``, no handler has run. After
    ``remote``, ``lost`` or ``timeout``, one may have.
    """

    access = Access.LOCAL
    member_name_fields = ("member",)

    name: Provisional[str]
    payload: Provisional[bytes] = b""
    """Up to 4 MiB, like the reply."""
    member: Provisional[MemberName | None] = None
    """The only member to ask. It excludes ``key`` and ``tags``."""
    key: Provisional[str | None] = None
    tags: Provisional[dict[str, str]] = field(default_factory=dict)
    """The exact values of the tags that the target must have."""
    timeout: Provisional[Annotated[float, Meta(gt=0, le=MAX_SECONDS)]] = 10.0
    """Seconds to wait for the reply."""
    retry: Provisional[bool] = False
    """Whether any candidate may run the handler, also twice at once."""
    callers: tuple[str, ...] = ()
    """The names of this node's handlers that are waiting for the reply."""


class KeyOwnerInfo(Result, frozen=True, kw_only=True):
    """The owner of a key."""

    member: Provisional[str]
    """The owner's name."""


@provisional
class KeyOwnerRequest(
    SingleRequest[KeyOwnerInfo], frozen=True, kw_only=True, tag="key_owner"
):
    """
    Find the member that owns a key, according to this node's member list.

    The candidates are the live members that have the ``tags``, including those that are
    suspected but not those that are draining. The error is ``refused`` if there is no
    candidate, or if the node has not joined.
    """

    access = Access.LOCAL

    key: Provisional[str]
    tags: Provisional[dict[str, str]] = field(default_factory=dict)
    """The exact values of the tags that the owner must have."""


class CandidatesInfo(Result, frozen=True, kw_only=True):
    """The members that a request may go to."""

    members: tuple[str, ...]


class CandidatesRequest(
    SingleRequest[CandidatesInfo], frozen=True, kw_only=True, tag="candidates"
):
    """List the candidates of ``key_owner`` by name, or refuse as that request does."""

    access = Access.LOCAL

    tags: dict[str, str] = field(default_factory=dict)
