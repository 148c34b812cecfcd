"""The units pass systemd's own checks, and a node tells systemd how it is."""

import shutil
import socket
import subprocess
from pathlib import Path

import pytest

from tests.e2e.harness import Lab
from tests.e2e.harness.processes import BIN
from tests.e2e.harness.waiting import DEFAULT_TIMEOUT

pytestmark = pytest.mark.full

UNITS = Path(__file__).parents[2] / "systemd"


def analyze(home: Path, *words: str | Path) -> str:
    """What systemd-analyze says; it must succeed."""
    if (program := shutil.which("systemd-analyze")) is None:
        pytest.skip("not installed: systemd-analyze")
    environment = {"HOME": str(home), "XDG_RUNTIME_DIR": str(home)}
    ran = subprocess.run(
        [program, *words], env=environment, capture_output=True, text=True
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout + ran.stderr


@pytest.mark.parametrize(
    ("kind", "programs"), [("system", "/opt/gossipchat/bin"), ("user", "%h/.local/bin")]
)
def test_systemd_finds_no_fault(tmp_path: Path, kind: str, programs: str) -> None:
    unit = tmp_path / "gossipchat.service"
    (tmp_path / "bin").symlink_to(BIN)
    text = (UNITS / kind / unit.name).read_text()
    unit.write_text(text.replace(programs, str(tmp_path / "bin")))
    assert unit.name not in analyze(tmp_path, f"--{kind}", "verify", unit)


def test_the_system_unit_is_exposed_less_than_2_of_10(tmp_path: Path) -> None:
    unit = UNITS / "system" / "gossipchat.service"
    analyze(tmp_path, "security", "--offline=yes", "--threshold=20", unit)


@pytest.mark.parametrize("kind", ["", "@"], ids=["path", "abstract"])
def test_a_node_says_when_it_is_ready_and_that_it_lives(lab: Lab, kind: str) -> None:
    where = f"{kind}{lab.home}/notify"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(where.replace("@", "\0"))
        systemd.settimeout(DEFAULT_TIMEOUT)
        lab.command_prefixes["anna"] = (
            "env",
            f"NOTIFY_SOCKET={where}",
            "WATCHDOG_USEC=30000",
        )
        anna = lab.launch("anna")
        assert systemd.recv(4096).startswith(b"READY=1\n")
        assert anna.names("alive") == {"anna"}
        assert [systemd.recv(4096) for _ in range(3)] == [b"WATCHDOG=1"] * 3
    assert anna.stop() == 0  # though nobody listens any more
