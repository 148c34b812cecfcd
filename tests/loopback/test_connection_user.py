"""The kernel tells whose a connection from this machine is."""

import os
import socket
import subprocess
import sys

import pytest

from gossipchat.net.addresses import connection_user


@pytest.mark.parametrize(
    ("family", "host"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")]
)
def test_a_connection_over_loopback_is_its_users(family: int, host: str) -> None:
    with socket.socket(family) as server:
        try:
            server.bind((host, 0))
        except OSError:
            pytest.skip(f"there is no {host} here")
        server.listen(1)
        with socket.create_connection(server.getsockname()[:2]) as client:
            ends = client.getsockname()[:2], server.getsockname()[:2]
            assert connection_user(*ends) == os.getuid()


AS_NOBODY = """
import encodings.idna, os, socket
os.setuid(65534)
socket.create_connection(({!r}, {})).recv(1)
"""


@pytest.mark.skipif(os.getuid() != 0, reason="only root can be somebody else")
def test_somebody_elses_connection_is_told_from_ours() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(60)
        here = server.getsockname()
        code = [sys.executable, "-c", AS_NOBODY.format(*here)]
        with subprocess.Popen(code):
            connection, there = server.accept()
            with connection:
                assert connection_user(there, here) == 65534
        assert connection_user(there, here) is None


def test_who_comes_from_another_machine_is_nobody_here() -> None:
    assert connection_user(("192.0.2.1", 40000), ("192.0.2.2", 6667)) is None


def test_who_writes_and_hangs_up_at_once_is_not_taken_for_root() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        here = server.getsockname()
        with socket.create_connection(here) as client:
            client.shutdown(socket.SHUT_WR)  # as a pipe into netcat does
            assert connection_user(there := client.getsockname(), here) == os.getuid()
        assert connection_user(there, here) is None
        assert connection_user(here, ("127.0.0.1", 1)) is None, "nor for who listens"
