"""Run the README's examples as a reader would paste it."""

import re
import sys
from pathlib import Path

import pytest

from testbed.lab import Lab

pytestmark = pytest.mark.processes

README = Path(__file__).parents[3] / "README.md"


def test_three_nodes_keep_chatting_after_their_seed_is_killed(lab: Lab) -> None:
    section = README.read_text("utf-8").split("\n## Try three nodes")[1]
    section = section.partition("\n## ")[0].replace("127.0.0.1", lab.host)
    # The lab takes the place of the first block, with its own PATH and directory.
    _, start, chat, kill, stop = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)

    def paste(commands: str) -> str:
        result = lab.run("sh", "-ec", commands)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def wait_for_output(command: str, pattern: str) -> None:
        lab.wait_for(lambda: re.search(pattern, paste(command)), f"{pattern} is shown")

    *_, members, history = kill.splitlines()
    # A reader takes a moment between the blocks, but an overloaded host needs longer.
    paste(start)
    wait_for_output(members, r"(?s)(alive.*){3}")
    wait_for_output(members.replace("node3", "node2"), r"(?s)(alive.*){3}")
    paste(chat)
    wait_for_output(history, "hello")
    paste(kill)
    wait_for_output(members, "node1 +dead")
    wait_for_output(history, "still here")
    paste(stop)


def test_python_example_owns_its_job_and_receives_its_broadcast(lab: Lab) -> None:
    """The node must get no job, whatever the names that are hashed."""
    node = lab.start("anna")
    (example,) = re.findall(
        r"```python\n(.*?)```", README.read_text("utf-8"), re.DOTALL
    )
    program = example.replace("127.0.0.1:7946", node.address)
    program += "print(all(cluster.owns(str(job), WORKER) for job in range(100)))"

    result = lab.run(sys.executable, "-c", program)

    assert (result.stdout, result.stderr) == ("the report is ready\nTrue\n", "")
