"""The times on which both sides of a delivery check agree."""

CHECK_INTERVAL = 3.0
"""Seconds between checks. Waits are measured by counting checks, so the time for which
this node was paused or asleep does not count."""

REPAIR_DELAY = 8.0
"""Seconds without progress after which a node turns to the member that has the entries.
By then, the usual paths have recovered from a crash or a partition."""

WARNING_DELAY = 30.0
"""Seconds without progress after which entries count as stuck."""

MAX_SILENCE = 45.0
"""Seconds for which a question or an answer holds if it is not repeated. Over a link
that keeps stalling, only a few per minute get through. It must be less than the minute
within which a warning has to end."""
