"""The base class and helpers for tests that run on the global reactor."""

import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from twisted.internet.task import deferLater
from twisted.trial.unittest import TestCase

from gossipchat import Status, TwistedCluster
from tests.reactors import reactor

WAIT_TIMEOUT = 30.0
"""Seconds to wait for a condition. This is generous because CI hosts can be slow."""

POLL_INTERVAL = 0.005


async def wait_until(
    condition: Callable[[], object],
    timeout: float = WAIT_TIMEOUT,  # noqa: ASYNC109 (asyncio.timeout does not apply)
) -> None:
    """Let the reactor run until the condition is true, or fail after the timeout."""
    deadline = reactor.seconds() + timeout
    while not condition():
        assert reactor.seconds() < deadline, f"condition not met within {timeout:g} s"
        await deferLater(reactor, POLL_INTERVAL)


def alive_names(cluster: TwistedCluster) -> set[str]:
    """Return the names of the members that a cluster member considers alive."""
    return {
        member.name for member in cluster.members() if member.status is Status.ALIVE
    }


def read_until_closed(client: socket.socket) -> bytes:
    """Read everything that the server sends, treating a reset as the end."""
    received = b""
    try:
        while data := client.recv(4096):
            received += data
    except ConnectionResetError:
        pass
    return received


class IntegrationTestCase(TestCase):
    """
    A trial test case with helpers for temporary directories and cluster members.

    Test methods can be coroutines. trial fails a test that leaves a socket or a timer
    in the reactor, or that logs an error and does not call ``flushLoggedErrors``.
    """

    timeout = 120

    def make_directory(self) -> Path:
        """
        Create an empty directory that is deleted after the test.

        ``mktemp`` is unsuitable: its paths are too long for a Unix socket, and under
        pytest it would write into the source tree.
        """
        directory = TemporaryDirectory(prefix="gossipchat-")
        self.addCleanup(directory.cleanup)
        return Path(directory.name)

    @contextmanager
    def raises(self, error_type: type[BaseException], pattern: str) -> Iterator[None]:
        """Assert that the block raises an error whose message matches the pattern."""
        with self.assertRaises(error_type) as caught:
            yield
        self.assertRegex(str(caught.exception), pattern)

    async def start_member(
        self,
        name: str,
        *seeds: TwistedCluster,
        before_start: Callable[[TwistedCluster], object] | None = None,
        **options: Any,
    ) -> TwistedCluster:
        """
        Start a cluster member on 127.0.0.1, and stop it after the test.

        This returns once the new member and its seeds agree on which members are alive.

        Args:
            name: The member's name.
            *seeds: The running members through which to join.
            before_start: Called with the member before it starts, so that a test can
                subscribe without missing any events.
            **options: Further arguments for ``TwistedCluster``.
        """
        addresses = [str(seed.address) for seed in seeds]
        member = TwistedCluster(seeds=addresses, name=name, **options)
        self.addCleanup(member.abort)
        if before_start is not None:
            before_start(member)
        await member.start()
        await member.joined()
        if seeds:
            self.assertGreater(len(alive_names(member)), 1)
        await wait_until(
            lambda: all(alive_names(seed) == alive_names(member) for seed in seeds)
        )
        return member
