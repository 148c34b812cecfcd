"""
Check programs that use the installed wheel with mypy and pyright, both in strict mode.

Each line of ``mistakes.py`` has a comment that suppresses its error. Both checkers are
told to report such a comment if it is unnecessary, so they must reject every line.
"""

import json
import shutil
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.packaging.test_install import PROJECT_ROOT, Sandbox

pytestmark = pytest.mark.full

PROGRAMS = Path(__file__).with_name("typed_programs")
PYRIGHT = PROJECT_ROOT / "node_modules" / "pyright" / "index.js"


def test_checkers_accept_correct_programs_and_reject_mistakes(tmp_path: Path) -> None:
    node = shutil.which("node")
    if node is None or not PYRIGHT.exists() or find_spec("mypy") is None:
        pytest.skip("mypy or pyright is not installed; run `make test-full` with npm")
    sandbox = Sandbox(tmp_path)
    sandbox.install(sandbox.build("wheel"))
    python = sandbox.venv_dir / "bin" / "python"
    programs = shutil.copytree(PROGRAMS, tmp_path / "programs")
    settings = {
        "typeCheckingMode": "strict",
        "reportUnnecessaryTypeIgnoreComment": True,
    }
    (programs / "pyrightconfig.json").write_text(json.dumps(settings), encoding="ascii")

    sandbox.run(node, PYRIGHT, "--warnings", "--pythonpath", python, "-p", programs)
    mypy = (sys.executable, "-m", "mypy", "--strict")
    sandbox.run(*mypy, "--python-executable", python, programs)
