"""
Install gossipchat into an empty virtual environment in each of the supported ways.

The tests run offline. Dependencies come from the wheels that ``make test-full`` keeps.
"""

import email
import json
import os
import shutil
import subprocess
import sys
import tarfile
import venv
import zipfile
from importlib.util import find_spec
from pathlib import Path

import pytest

from testbed.lab.namespaces import NamespaceLab
from testbed.lab.processes import command_line_of

# One worker builds and installs the wheel for all of the tests that need it.
pytestmark = [pytest.mark.full, pytest.mark.xdist_group("installation")]

PROJECT_ROOT = Path(__file__).parents[2]
WHEEL_DIR = Path(sys.prefix) / "wheels"
TYPED_PROGRAMS = Path(__file__).with_name("typed_programs")
PYRIGHT = PROJECT_ROOT / "node_modules" / "pyright" / "index.js"
COMMAND_TIMEOUT = 240

IGNORE_NON_SOURCE_FILES = shutil.ignore_patterns(
    ".*_cache",
    ".git",
    ".hypothesis",
    ".venv*",
    "*.egg-info",
    "__pycache__",
    "build",
    "dist",
    "dropin.cache*",
    "node_modules",
)


class Sandbox:
    """A clean copy of the source tree and an empty virtual environment."""

    def __init__(self, home: Path) -> None:
        if not WHEEL_DIR.is_dir():
            pytest.skip(f"{WHEEL_DIR} does not exist; run `make test-full`")
        self.home = home
        self.source_dir = home / "source"
        self.venv_dir = home / "venv"
        shutil.copytree(PROJECT_ROOT, self.source_dir, ignore=IGNORE_NON_SOURCE_FILES)
        venv.create(self.venv_dir, with_pip=False)

    def run(self, *command: str | Path) -> str:
        """Run a command outside the source tree with pip offline, and return stdout."""
        result = subprocess.run(
            command,
            cwd=self.home,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT,
            check=False,
            env={
                "PATH": os.defpath,
                "HOME": str(self.home),
                "PIP_NO_INDEX": "1",
                # pip would split a plain path at any spaces, so pass a URI.
                "PIP_FIND_LINKS": WHEEL_DIR.as_uri(),
                "PIP_DISABLE_PIP_VERSION_CHECK": "1",
            },
        )
        assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
        return result.stdout

    def build(self, kind: str) -> Path:
        """Build a ``wheel`` or an ``sdist`` and return its path."""
        dist_dir = self.home / "dist"
        build = (sys.executable, "-m", "build")
        self.run(*build, f"--{kind}", "--outdir", dist_dir, self.source_dir)
        (distribution,) = dist_dir.iterdir()
        return distribution

    def install(self, *pip_args: str | Path) -> None:
        pip = (sys.executable, "-m", "pip", "--python", self.venv_dir)
        self.run(*pip, "install", "-q", "--no-compile", *pip_args)

    def assert_commands_work(self) -> None:
        """Assert that the ``gossipchat`` command and the twistd plugin both run."""
        bin_dir = self.venv_dir / "bin"
        version_file = PROJECT_ROOT / "gossipchat" / "VERSION"
        version = version_file.read_text(encoding="ascii").strip()
        assert version in self.run(bin_dir / "gossipchat", "version")

        usage = self.run(bin_dir / "twistd", "gossipchat", "--help")
        for option in ("--seed", "--listen", "--data", "--keyring", "--open"):
            assert option in usage
        assert "gossipchat" in self.run(bin_dir / "twistd", "--help")


@pytest.fixture
def sandbox(tmp_path: Path) -> Sandbox:
    return Sandbox(tmp_path)


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Sandbox:
    """A sandbox in which the wheel has been built and installed."""
    sandbox = Sandbox(tmp_path_factory.mktemp("installed"))
    sandbox.install(sandbox.build("wheel"))
    return sandbox


def test_wheel_contains_the_expected_files_and_installs(installed: Sandbox) -> None:
    (wheel,) = (installed.home / "dist").iterdir()
    source_dir = installed.source_dir
    files = (path for path in (source_dir / "gossipchat").rglob("*") if path.is_file())

    with zipfile.ZipFile(wheel) as archive:
        paths = archive.namelist()
        (metadata_path,) = [path for path in paths if path.endswith("/METADATA")]
        metadata = email.message_from_bytes(archive.read(metadata_path))
    assert wheel.name.endswith("-py3-none-any.whl")
    assert "twisted/plugins/gossipchat_plugin.py" in paths
    assert "gossipchat/py.typed" in paths
    assert "gossipchat/server/web/static/index.html" in paths
    assert {path.relative_to(source_dir).as_posix() for path in files} <= set(paths)
    assert "twisted/__init__.py" not in paths, "this would overwrite Twisted's own file"
    roots = {path.partition("/")[0] for path in paths}
    assert roots == {"gossipchat", "twisted", metadata_path.partition("/")[0]}
    assert metadata["Description-Content-Type"] == "text/markdown"

    installed.assert_commands_work()


def test_installed_nodes_with_a_shared_key_discover_each_other_and_chat(
    wired: NamespaceLab, installed: Sandbox
) -> None:
    """
    The hosts have no seeds and no default route. Only Anna and Ben form a cluster,
    because Eve has a different key and Dora has turned discovery off.
    """
    use_sandbox = ("env", f"PATH={installed.venv_dir / 'bin'}")
    wired.command_prefixes = dict.fromkeys(("anna", "ben", "dora", "eve"), use_sandbox)
    eve = wired.start_with_key("eve", key=b"e" * 32)
    dora = wired.start_with_key("dora", "--discover", "no")
    anna = wired.start_with_key("anna")
    ben = wired.start_with_key("ben")
    assert str(installed.venv_dir) in command_line_of(anna.pid)

    anna.say("anybody?")
    wired.wait_for(lambda: ben.texts() == ["anybody?"], "ben receives anna's message")
    ben.say("here")
    wired.wait_for(
        lambda: anna.texts() == ["anybody?", "here"], "anna receives ben's reply"
    )

    assert anna.names("alive") == {"anna", "ben"}
    for outsider in (eve, dora):
        assert outsider.names("alive") == {outsider.name}
        assert outsider.texts() == []
        assert wired.host_of("anna") not in outsider.output()
        assert wired.host_of(outsider.name) not in anna.output()


def test_sdist_contains_the_files_that_packagers_need_and_installs(
    sandbox: Sandbox,
) -> None:
    sdist = sandbox.build("sdist")

    with tarfile.open(sdist) as archive:
        # Strip the top-level directory, whose name includes the version.
        paths = {path.partition("/")[2] for path in archive.getnames()}
    required = {"LICENSE", "README.md", "Makefile", "tools/venv", "tests/conftest.py"}
    assert required <= paths

    sandbox.install(sdist)
    sandbox.assert_commands_work()


@pytest.mark.soak  # The other tests run in an editable installation.
def test_editable_install_provides_working_commands(sandbox: Sandbox) -> None:
    """The plugin is not copied to site-packages, but twistd must still find it."""
    sandbox.install("-e", sandbox.source_dir)
    sandbox.assert_commands_work()


@pytest.mark.soak
def test_install_from_source_tree_provides_working_commands(sandbox: Sandbox) -> None:
    """This is ``pip install .``. CI covers the same steps by installing the sdist."""
    sandbox.install(sandbox.source_dir)
    sandbox.assert_commands_work()


def test_type_checkers_accept_correct_programs_and_reject_mistakes(
    installed: Sandbox,
) -> None:
    """
    Each line of ``mistakes.py`` has a comment that suppresses its error. Both checkers
    report such a comment if it is unnecessary, so they must reject every line.
    """
    node = shutil.which("node")
    if node is None or not PYRIGHT.exists() or find_spec("mypy") is None:
        pytest.skip("mypy or pyright is not installed; run `make test-full` with npm")
    python = installed.venv_dir / "bin" / "python"
    programs = shutil.copytree(TYPED_PROGRAMS, installed.home / "programs")
    settings = {
        "typeCheckingMode": "strict",
        "reportUnnecessaryTypeIgnoreComment": True,
    }
    (programs / "pyrightconfig.json").write_text(json.dumps(settings), encoding="ascii")

    installed.run(node, PYRIGHT, "--warnings", "--pythonpath", python, "-p", programs)
    mypy = (sys.executable, "-m", "mypy", "--strict")
    installed.run(*mypy, "--python-executable", python, programs)
