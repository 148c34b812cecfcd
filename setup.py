"""gossipchat: chat and cluster membership without a server."""

import platform
import re
import subprocess
import sys
import sysconfig
from distutils.command.install_data import install_data  # setuptools' own
from pathlib import Path

from setuptools import find_packages, setup

HERE = Path(__file__).parent
VERSION = (HERE / "gossipchat" / "VERSION").read_text(encoding="ascii").strip()


def has_re2_wheel() -> bool:
    """
    Whether google-re2 comes compiled for this Python. Elsewhere (Alpine, 32 bits) it
    would fail the install, and is left out; no marker can tell musl from glibc.
    """
    abi = sysconfig.get_config_var("SOABI") or ""
    built = re.fullmatch(r"cpython-31[1-4]-(x86_64|aarch64)-linux-gnu", abi)
    glibc = [int(part) for part in re.findall(r"\d+", platform.libc_ver()[1])]
    return bool(built) and glibc >= [2, 28]


class WithManPage(install_data):
    """Makes the man page of the commands as they are."""

    def run(self) -> None:
        page = Path(self.get_finalized_command("build").build_base) / "gossipchat.1"
        made = subprocess.run(  # noqa: S603
            [sys.executable, HERE / "scripts" / "man_page.py"],
            check=True,
            capture_output=True,
        )
        page.parent.mkdir(parents=True, exist_ok=True)
        page.write_bytes(made.stdout)
        self.data_files = [("share/man/man1", [str(page)])]
        super().run()


setup(
    name="gossipchat",
    version=VERSION,
    description="Chat and cluster membership without a server, on memberlist's wire",
    long_description=(HERE / "README.md").read_text(encoding="utf-8"),
    long_description_content_type="text/markdown",
    license="MIT",
    license_files=["LICENSE"],
    python_requires=">=3.11",
    zip_safe=False,
    # Without this line an editable install hides the twistd plugin: setuptools
    # would map `twisted.plugins` with an import hook that Twisted never asks.
    package_dir={"": "."},
    packages=[*find_packages(include=["gossipchat*"]), "twisted.plugins"],
    data_files=[("share/man/man1", [])],
    cmdclass={"install_data": WithManPage},
    package_data={
        "gossipchat": [
            "py.typed",
            "VERSION",
            "frontends/web/static/*",
            "demo/page.html",
        ]
    },
    install_requires=[
        "Twisted[tls,websocket]>=26.10",
        "msgpack>=1.2",
        "msgspec>=0.21",
        "cryptography>=50",
        "PyNaCl>=1.6",
        "click>=8.1",
        "h11>=0.16",
        "prometheus_client>=0.26",
        "urwid>=5.3,<6",
        *(["google-re2>=1.1.20251105"] if has_re2_wheel() else []),
    ],
    extras_require={"bench": ["matplotlib>=3.9"]},
    entry_points={"console_scripts": ["gossipchat=gossipchat.cli.main:main"]},
    classifiers=[
        "Framework :: Twisted",
        "Operating System :: POSIX :: Linux",
        "Programming Language :: Python :: 3",
        "Programming Language :: Python :: 3.11",
        "Programming Language :: Python :: 3.12",
        "Programming Language :: Python :: 3.13",
        "Topic :: Communications :: Chat",
        "Topic :: System :: Clustering",
    ],
)
