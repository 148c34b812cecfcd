"""Start a node in the background, for commands that need one when none is running."""

from __future__ import annotations

import contextlib
import os
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path

from gossipchat.api import schema
from gossipchat.api.launch import (
    AWAIT_TEAM_VARIABLE,
    GOSSIPCHAT,
    IDLE_TIMEOUT_VARIABLE,
    hash_arguments,
)
from gossipchat.base.errors import (
    GossipChatError,
    NodeNotRunningError,
    NodeStartingError,
    RefusedError,
    UsageError,
)
from gossipchat.base.system.data_files import describe_unusable
from gossipchat.base.system.directories import command_for, create_private_directory
from gossipchat.base.system.files import open_unless_symlink
from gossipchat.base.system.processes import DETACHED
from gossipchat.client.connection import Client, connect
from gossipchat.server.autostart import LoginItem, require_mounted
from gossipchat.server.data_files import LOG_FILE

STARTUP_TIMEOUT = 30.0
"""Seconds to wait for the node to start. This allows for a large database on a slow
disk."""

STARTUP_POLL_INTERVAL = 0.05
"""Seconds between attempts to connect to a node that is starting."""

USAGE_ERROR_STATUS = 2
"""The exit status of a node that was given invalid options."""

STOP_TIMEOUT = 10.0


IDLE_TIMEOUT = 30
"""Seconds for which a background node keeps running after its last user logs out."""


class BackgroundNode:
    """
    A node that runs as a child process and logs to ``node.log`` in its data directory.

    Several terminals can share the node, so it has to outlive the one that started it.
    It therefore runs in its own session and stops itself when it is idle.

    Args:
        data_dir: The node's data directory, which is created if necessary.
        options: Command-line options for ``gossipchat node``.
        stop_when_idle: Whether the node stops once it has had no users for
            ``IDLE_TIMEOUT`` seconds.
        awaits_team: Whether the node stays off the network until it has a team or a
            cluster key.

    Raises:
        RefusedError: The data directory or the log file cannot be created.
    """

    def __init__(
        self,
        data_dir: Path,
        options: Sequence[str],
        *,
        stop_when_idle: bool = True,
        awaits_team: bool = False,
    ) -> None:
        self._data_dir = data_dir
        self._options = options
        self._stop_when_idle = stop_when_idle
        self._awaits_team = awaits_team
        self._log_path = data_dir / LOG_FILE
        self._start()

    def wait_until_ready(self) -> Client:
        """
        Wait for the node to start and connect to it. The node is stopped on failure.

        Raises:
            UsageError: The node rejected its options.
            RefusedError: The node exited for another reason or did not start in time.
        """
        try:
            return self._poll_until_connected()
        except BaseException:
            self._process.terminate()
            raise

    def restart_if_crashed(self) -> None:
        """Restart the node if it crashed or was killed, but not after a clean exit."""
        if self._process.poll() not in (None, 0):
            self._start()

    def stop(self) -> None:
        """Stop the node, and wait until it has released its data directory."""
        self._process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(STOP_TIMEOUT)

    def _start(self) -> None:
        environment = dict(os.environ)
        if self._stop_when_idle:
            environment.setdefault(IDLE_TIMEOUT_VARIABLE, str(IDLE_TIMEOUT))
        if self._awaits_team:
            environment[AWAIT_TEAM_VARIABLE] = "1"

        # Some file systems cannot be mounted over a directory that has a log.
        require_mounted(self._data_dir)
        log_fd = self._open_log()
        try:
            # On Windows, the child does not inherit O_APPEND, only the position.
            self._log_offset = os.lseek(log_fd, 0, os.SEEK_END)
            self._process = subprocess.Popen(  # noqa: S603
                [*GOSSIPCHAT, *_node_arguments(self._data_dir, self._options)],
                stdin=subprocess.DEVNULL,
                env=environment,
                stdout=log_fd,
                stderr=subprocess.STDOUT,
                **DETACHED,
            )
        finally:
            os.close(log_fd)

    def _open_log(self) -> int:
        try:
            create_private_directory(self._data_dir)
            # If someone else created the directory, the log could be a symlink to one
            # of this user's files.
            flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND
            return open_unless_symlink(self._log_path, flags)
        except OSError as exc:
            reason = describe_unusable(self._data_dir, exc)
            raise RefusedError(f"{reason} (see --data)") from None

    def _poll_until_connected(self) -> Client:
        deadline = time.monotonic() + STARTUP_TIMEOUT
        while time.monotonic() < deadline:
            exit_status = self._process.poll()
            if exit_status == USAGE_ERROR_STATUS:
                raise UsageError(self._exit_message())
            if exit_status is not None:
                raise RefusedError(self._exit_message())
            with contextlib.suppress(NodeNotRunningError, NodeStartingError):
                return connect(self._data_dir, startup_wait=0)
            time.sleep(STARTUP_POLL_INTERVAL)
        raise RefusedError(
            f"the node in {self._data_dir} did not start within {STARTUP_TIMEOUT:.0f}"
            f" seconds; see {self._log_path}"
        )

    def _exit_message(self) -> str:
        """Return the last line that the node logged, which explains why it exited."""
        try:
            with self._log_path.open("rb") as log:
                log.seek(self._log_offset)
                output = log.read().decode("utf-8", "replace").strip()
        except OSError:
            output = ""
        last_line = output.rpartition("\n")[2].removeprefix("gossipchat: ")
        return last_line or f"the node exited during startup; see {self._log_path}"


def start_login_item(item: LoginItem, data_dir: Path) -> Client:
    """Start a node through the service manager, or raise ``RefusedError``."""
    try:
        item.start()
        return connect(data_dir, STARTUP_TIMEOUT, is_expected=True)
    except GossipChatError:
        raise RefusedError(
            f"autostart is on, but the node did not start; to see why, {item.log_hint}"
        ) from None


def connect_or_start(
    data_dir: Path,
    options: Sequence[str],
    *,
    stop_when_idle: bool = True,
    awaits_team: bool = False,
) -> tuple[Client, BackgroundNode | None]:
    """
    Connect to the node, starting a ``BackgroundNode`` first if necessary.

    Returns:
        The client and the new node, which is None if a node was already running.

    Raises:
        RefusedError: The running node was not started with the given options.
    """
    try:
        client = connect(data_dir)
    except NodeNotRunningError:
        node = BackgroundNode(
            data_dir, options, stop_when_idle=stop_when_idle, awaits_team=awaits_team
        )
        return node.wait_until_ready(), node
    if options and not _was_started_with(client, data_dir, options):
        client.close()
        raise RefusedError(
            f"cannot apply {' '.join(options)} because a node is already running"
            f" in {data_dir}; stop it first with `{command_for(data_dir, 'stop')}`,"
            " omit these options, or choose another directory with --data"
        )
    return client, None


def _was_started_with(client: Client, data_dir: Path, options: Sequence[str]) -> bool:
    runtime = client.request(schema.InfoRequest()).runtime
    expected = hash_arguments(_node_arguments(data_dir, options))
    return runtime.get("arguments_hash") == expected


def _node_arguments(data_dir: Path, options: Sequence[str]) -> list[str]:
    return ["node", "--data", str(data_dir), *options]
