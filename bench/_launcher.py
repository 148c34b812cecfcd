"""
Let a benchmark run as a script, whether or not ``.venv`` has been activated.

Each script calls this before it imports anything outside the standard library.
"""

import os
import sys
from importlib.util import find_spec
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[1]
VENV = CHECKOUT / ".venv"

ELEVATED_VARIABLE = "BENCH_ELEVATED"
"""Set once the script has asked for privileges, whether or not it got them."""


def prepare(*, needs_namespaces: bool = False) -> None:
    """
    Restart the script in ``.venv`` and in a user namespace, if it needs either.

    The program exits with instructions if gossipchat has to be installed first.

    Args:
        needs_namespaces: Whether the script creates networks even without ``--real``.
    """
    _use_venv()
    if needs_namespaces or "--real" in sys.argv:
        _elevate()


def _use_venv() -> None:
    if find_spec("testbed") is not None:
        return
    python = VENV / "bin" / "python"
    if not python.exists() or Path(sys.prefix).resolve() == VENV.resolve():
        sys.exit(f"gossipchat is not installed; run `make install-bench` in {CHECKOUT}")
    os.execv(python, [str(python), *sys.argv])  # noqa: S606


def _elevate() -> None:
    if ELEVATED_VARIABLE in os.environ:
        return
    os.environ[ELEVATED_VARIABLE] = "1"
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    as_root = CHECKOUT / "tools" / "as-root"
    os.execv(as_root, [str(as_root), sys.executable, *sys.argv])  # noqa: S606
