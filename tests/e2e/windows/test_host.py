"""Discovery, the library, the data directory and unsupported features on Windows."""

import json
import stat
from pathlib import Path

import pytest

from testbed.lab import NodeProcess
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.wine import GOSSIPCHAT, WindowsHost, WindowsNode, windows_path

pytestmark = [pytest.mark.processes, pytest.mark.imitation]

LIBRARY_PROGRAM = Path(__file__).with_name("library_program.py")

UNSUPPORTED = (
    ("node", "--event-handler=echo"),
    ("node", "--check=web=echo"),
    ("node", "--socket-group=users"),
    ("demo",),
)

START_CHILD_PROCESS = "import gossipchat; gossipchat.Cluster(process=True)"

OVERRUN_TIME_LIMIT = """
import threading
from gossipchat.base.system.processes import TIMEOUT_STATUS
from gossipchat.base.system.processes import limit_process
print(TIMEOUT_STATUS, flush=True)
with limit_process(seconds=1, memory_bytes=1 << 30):
    threading.Event().wait()
"""

DETECT_BROKEN_PIPE = """
import errno, os, sys
from gossipchat.base.system.streams import is_broken_pipe
reader, writer = os.pipe()
os.dup2(writer, 1)
print(is_broken_pipe(OSError(errno.EINVAL, "unrelated")), file=sys.stderr)
os.close(reader)
try:
    os.write(1, b"output")
except OSError as exc:
    print(is_broken_pipe(exc), file=sys.stderr)
"""

RESET_BEFORE_ACCEPT = """
import socket, struct
from twisted.internet import protocol, reactor
from twisted.logger import capturedLogs
from gossipchat.server.listening import listen_for_frontend
from gossipchat.server.frontend_addresses import FrontendAddresses
from gossipchat.cluster.member.state_files import StateFiles
addresses = FrontendAddresses(StateFiles(None, reactor, None))
factory = protocol.Factory.forProtocol(protocol.Protocol)
for endpoint in ("tcp:0", "tcp:0:interface=127.0.0.1"):
    port = listen_for_frontend(reactor, factory, "web", endpoint, 0, addresses, print)
    with socket.create_connection(("127.0.0.1", port.getHost().port)) as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("HH", 1, 0))
    with capturedLogs() as events:
        port.doRead()
    print(len(events))
"""


def test_lan_discovery_and_library_api_and_directory_permissions_work_on_windows(
    wired: NamespaceLab, windows: WindowsHost
) -> None:
    windows.gossipchat("keygen", "--write")
    # Wine translates the directory's ACL to a mode.
    assert not windows.data_dir.stat().st_mode & stat.S_IRWXO
    (key,) = json.loads((windows.data_dir / "keyring.json").read_bytes())
    wired.install_key(key, "anna")
    anna = NodeProcess(wired, "anna", ("--irc=none", "--web=none"))
    anna.listen = "0.0.0.0:7946"
    wired.host_of("anna")
    anna.start()

    wendy = WindowsNode(windows, "--name=wendy", "--listen=0.0.0.0:7946")
    wendy.start()
    wired.wait_for_all_alive([anna, wendy])

    second_node = windows.python(*GOSSIPCHAT, "node")
    assert second_node.returncode == 1
    assert "in use by another node" in second_node.last_line
    check_library(windows, anna, key)
    check_unsupported_features(windows)
    check_time_limit(windows)
    check_broken_pipe_detection(windows)
    check_reset_connections_are_not_logged(windows)
    windows.gossipchat("leave")
    assert wendy.wait_for_exit() == 0
    check_shared_directory_is_refused(windows)


def check_library(windows: WindowsHost, anna: NodeProcess, key: str) -> None:
    result = windows.python(windows_path(LIBRARY_PROGRAM), anna.address, key)

    assert result.returncode == 0, result
    seen_by_blocking, seen_by_asyncio = map(set, result.rows)
    assert seen_by_blocking >= {"anna", "wendy", "blocking"}
    assert seen_by_asyncio >= {"anna", "wendy", "blocking", "asyncio"}
    anna.wait_for_status("asyncio", "left")
    anna.wait_for_status("blocking", "left")


def check_unsupported_features(windows: WindowsHost) -> None:
    for words in UNSUPPORTED:
        result = windows.python(*GOSSIPCHAT, *words)
        assert result.returncode != 0
        (sentence,) = result.stderr.splitlines()
        assert "Windows" in sentence
    result = windows.python("-c", START_CHILD_PROCESS)
    assert "UsageError: process=True is not available on Windows" in result.last_line


def check_time_limit(windows: WindowsHost) -> None:
    """Check the time limit that ends the image worker if its decoder is stuck."""
    result = windows.python("-c", OVERRUN_TIME_LIMIT)
    assert result.returncode == int(result.stdout)


def check_broken_pipe_detection(windows: WindowsHost) -> None:
    """Check that EINVAL counts as a broken pipe only once the reader has gone."""
    result = windows.python("-c", DETECT_BROKEN_PIPE)
    assert result.stderr.split() == ["False", "True"], result


def check_reset_connections_are_not_logged(windows: WindowsHost) -> None:
    result = windows.python("-c", RESET_BEFORE_ACCEPT)
    assert result.stdout.split() == ["0", "0"], result


def check_shared_directory_is_refused(windows: WindowsHost) -> None:
    """
    Check that commands refuse a data directory that other users can read.

    Wine reports mode 755 as an ACL that lets everyone read.
    """
    windows.data_dir.chmod(0o755)
    for command in ("node", "status"):
        result = windows.python(*GOSSIPCHAT, command)
        assert result.returncode == 1
        assert "accessible to other users (S-1-1-0)" in result.last_line
