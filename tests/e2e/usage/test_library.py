"""Tests that run the example programs from the library documentation."""

import re
import runpy
import signal
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest

from gossipchat import Cluster, RefusedError, UsageError
from testbed.lab import Lab
from testbed.lab.invites import found_team, invite
from tests.e2e.usage.examples import EXAMPLES, REGISTRY_EXAMPLE, Program

pytestmark = pytest.mark.processes


def test_registry_tracks_services_as_they_join_crash_and_leave(lab: Lab) -> None:
    web_1 = Program(lab, "web-1", "--offer", "web=10.0.0.1:80")
    seed = ("--seed", web_1.address)
    watcher = Program(lab, "watcher", *seed, "--watch", "web")
    lab.wait_for(
        lambda: watcher.lines[1:] == ["+ web web-1 10.0.0.1:80"],
        "the watcher sees web-1",
    )
    web_2 = Program(lab, "web-2", *seed, "--offer", "web=10.0.0.2:80")
    database = Program(lab, "db-1", *seed, "--offer", "db=10.0.0.3:5432")
    lab.wait_for(
        lambda: (
            watcher.lines[1:] == ["+ web web-1 10.0.0.1:80", "+ web web-2 10.0.0.2:80"]
        ),
        "the watcher sees both web servers",
    )
    command = (
        sys.executable,
        str(REGISTRY_EXAMPLE),
        "--listen",
        f"{lab.host}:0",
        *seed,
    )
    found = lab.run(*command, "--find", "web")
    assert found.returncode == 0, found
    assert found.stdout.splitlines()[1:] == ["web-1 10.0.0.1:80", "web-2 10.0.0.2:80"]
    web_2.end(signal.SIGKILL)
    lab.wait_for(
        lambda: watcher.lines[-1] == "- web web-2",
        "the watcher sees web-2 fail",
        60,
    )
    assert web_1.end() == 0
    lab.wait_for(
        lambda: watcher.lines[-1] == "- web web-1",
        "the watcher sees web-1 leave",
    )
    assert (database.end(), watcher.end(signal.SIGINT)) == (0, 0)
    assert len(watcher.lines) == 5


def test_registry_client_that_reaches_nobody_keeps_its_last_list(lab: Lab) -> None:
    web_1 = Program(lab, "web-1", "--offer", "web=10.0.0.1:80")
    seed = ("--seed", web_1.address)
    web_2 = Program(lab, "web-2", *seed, "--offer", "web=10.0.0.2:80")
    watcher = Program(lab, "watcher", *seed, "--watch", "web")
    lab.wait_for(lambda: len(watcher.lines) == 3, "the watcher sees both web servers")

    web_1.end(signal.SIGKILL)
    web_2.end(signal.SIGKILL)
    lab.wait_for(lambda: watcher.lines[3:], "the watcher notices", 60)

    assert watcher.end() == 0
    assert watcher.lines[3:] == ["no member answers: keeping the last list"]


def test_library_program_and_regular_node_see_each_other(lab: Lab) -> None:
    anna = lab.start("anna")
    anna.run_json("kv", "put", "--owned", "services/web/anna", "10.0.0.9:80")
    watcher = Program(lab, "watcher", "--seed", anna.address, "--watch", "web")
    lab.wait_for(
        lambda: watcher.lines[1:] == ["+ web anna 10.0.0.9:80"],
        "the watcher sees the node",
    )
    lab.wait_for(lambda: anna.status_of("watcher") == "alive", "anna sees the watcher")
    anna.run_json("kv", "put", "--owned", "services/web/anna", "10.0.0.9:81")
    lab.wait_for(
        lambda: watcher.lines[2:] == ["+ web anna 10.0.0.9:81"],
        "the watcher sees the new endpoint",
    )
    assert watcher.end() == 0
    lab.wait_for(lambda: anna.status_of("watcher") == "left", "the watcher has left")


def test_each_job_ends_up_with_exactly_one_owner_after_a_worker_is_killed(
    lab: Lab,
) -> None:
    """Two workers may own the same job only for as long as failure detection takes."""
    workers: dict[str, subprocess.Popen[bytes]] = {}
    seed = f"{lab.host}:7951"
    for index in range(5):
        name = f"worker-{index}"
        seeds = [seed] if index > 0 else []
        command = (sys.executable, str(EXAMPLES / "workers.py"), name)
        with (lab.home / f"{name}.log").open("wb") as output:
            workers[name] = lab.spawn(
                *command, f"{lab.host}:{7951 + index}", *seeds, output=output
            )
    # Wait for every worker to join. The seed alone also owns each job exactly once,
    # and killing it at that point would leave the others with no way to join.
    lab.wait_for_each(
        workers,
        lambda name: bool(current_jobs(lab.home / f"{name}.log")),
        "every worker has joined",
    )

    def each_job_has_one_owner() -> bool:
        owner_counts = Counter(
            job for name in workers for job in current_jobs(lab.home / f"{name}.log")
        )
        return len(owner_counts) == 100 and set(owner_counts.values()) == {1}

    lab.wait_for(each_job_has_one_owner, "each job has one owner")
    workers.pop("worker-0").kill()
    lab.wait_for(each_job_has_one_owner, "the jobs of worker-0 are reassigned")


def test_audit_log_recorders_get_every_line_once_despite_a_kill(lab: Lab) -> None:
    """Follow the how-to guide, which shows the same program."""
    example = EXAMPLES / "audit_log.py"
    guide = EXAMPLES.parent / "how-to" / "send-durable-broadcasts.md"
    assert example.read_text("utf-8") in guide.read_text("utf-8")
    seed = f"{lab.host}:7951"

    def record(name: str, port: int) -> subprocess.Popen[bytes]:
        command = (sys.executable, str(example), "record", name)
        with (lab.home / f"{name}.log").open("ab") as output:
            return lab.spawn(*command, f"{lab.host}:{port}", seed, output=output)

    def send(first: int, last: int) -> None:
        command = f"{sys.executable} {example} send sender {lab.host}:7953 {seed}"
        assert lab.run("sh", "-ec", f"seq {first} {last} | {command}").returncode == 0

    def wait_for_lines(name: str, last: int) -> None:
        log = lab.home / f"{name}.log"
        expected = [str(number) for number in range(1, last + 1)]
        lab.wait_for(
            lambda: re.findall(r"(?m)^\d+$", log.read_text()) == expected,
            f"{name} has recorded lines 1 to {last}",
        )

    record("a", 7951)
    second = record("b", 7952)
    send(1, 3)
    wait_for_lines("b", 3)
    second.kill()
    second.wait()
    send(4, 6)
    record("b", 7952)

    wait_for_lines("a", 6)
    wait_for_lines("b", 6)


def test_cache_in_the_how_to_drops_a_key_that_changed_before_the_worker_joined(
    lab: Lab,
) -> None:
    """A new worker whose seed is down already serves requests, and fills its cache."""
    guide = EXAMPLES.parent / "how-to" / "send-durable-broadcasts.md"
    _, program = re.findall(r"```python\n(.*?)```", guide.read_text("utf-8"), re.DOTALL)
    program = program.replace("127.0.0.1", lab.host)
    program = program.replace('"worker-1"', repr(str(lab.home / "worker")))
    script = lab.home / "cache.py"
    script.write_text(program, encoding="utf-8")

    with Cluster(data=lab.home / "writer", broadcasts=True) as writer:
        worker = runpy.run_path(str(script))
        try:
            worker["cache"]["user/7"] = b"old"
            writer.broadcast(b"user/7", topic="invalidate")
            worker["cluster"].join(str(writer.address))

            lab.wait_for(lambda: not worker["cache"], "the key is invalidated")
        finally:
            worker["cluster"].abort()


def test_recycled_web_worker_takes_over_a_free_slot_with_its_broadcasts(
    lab: Lab,
) -> None:
    start = runpy.run_path(str(EXAMPLES / "worker_slots.py"))["start_in_free_slot"]
    slots = (lab.home, lab.host, range(7950, 7953))
    with ExitStack() as workers:
        first = start(*slots)
        workers.callback(first.abort)
        second = start(*slots, seeds=[str(first.address)])
        workers.callback(second.abort)
        address = second.address
        key = second.key
        second.joined()
        second.leave()
        first.broadcast(b"missed")

        third = start(*slots, seeds=[str(first.address)])
        workers.callback(third.abort)
        payloads: list[bytes] = []
        third.subscribe_broadcasts(lambda each: payloads.append(each.payload), since=0)

        assert (third.address, third.key) == (address, key)
        lab.wait_for(lambda: payloads == [b"missed"], "the broadcast arrives")


def current_jobs(log: Path) -> list[str]:
    """Return the latest list of jobs in a worker's log, which also has warnings."""
    complete_lines = log.read_text().rpartition("\n")[0]
    lines = complete_lines.split("\n")
    lists = [line for line in lines if not line or line.startswith("job-")]
    return lists[-1].split() if lists else []


def test_program_joins_a_team_only_with_a_directory_that_has_accepted_an_invite(
    lab: Lab,
) -> None:
    owner = found_team(lab, "anna")
    with (
        Cluster(seeds=[owner.address]) as stranger,
        pytest.raises(RefusedError, match="accept an invite in a data directory"),
    ):
        stranger.join()
    invited = invite(owner, "ben")
    invited.stop()

    with pytest.raises(UsageError, match="cannot be used in a team"):
        Cluster(data=invited.data_dir, open=True).start()
    with Cluster(data=invited.data_dir, seeds=[owner.address]) as member:
        member.joined()

        assert "anna" in [each.name for each in member.members() if each.is_live]
        with pytest.raises(UsageError, match="a team has no key-value store"):
            member.kv()
        with pytest.raises(UsageError, match="team"):
            member.keyring("list")
