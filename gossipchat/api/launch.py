"""What a command and a node must agree on when one of them launches the other."""

import sys
from collections.abc import Iterable
from hashlib import sha256

GOSSIPCHAT = (sys.executable, "-P", "-m", "gossipchat.apps.cli")
"""The command that runs this installation, whether or not it is on the PATH."""

CALLERS_ENV_VAR = "GOSSIPCHAT_CALLERS"
"""The environment variable that tells ``gossipchat request`` which of the node's
handlers are waiting for it, as a JSON list."""

IDLE_TIMEOUT_VARIABLE = "GOSSIPCHAT_IDLE_TIMEOUT"
"""Environment variable that makes a node exit after this many seconds without a user.
``gossipchat chat`` sets it for a node that it starts."""

AWAIT_TEAM_VARIABLE = "GOSSIPCHAT_AWAIT_TEAM"
"""Environment variable that keeps a node off the network while it has neither a team
nor a cluster key. Its network options take effect once it creates or joins a team."""


def hash_arguments(arguments: Iterable[str]) -> str:
    """Return a short hash for comparing command lines, which may contain secrets."""
    joined = "\0".join(arguments).encode(errors="backslashreplace")
    return sha256(joined).hexdigest()[:8]
