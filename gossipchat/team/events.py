"""The events and effects of the team state machine."""

from collections.abc import Hashable

from msgspec import Struct

from gossipchat.identity.roster.statements import RosterStatement


class AddStatementsRequest(Struct, frozen=True, kw_only=True):
    """
    Add statements that this node has signed, and send them to the other nodes.

    The request completes with None once the statements are on disk and in the roster.
    """

    request_id: Hashable
    statements: tuple[RosterStatement, ...]
