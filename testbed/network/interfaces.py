"""
Create the pair of network interfaces that connects each host to the bridge.

Without a delay, the pair is a veth device. With a delay, it is two TAP devices, and a
helper process (``delay_relay``) copies frames between them. This avoids ``tc netem``,
which some kernels lack. Packet filters and traffic counters work the same either way.
"""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from testbed.network.config import NetworkConfig
from testbed.network.delay_relay import HOST_SIDE_SUFFIX, TUN_DEVICE

HOST_INTERFACE = "card0"
"""The name of the interface inside each host's namespace."""

RELAY_SCRIPT = Path(__file__).with_name("delay_relay.py")
RELAY_EXIT_TIMEOUT = 5.0


class InterfacePairs:
    """
    The virtual interface pairs that connect hosts to a bridge.

    If the network has a delay, a relay process forwards the frames within each pair.
    """

    def __init__(self, bridge_namespace: str, config: NetworkConfig) -> None:
        self._bridge_namespace = bridge_namespace
        self._config = config
        self._relay: subprocess.Popen[str] | None = None

    @property
    def relay_pid(self) -> int | None:
        """The process ID of the relay, or None if the network has no delay."""
        return self._relay.pid if self._relay else None

    def start(self) -> None:
        """Start the relay if one is needed. The bridge's namespace must exist."""
        if not self._config.delay_ms:
            return
        # A packet crosses two pairs, one into the bridge and one out of it, so each
        # pair adds half of the delay, unless only one of them is delayed.
        delayed_pairs = 1 if self._config.one_slow_host else 2
        delay = self._config.delay_ms / 1000 / delayed_pairs
        jitter = self._config.jitter_ms / 1000 / delayed_pairs
        relay = [sys.executable, "-I", "-S", str(RELAY_SCRIPT), str(delay), str(jitter)]
        self._relay = subprocess.Popen(
            ["ip", "netns", "exec", self._bridge_namespace, *relay],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            # Shield the relay from Ctrl-C. It exits when its input is closed.
            start_new_session=True,
        )

    def create(self, port: str, host_namespace: str, index: int) -> None:
        """Connect a host's namespace to a new bridge-side interface named ``port``."""
        host_side = ("name", HOST_INTERFACE, "netns", host_namespace)
        link = ("-n", self._bridge_namespace, "link")
        config = self._config
        is_exempt = config.one_slow_host and not config.is_sole_slow_host(index)
        if self._relay is None or is_exempt:
            ip(*link, "add", port, "type", "veth", "peer", *host_side)
            return

        assert self._relay.stdin is not None
        assert self._relay.stdout is not None
        with suppress(BrokenPipeError):
            self._relay.stdin.write(f"{port}\n")
            self._relay.stdin.flush()
        if self._relay.stdout.readline().strip() != port:
            raise RuntimeError(f"cannot connect {host_namespace}: the relay has exited")
        ip(*link, "set", port + HOST_SIDE_SUFFIX, *host_side)

    def close(self) -> None:
        """Stop the relay, and print a warning if it had to drop any frames."""
        if self._relay is None:
            return
        summary = ""
        with suppress(subprocess.TimeoutExpired):
            summary, _ = self._relay.communicate(timeout=RELAY_EXIT_TIMEOUT)
        self._relay.kill()
        self._relay.wait()
        dropped = summary.strip().rpartition(" ")[2]
        if dropped not in ("", "0"):
            warning = f"\n{dropped} frames were dropped because a delay queue was full"
            print(warning, file=sys.stderr)


def delay_unavailable_reason() -> str | None:
    """Return why TAP devices cannot be created, or None if they can."""
    try:
        os.close(os.open(TUN_DEVICE, os.O_RDWR))
    except OSError as exc:
        return f"{TUN_DEVICE}: {exc.strerror}"
    return None


def ip(*args: str) -> str:
    """Run ``ip`` and return its output, or raise ``CalledProcessError`` if it fails."""
    return subprocess.run(
        ["ip", *args], check=True, capture_output=True
    ).stdout.decode()
