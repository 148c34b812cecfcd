"""
Pin the exit status and the API's kind of error for each class of exception.

Scripts depend on both, so neither may follow a change of the classes' hierarchy.
"""

import pytest
from twisted.python.failure import Failure

from gossipchat.apps.cli.main import exit_status_for
from gossipchat.base import errors
from gossipchat.server.api.connection import error_object


@pytest.mark.parametrize(
    ("error", "kind", "exit_status"),
    [
        (errors.GossipChatError(), "internal", 1),
        (errors.UsageError(), "usage", 2),
        (errors.ConfigError("a", 0, "must be positive"), "usage", 2),
        (errors.TooLargeError(), "usage", 2),
        (errors.AddressUnavailableError(), "usage", 2),
        (errors.PositionError(), "position", 2),
        (errors.SlowConsumerError(), "usage", 2),
        (errors.RefusedError(), "refused", 1),
        (errors.PermanentRefusalError(), "refused", 1),
        (errors.UnfinishedRequestError(), "refused", 1),
        (errors.WaitTimeoutError(), "refused", 1),
        (errors.NotMountedError(), "refused", 1),
        (errors.NodeNotRunningError(), "refused", 1),
        (errors.NodeStartingError(), "refused", 1),
        (errors.NodeStoppedError(), "refused", 1),
        (errors.UnknownPersonError(), "refused", 1),
        (errors.AmbiguousHandleError(), "refused", 1),
        (errors.HandleTakenError(), "refused", 1),
        (errors.ChangedKeyError(), "refused", 1),
        (errors.UnsupportedError(), "unknown", 1),
        (errors.NoReachableMemberError(), "no_reachable_member", 1),
        (errors.NoTeamError(), "no_team", 1),
        (errors.ConfirmationNeededError(), "confirmation_needed", 1),
        (errors.RateLimitError("too fast", 1.0), "rate_limited", 1),
        (errors.StorageError(), "storage", 1),
        (errors.NotPersistedError(), "storage", 1),
        (errors.StorageCorruptError(), "storage", 1),
        (errors.PeerError(), "internal", 1),
    ],
    ids=lambda value: type(value).__name__ if isinstance(value, Exception) else "",
)
def test_exception_keeps_its_api_kind_and_its_exit_status(
    error: errors.GossipChatError, kind: str, exit_status: int
) -> None:
    assert error_object(Failure(error))["kind"] == kind
    assert exit_status_for(error) == exit_status
