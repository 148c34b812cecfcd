"""
Random disasters: five nodes say and answer while machines crash, restart, stand still,
lose power, are cut off, restored from old copies, run twice or end for good, disks
fill, fail and get slow, clocks are wrong and somebody forges. Then all is well again,
and every promise must have been kept.

``GOSSIPCHAT_SEED=17 pytest …`` replays one seed; ``make chaos`` plays new ones.
"""

import pytest

from simulator.scenarios import (
    FIRST_SCRIPT,
    SCRIPT,
    SECOND_SCRIPT,
    THIRD_SCRIPT,
    Action,
    FaultScenario,
)
from tests.simulation.builders import seeds

FOUND = (
    13,  # a line was shown unmarked before the one its author had said before
    63,  # a wrong clock on a full disk: all that others said looked old
    341,  # a disk was full for a moment: an answer was shown before its question
)
"""Seeds of the first script that have found something, for ever."""

FOUND_SINCE = (
    909000011,  # who was asleep learnt late of a link that a power cut had ended
    909000029,  # the same
    909000039,  # the same
)
"""Those of the second script, which ``make chaos`` found."""

FOUND_WITH_COPIES = (
    2,  # whom a copy had stood for was a suspect for half a minute after its end
    6,  # the same
    23,  # the same
    26,  # and was called dead
    425,  # was called dead, for what it said while its copy lived was forgotten
    457,  # was a suspect for that
)
"""Those of the third script, in which folders run twice."""

FOUND_LATELY = (
    1798178155722,  # restarted without its memory, and one member alone had it dead
    1798179097349,  # restarted without memory or seed, it was pinged and joined nobody
    1798179092624,  # stayed a suspect to the only one who knew it at its ended copy
    1798179094312,  # the same
    1798179098550,  # the same
    1798179094150,  # and stayed dead
    1798179092590,  # was held alive at its ended copy for 14 s
    1798179094243,  # the same
    1798180196847,  # an old disk told of its goodbye, and one member believed it
    1798180190524,  # doubted itself, and took two long probes to see that it was alone
    1798194230791,  # remembered only a dead member, and by chance nobody pinged it
    1798201709631,  # had moved, and who could not reach it at first forgot where to
    1798202610558,  # after a restart an answer named one of two concurrent lines only
    1798202610808,  # a disk failed at two lines, and the second came again first
    1798203638009,  # stayed dead to one member for seconds, though they had a link
    1798222346796,  # two links brought what it had missed, and the later part first
    1798231635141,  # the simulated disk lost what a goodbye had synced long before
)
"""Those of the present script."""


@seeds(100)
def test_every_promise_is_kept(seed: int) -> None:
    broken = FaultScenario(seed).run()
    assert not broken, "\n".join(map(str, broken))


@pytest.mark.parametrize(
    ("script", "seed"),
    [
        *((FIRST_SCRIPT, seed) for seed in FOUND),
        *((SECOND_SCRIPT, seed) for seed in FOUND_SINCE),
        *((THIRD_SCRIPT, seed) for seed in FOUND_WITH_COPIES),
        *((SCRIPT, seed) for seed in FOUND_LATELY),
    ],
)
def test_what_was_cured_stays_so(script: dict[Action, int], seed: int) -> None:
    """With what could happen at that time."""
    broken = FaultScenario(seed, script=script).run()
    assert not broken, "\n".join(map(str, broken))
