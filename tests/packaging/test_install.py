"""
However it is packed, an install into an empty environment works whole.

Offline: the wheels are those that `make test` fetched beside this environment.
"""

import os
import shutil
import subprocess
import sys
import tarfile
import venv
import zipfile
from pathlib import Path

import pytest

from tests.e2e.harness.namespaces import NamespaceLab
from tests.e2e.harness.processes import command_line_of

pytestmark = pytest.mark.full

ROOT = Path(__file__).parents[2]
WHEELS = Path(sys.prefix) / "wheels"
MAX_STEP_S = 240

NOT_SHIPPED = shutil.ignore_patterns(
    *(".git", ".venv*", "__pycache__", "*.egg-info", "build", "dist", ".*_cache"),
    *(".hypothesis", "scratch", "dropin.cache*"),
)


class Workshop:
    """A clean copy of the tree, and an empty environment to install into."""

    def __init__(self, home: Path) -> None:
        if not WHEELS.is_dir():
            pytest.skip("no wheels beside this environment: `make test` fetches them")
        self.home = home
        self.tree = home / "tree"
        shutil.copytree(ROOT, self.tree, ignore=NOT_SHIPPED)
        self.environment = home / "venv"
        venv.create(self.environment, with_pip=False)

    def run(self, *command: str | Path) -> str:
        """*command* away from the tree and offline; what it printed."""
        ran = subprocess.run(
            command,
            cwd=self.home,
            capture_output=True,
            text=True,
            timeout=MAX_STEP_S,
            check=False,
            env={
                "PATH": os.defpath,
                "HOME": str(self.home),
                "PIP_NO_INDEX": "1",
                "PIP_FIND_LINKS": WHEELS.as_uri(),  # its path may have spaces
                "PIP_DISABLE_PIP_VERSION_CHECK": "1",
            },
        )
        assert ran.returncode == 0, f"{command}: {ran.stdout}{ran.stderr}"
        return ran.stdout

    def build(self, kind: str) -> Path:
        """The one wheel or sdist of the tree."""
        dist = self.home / "dist"
        tool = (sys.executable, "-m", "build", f"--{kind}", "--outdir", dist)
        self.run(*tool, self.tree)
        (built,) = dist.iterdir()
        return built

    def install(self, *what: str | Path) -> None:
        pip = (sys.executable, "-m", "pip", "--python", self.environment)
        self.run(*pip, "install", "-q", "--no-compile", *what)

    def assert_works(self) -> None:
        """Both commands are there and know what they are."""
        version = (ROOT / "gossipchat" / "VERSION").read_text(encoding="ascii").strip()
        programs = self.environment / "bin"
        assert version in self.run(programs / "gossipchat", "version")
        usage = self.run(programs / "twistd", "gossipchat", "--help")
        for option in ("--seed", "--listen", "--data", "--keyring", "--open"):
            assert option in usage
        assert "gossipchat" in self.run(programs / "twistd", "--help")


@pytest.fixture
def workshop(tmp_path: Path) -> Workshop:
    return Workshop(tmp_path)


def test_a_wheel_installs_whole(workshop: Workshop) -> None:
    """It has the twistd plugin and the type marker, and hides nothing of Twisted."""
    wheel = workshop.build("wheel")
    names = zipfile.ZipFile(wheel).namelist()
    assert "twisted/plugins/gossipchat_plugin.py" in names
    assert "gossipchat/py.typed" in names
    assert "gossipchat/frontends/web/static/index.html" in names
    assert "twisted/__init__.py" not in names
    assert [name for name in names if name.endswith("share/man/man1/gossipchat.1")]
    assert not [name for name in names if name.startswith("tests/")]
    workshop.install(wheel)
    workshop.assert_works()


def test_two_machines_with_the_wheel_and_one_key_find_each_other_and_talk(
    wired: NamespaceLab, workshop: Workshop
) -> None:
    """No seed, no default route. Eve has another key; dora wants no discovery."""
    workshop.install(workshop.build("wheel"))
    installed = ("env", f"PATH={workshop.environment / 'bin'}")
    wired.command_prefixes = dict.fromkeys(("anna", "ben", "dora", "eve"), installed)
    eve = wired.start_with_key("eve", key=b"e" * 32)
    dora = wired.start_with_key("dora", "--discover", "no")
    anna, ben = wired.start_with_key("anna"), wired.start_with_key("ben")
    assert str(workshop.environment) in command_line_of(anna.pid)
    anna.say("anybody?")
    wired.wait_for(lambda: ben.texts() == ["anybody?"], "ben reads anna")
    ben.say("here")
    wired.wait_for(lambda: anna.texts() == ["anybody?", "here"], "anna reads ben")
    assert anna.names("alive") == {"anna", "ben"}
    for other in (eve, dora):
        assert (other.names("alive"), other.texts()) == ({other.name}, [])
        assert wired.host_of("anna") not in other.output()
        assert wired.host_of(other.name) not in anna.output()


def test_an_sdist_installs_whole(workshop: Workshop) -> None:
    """It has all that a packager needs, the tests too."""
    sdist = workshop.build("sdist")
    with tarfile.open(sdist) as archive:
        names = {name.partition("/")[2] for name in archive.getnames()}
    wanted = {"LICENSE", "README.md", "Makefile", "scripts/venv", "tests/conftest.py"}
    assert wanted <= names
    workshop.install(sdist)
    workshop.assert_works()


def test_an_editable_install_works_whole(workshop: Workshop) -> None:
    """The plugin must be found through the tree."""
    workshop.install("-e", workshop.tree)
    workshop.assert_works()


def test_a_plain_install_of_the_tree_works_whole(workshop: Workshop) -> None:
    """`pip install .`, what the README says."""
    workshop.install(workshop.tree)
    workshop.assert_works()
