"""The library in programs of asyncio, which know nothing of Twisted."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.loopback

SPARE_FILE = "ignore:unclosed file <_io.TextIOWrapper name='/dev/null'"
"""Twisted keeps one for when descriptors run out, and never closes it."""

PROGRAM = """
import asyncio
from gossipchat import Asked, Cluster, News
from gossipchat.errors import Refused, UsageError

async def upper(asked: Asked) -> bytes:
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
        try:
            await one.set_tags({"role": 600 * "x"})
        except Refused as why:
            print("refused")
        taken = Cluster(listen=str(one.address))
        try:
            await taken.start()
        except UsageError:
            print("taken", await taken.gone() is not None)
        await taken.leave()
        await two.leave()
        async for change in changes:
            print(change.member.name, change.news.value)
            if change.news is News.LEFT:
                break

asyncio.run(main())
asyncio.run(main())
print("over")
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


def test_a_program_of_asyncio_awaits_a_member_as_its_own(tmp_path: Path) -> None:
    """Again after its loop has ended, and the process ends when it does."""
    done = subprocess.run(
        [sys.executable, "-W", "default", "-W", SPARE_FILE, "-c", PROGRAM],
        capture_output=True,
        text=True,
        timeout=120,
        env={"TMPDIR": str(tmp_path)},
    )
    once = "[b'ABC']\nstill here\nrefused\ntaken True\ntwo joined\ntwo left\n"
    assert (done.stdout, done.stderr) == (2 * once + "over\n", "")


def test_a_program_that_fails_without_leaving_ends_all_the_same() -> None:
    """No thread of a member keeps it alive."""
    line = [sys.executable, "-c", CARELESS]
    done = subprocess.run(line, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (1, "a mistake of its own\n")


def test_the_example_of_a_test_passes() -> None:
    """Without our settings and plugins."""
    example = Path(__file__).parents[2] / "docs" / "examples" / "test_registry.py"
    line = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-c", "/dev/null"]
    done = subprocess.run([*line, example], capture_output=True, timeout=120, text=True)
    assert done.returncode == 0, done.stdout
