"""Two people who know nothing of keys and ports get their machines together."""

import pytest

from tests.processes.lab.programs import found
from tests.processes.lab.wires import WiredLab

pytestmark = pytest.mark.processes


def test_a_second_machine_comes_in_by_one_line(wired: WiredLab) -> None:
    """Anna's node had no options; tomorrow neither machine needs any."""

    def on(name: str, *words: str, text: str = "") -> str:
        """What `gossipchat WORDS` prints on the machine *name*."""
        command = (found("gossipchat"), *words, "--data", str(wired.home / name))
        ran = wired.run(*wired.inside(name), *command, text=text)
        assert ran.status == 0, ran
        return ran.output

    for name in ("anna", "bert"):
        wired.host_of(name)  # on a network without a router
    on("anna", "chat", "--name", "anna", text="is anybody there?\n")
    line = on("anna", "invite", "--yes")
    assert line == on("anna", "invite")
    try:
        on("bert", "accept", "--name", "bert", text=line)
        on("bert", "leave")
        said = on("bert", "chat", text="yes!\n")
        wired.wait_for(lambda: "yes!" in on("anna", "tail"), "anna reads the answer")
        assert "is anybody there?" in said + on("bert", "tail")
    finally:
        for name in ("anna", "bert"):
            on(name, "leave")
