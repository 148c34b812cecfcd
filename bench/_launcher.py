"""
Let a benchmark run as a script, whether or not ``.venv`` has been activated.

Each script calls this before it imports anything outside the standard library.
"""

import os
import sys
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[1]
VENV = CHECKOUT / ".venv"


def use_venv(needs: Sequence[str] = ()) -> None:
    """
    Restart the script in ``.venv``, unless this interpreter can import the checkout.

    The program exits with instructions if something has to be installed first.

    Args:
        needs: The packages that the script uses and that ``make run`` does not install.
    """
    if find_spec("testbed") is None:
        python = VENV / "bin" / "python"
        if not python.exists() or Path(sys.prefix).resolve() == VENV.resolve():
            _exit_without("gossipchat", make_target=".venv/installed")
        os.execv(python, [str(python), *sys.argv])  # noqa: S606
    for package in needs:
        if find_spec(package) is None:
            _exit_without(package, make_target=".venv/tested")


def _exit_without(package: str, *, make_target: str) -> None:
    sys.exit(f"{package} is not installed; run `make {make_target}` in {CHECKOUT}")
