"""Tests for the systemd unit files and for the notifications that a node sends."""

import re
import shlex
import shutil
import socket
import subprocess
from pathlib import Path

import pytest

from gossipchat.server.autostart import SystemdUnit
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


@pytest.mark.parametrize("name", [UNIT_NAME, SERVER_UNIT_NAME])
def test_unit_file_passes_systemd_verification_without_warnings(
    tmp_path: Path, name: str
) -> None:
    # systemd checks that the executables exist, so point the unit at the ones we have.
    bin_dir = tmp_path / "bin"
    bin_dir.symlink_to(BIN)
    unit_text = (UNIT_DIR / "system" / name).read_text()
    unit = tmp_path / name
    unit.write_text(unit_text.replace("/opt/gossipchat/bin", str(bin_dir)))

    output = run_systemd_analyze(tmp_path, "verify", unit)

    assert name not in output


def test_autostart_installs_a_valid_unit_completely_or_not_at_all(lab: Lab) -> None:
    """A script stands in for systemctl, and fails for one subcommand."""
    anna = lab.start("anna", "--tag", 'note=a "b" $c')
    home = lab.home / "user"
    systemctl = lab.home / "systemctl"
    systemctl.write_text('#!/bin/sh\n[ "$2" != "$FAILING" ]\n')
    systemctl.chmod(0o700)

    def autostart(action: str, failing: str = "") -> tuple[str, list[Path]]:
        variables = [f"PATH={lab.home}:{BIN}:/usr/bin", f"FAILING={failing}"]
        variables += [f"XDG_CONFIG_HOME={home}", f"XDG_DATA_HOME={home}"]
        command = ["gossipchat", "autostart", action, f"--data={anna.data_dir}"]
        result = lab.run("env", *variables, *command)
        return result.stderr, sorted(home.rglob("gossipchat-*"))

    for failing, expected in [
        ("show-environment", "nothing was"),
        ("enable", "failed"),
    ]:
        error, files = autostart("on", failing)
        assert expected in error
        assert not files

    _, (launcher, unit) = autostart("on")
    assert f'"web" "--data" "{anna.data_dir}"' in launcher.read_text()
    assert r'"--tag=note=a \"b\" $c"' in unit.read_text()
    assert unit.name not in run_systemd_analyze(home, "--user", "verify", unit)

    assert autostart("off") == ("", [])


@pytest.mark.skipif(shutil.which("flock") is None, reason="flock is not installed")
def test_node_that_starts_at_login_waits_for_its_disk_and_keeps_its_identity(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(lab.home))
    lab.command_prefixes["anna"] = ("env", f"XDG_CONFIG_HOME={lab.home}")
    anna = lab.start("anna")
    identity = anna.status()["id"]
    item = SystemdUnit(anna.data_dir)
    item.path.parent.mkdir(parents=True)
    item.path.write_bytes(item.files([])[item.path])
    (condition,) = re.findall("^ExecCondition=:(.*)", item.path.read_text(), re.M)

    def is_condition_met() -> bool:
        return lab.run(*shlex.split(condition)).returncode == 0

    assert not is_condition_met(), "a running node is left alone"
    anna.stop()
    assert is_condition_met()
    unmounted = anna.data_dir.rename(lab.home / "unmounted")
    assert is_condition_met(), "systemd would never try again"
    anna.data_dir.mkdir()
    assert is_condition_met()

    anna.launch()
    lab.wait_for(lambda: "waiting for the data directory" in anna.output())
    unmounted.rename(anna.data_dir)  # This fails unless the directory is still empty.
    anna.wait_until_up()
    assert anna.status()["id"] == identity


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
