"""Tests for the warning about a shortage of file descriptors."""

import errno
import os

import pytest
from twisted.internet.task import Clock

from gossipchat.cluster.member.net.descriptors import WARNING_TTL, DescriptorShortage


@pytest.mark.parametrize(
    "code", [errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM]
)
def test_shortage_is_reported_with_its_cause_until_it_is_over(code: int) -> None:
    clock = Clock()
    shortage = DescriptorShortage(clock.seconds)
    shortage.record(errno.ECONNREFUSED)
    assert not list(shortage.problems())

    shortage.record(code)
    (problem,) = shortage.problems()
    clock.advance(WARNING_TTL)

    assert os.strerror(code) in problem.detail
    assert not list(shortage.problems())
