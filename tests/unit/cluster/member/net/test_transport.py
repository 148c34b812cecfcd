"""Tests for the transport's error messages."""

import errno
import os

import pytest

from gossipchat.base.types import Address
from gossipchat.cluster.member.net.transport import listen_error


@pytest.mark.parametrize(
    ("code", "advice"),
    [
        (errno.EACCES, "choose a port above 1023"),
        (errno.EADDRNOTAVAIL, "choose a local listen address, or 0.0.0.0"),
        (errno.EMFILE, "192.0.2.1:80: Too many open files; choose another address"),
    ],
)
def test_listen_error_suggests_a_fix(code: int, advice: str) -> None:
    error = listen_error(Address("192.0.2.1", 80), OSError(code, os.strerror(code)))

    assert advice in str(error)
    assert error.option == "listen"
