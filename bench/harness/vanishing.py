"""Make a process on loopback look as if its host had lost power."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def vanished(pid: int) -> Iterator[None]:
    """
    Freeze a process for good, and drop its sockets' packets during the block.

    Freezing alone is not enough, because the kernel would go on accepting connections.
    This needs ``ss``, ``nft`` and the right to use them.
    """
    os.kill(pid, signal.SIGSTOP)
    table = f"ip gossipchat_bench_{pid}"
    commands = [
        f"add table {table}",
        f"add chain {table} inbound {{ type filter hook input priority 0; }}",
    ]
    for protocol, host, port in _sockets_of(pid):
        rule = f"add rule {table} inbound iif lo"
        commands.append(f"{rule} ip saddr {host} {protocol} sport {port} drop")
        commands.append(f"{rule} ip daddr {host} {protocol} dport {port} drop")
    subprocess.run(["nft", "; ".join(commands)], check=True)
    try:
        yield
    finally:
        subprocess.run(["nft", f"delete table {table}"], check=True)


def _sockets_of(pid: int) -> Iterator[tuple[str, str, str]]:
    listing = subprocess.check_output(["ss", "-Htuanp"], text=True)
    for line in listing.splitlines():
        if f"pid={pid}," in line:
            protocol, _state, _received, _sent, address, *_ = line.split()
            host, _, port = address.rpartition(":")
            # gRPC uses IPv6 sockets for IPv4 addresses.
            yield protocol, host.strip("[]").removeprefix("::ffff:"), port
