"""Tests for the library in asyncio programs, each of which runs in a subprocess."""

import subprocess
import sys
from pathlib import Path

from tests.integration.support import IntegrationTestCase

EXAMPLES = Path(__file__).resolve().parents[2] / "docs" / "examples"

IGNORE_SPARE_DESCRIPTOR = "ignore:unclosed file <_io.TextIOWrapper name='/dev/null'"
"""Twisted reserves a file descriptor for handling EMFILE, and never closes it."""

WELL_BEHAVED_PROGRAM = """
import asyncio
from gossipchat import ChangeKind, Cluster, IncomingQuery
from gossipchat.errors import UsageError

async def upper(query: IncomingQuery) -> bytes:
    await asyncio.sleep(0.01)
    return query.payload.upper()

async def main() -> None:
    async with Cluster(name="alice") as alice:
        changes = alice.changes()
        bob = Cluster(seeds=[str(alice.address)], name="bob")
        await bob.start()
        await asyncio.wait_for(bob.joined(), 60)

        bob.answer("upper", upper)
        replies = await alice.query("upper", b"abc", timeout=3)
        print([reply.payload for reply in replies if not reply.ack])

        try:
            async with asyncio.timeout(0.1):
                await alice.gone()
        except TimeoutError:
            print("still running")

        conflicting = Cluster(listen=str(alice.address))
        try:
            await conflicting.start()
        except UsageError:
            print("port in use", await conflicting.gone() is not None)
        await conflicting.leave()

        await bob.leave()
        async for change in changes:
            print(change.member.name, change.kind.value)
            if change.kind is ChangeKind.LEFT:
                break

asyncio.run(main())
asyncio.run(main())
"""

PROGRAM_THAT_EXITS_WITHOUT_LEAVING = """
import asyncio
from gossipchat import Cluster

async def main():
    first = Cluster(name="first")
    await first.start()
    for _ in range(5):
        other = Cluster(seeds=[str(first.address)])
        await other.start()
        await other.joined()
    first.answer("slow", lambda query: asyncio.sleep(3600))
    await first.query("slow", timeout=0.01)
    raise SystemExit("application error")

asyncio.run(main())
"""


def run_python(*args: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, *args], capture_output=True, text=True, timeout=120
    )


class AsyncioTests(IntegrationTestCase):
    def test_library_works_in_two_successive_event_loops_without_warnings(self) -> None:
        result = run_python(
            "-W", "default", "-W", IGNORE_SPARE_DESCRIPTOR, "-c", WELL_BEHAVED_PROGRAM
        )

        one_run = "[b'ABC']\nstill running\nport in use True\nbob joined\nbob left\n"
        self.assertEqual(result.stderr, "")
        self.assertEqual(result.stdout, 2 * one_run)
        self.assertEqual(result.returncode, 0)

    def test_program_exits_cleanly_even_if_its_members_never_leave(self) -> None:
        result = run_python("-c", PROGRAM_THAT_EXITS_WITHOUT_LEAVING)

        self.assertEqual(result.stderr, "application error\n")
        self.assertEqual(result.stdout, "")
        self.assertEqual(result.returncode, 1)

    def test_documented_example_passes_with_default_pytest_settings(self) -> None:
        example = str(EXAMPLES / "test_registry.py")

        result = run_python(
            "-m", "pytest", "-p", "no:cacheprovider", "-c", "/dev/null", example
        )

        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)
