"""Tests for the hierarchy of the exceptions, and for passing them between processes."""

import pickle
from itertools import permutations

import pytest

from gossipchat.base import errors


def test_exceptions_that_need_different_responses_do_not_derive_from_each_other() -> (
    None
):
    classes = [
        errors.UsageError,
        errors.RefusedError,
        errors.WaitTimeoutError,
        errors.PositionError,
        errors.SlowConsumerError,
        errors.PartialBroadcastError,
    ]

    for first, second in permutations(classes, 2):
        assert not issubclass(first, second)


@pytest.mark.parametrize(
    "error",
    [
        errors.UsageError("the port is in use", option="listen"),
        errors.ConfigError("kv.max_bytes", 0, "must be positive"),
        errors.RateLimitError("too fast", retry_after=2.0),
        errors.WaitTimeoutError("not joined"),
        errors.PositionError("expired", position=7),
        errors.PartialBroadcastError("the disk is full", sent_count=3),
        errors.NotPersistedError("the disk is full"),
        errors.DecodeError("name", 5, "a string"),
        errors.UnreachableError("no answer", refused=True),
    ],
    ids=lambda error: type(error).__name__,
)
def test_exception_survives_pickling(error: errors.GossipChatError) -> None:
    copy = pickle.loads(pickle.dumps(error))  # noqa: S301

    assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))
