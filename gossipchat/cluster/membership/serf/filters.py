"""
Evaluate the name and tag filters of Serf queries.

A tag filter is a regular expression that any member of the cluster can send. To prevent
denial of service, this module limits the time that is spent on filters per second.
"""

from gossipchat.base.errors import RefusedError
from gossipchat.cluster.membership.core.state import MembershipState
from gossipchat.cluster.membership.serf.patterns import search_regex
from gossipchat.cluster.wire.serf import Filter, NodeFilter, TagFilter

BUDGET_PER_SECOND = 100_000
"""Microseconds per second that may be spent on tag filters. Once the budget is used up,
this node does not respond to queries with tag filters until the next second."""

FAILURE_COST = 30_000
"""Microseconds that are charged for an expression that is invalid or times out."""


def matches_local_node(
    state: MembershipState, query_filter: Filter, now: float
) -> bool:
    """
    Return whether this node passes a query filter. Unknown filter types never match.

    Raises:
        UsageError: The expression is invalid or too expensive.
        RefusedError: Filters have used up this second's budget.
    """
    if isinstance(query_filter, NodeFilter):
        return state.local.name in query_filter.names
    if not isinstance(query_filter, TagFilter):
        return False

    serf = state.serf
    if now - serf.filter_budget_reset_at >= 1.0:
        serf.filter_budget_reset_at = now
        serf.filter_budget = BUDGET_PER_SECOND
    if serf.filter_budget <= 0:
        raise RefusedError("the time budget for query filters is used up")

    # Charge up front, because rejecting an expression also takes time.
    serf.filter_budget -= FAILURE_COST
    value = state.local.tags.get(query_filter.tag, "")
    is_match, cost = search_regex(query_filter.expression, value)
    serf.filter_budget += FAILURE_COST - cost
    return is_match
