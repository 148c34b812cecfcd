"""Tests for the systemd unit files and for the notifications that a node sends."""

import shutil
import socket
import subprocess
from pathlib import Path

import pytest

from testbed.lab import Lab
from testbed.lab.processes import BIN
from testbed.lab.waiting import DEFAULT_TIMEOUT

pytestmark = pytest.mark.full

UNIT_DIR = Path(__file__).parents[2] / "deploy" / "systemd"
UNIT_NAME = "gossipchat.service"
SERVER_UNIT_NAME = "gossipchat-server.service"


def run_systemd_analyze(home: Path, *args: str | Path) -> str:
    """Run systemd-analyze, assert that it succeeds, and return its output."""
    program = shutil.which("systemd-analyze")
    if program is None:
        pytest.skip("systemd-analyze is not installed")
    environment = {"HOME": str(home), "XDG_RUNTIME_DIR": str(home)}
    result = subprocess.run(
        [program, *args], env=environment, capture_output=True, text=True
    )
    output = result.stdout + result.stderr
    assert result.returncode == 0, output
    return output


@pytest.mark.parametrize(
    ("scope", "name", "install_dir"),
    [
        ("system", UNIT_NAME, "/opt/gossipchat/bin"),
        ("system", SERVER_UNIT_NAME, "/opt/gossipchat/bin"),
        ("user", UNIT_NAME, "%h/.local/bin"),
    ],
)
def test_unit_file_passes_systemd_verification_without_warnings(
    tmp_path: Path, scope: str, name: str, install_dir: str
) -> None:
    # systemd checks that the executables exist, so point the unit at the ones we have.
    bin_dir = tmp_path / "bin"
    bin_dir.symlink_to(BIN)
    unit_text = (UNIT_DIR / scope / name).read_text()
    unit = tmp_path / name
    unit.write_text(unit_text.replace(install_dir, str(bin_dir)))

    output = run_systemd_analyze(tmp_path, f"--{scope}", "verify", unit)

    assert name not in output


@pytest.mark.parametrize("name", [UNIT_NAME, SERVER_UNIT_NAME])
def test_system_unit_has_a_security_exposure_score_of_at_most_2(
    tmp_path: Path, name: str
) -> None:
    """Scores range from 0 (safest) to 10, and the threshold is given in tenths."""
    unit = UNIT_DIR / "system" / name
    run_systemd_analyze(tmp_path, "security", "--offline=yes", "--threshold=20", unit)


@pytest.mark.parametrize("address_prefix", ["", "@"], ids=["path", "abstract"])
def test_node_sends_readiness_and_watchdog_notifications(
    lab: Lab, address_prefix: str
) -> None:
    address = f"{address_prefix}{lab.home}/notify"
    lab.command_prefixes["anna"] = (
        "env",
        f"NOTIFY_SOCKET={address}",
        "WATCHDOG_USEC=30000",
    )

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify_socket:
        notify_socket.bind(address.replace("@", "\0"))
        notify_socket.settimeout(DEFAULT_TIMEOUT)
        anna = lab.launch("anna")

        assert notify_socket.recv(4096).startswith(b"READY=1\n")
        assert anna.names("alive") == {"anna"}
        for _ in range(3):
            assert notify_socket.recv(4096) == b"WATCHDOG=1"

    # The node shuts down cleanly even though the notification socket is now closed.
    assert anna.stop() == 0
