"""The library in programs of asyncio, which know nothing of Twisted."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.loopback

SPARE_FILE = "ignore:unclosed file <_io.TextIOWrapper name='/dev/null'"
"""Twisted keeps one for when descriptors run out, and never closes it."""

PROGRAM = """
import asyncio
from gossipchat import IncomingQuery, Cluster, ChangeKind
from gossipchat.errors import UsageError

async def upper(asked: IncomingQuery) -> bytes:
    await asyncio.sleep(0.01)
    return asked.payload.upper()

async def main() -> None:
    async with Cluster(name="one") as one:
        changes = one.changes()
        two = Cluster(seeds=[str(one.address)], name="two")
        await two.start()
        await asyncio.wait_for(two.joined(), 60)
        two.answer("upper", upper)
        replies = await one.query("upper", b"abc", timeout=3)
        print([reply.payload for reply in replies if not reply.ack])
        try:
            async with asyncio.timeout(0.1):
                await one.gone()
        except TimeoutError:
            print("still here")
        taken = Cluster(listen=str(one.address))
        try:
            await taken.start()
        except UsageError:
            print("taken", await taken.gone() is not None)
        await taken.leave()
        await two.leave()
        async for change in changes:
            print(change.member.name, change.kind.value)
            if change.kind is ChangeKind.LEFT:
                break

asyncio.run(main())
asyncio.run(main())
"""

CARELESS = """
import asyncio
from gossipchat import Cluster

async def main():
    one = Cluster(name="one")
    await one.start()
    for number in range(5):
        other = Cluster(seeds=[str(one.address)])
        await other.start()
        await other.joined()
    one.answer("slow", lambda asked: asyncio.sleep(3600))
    await one.query("slow", timeout=0.01)
    raise SystemExit("a mistake of its own")

asyncio.run(main())
"""


def python(*words: str) -> tuple[int, str, str]:
    line = [sys.executable, *words]
    done = subprocess.run(line, capture_output=True, text=True, timeout=120)
    return done.returncode, done.stdout, done.stderr


def test_a_program_of_asyncio_awaits_a_member_as_its_own() -> None:
    """Again after its loop has ended, and the process ends when it does."""
    once = "[b'ABC']\nstill here\ntaken True\ntwo joined\ntwo left\n"
    assert python("-W", "default", "-W", SPARE_FILE, "-c", PROGRAM) == (0, 2 * once, "")


def test_no_thread_keeps_a_program_alive_that_fails_without_leaving() -> None:
    assert python("-c", CARELESS) == (1, "", "a mistake of its own\n")


def test_the_example_of_a_test_passes_without_our_settings() -> None:
    example = str(Path(__file__).parents[2] / "docs" / "examples" / "test_registry.py")
    done = python("-m", "pytest", "-p", "no:cacheprovider", "-c", "/dev/null", example)
    assert done[0] == 0, done
