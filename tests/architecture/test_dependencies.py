"""Check the dependencies' floors. ``make test-lowest`` also runs these tests."""

import re
import tomllib
from importlib import import_module
from importlib.metadata import version
from pathlib import Path
from pkgutil import walk_packages

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

import gossipchat
from gossipchat.chat.node.services.attachments.images import (
    MIN_PILLOW_VERSION,
    ImageProcess,
    ImageProcessError,
)

ROOT = Path(__file__).parents[2]

OPTIONAL_MODULES = re.compile(r"\.(__main__|win32|certificates\.authority)$")
"""Modules that start a program, or need another platform or an extra."""


def versions_in(lines: list[str], operator: str) -> dict[str, Version]:
    requirements = [Requirement(line) for line in lines]
    return {
        canonicalize_name(requirement.name): Version(specifier.version)
        for requirement in requirements
        for specifier in requirement.specifier
        if specifier.operator == operator
    }


def test_lowest_requirements_pin_the_floor_of_every_dependency() -> None:
    metadata = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    lines = metadata["project"]["dependencies"]
    lowest = (ROOT / "tools" / "requirements" / "lowest.txt").read_text("utf-8")

    floors = versions_in(lines, ">=")
    pins = versions_in(re.findall(r"^\w.*", lowest, re.MULTILINE), "==")

    assert len(floors) == len(lines) > 10
    assert {name: pins.get(name) for name in floors} == floors


def test_markdown_parser_chooses_its_own_version_of_linkify() -> None:
    """The pins hide this: linkify-it-py 3 lacks a method that the parser calls."""
    metadata = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    requirements = map(Requirement, metadata["project"]["dependencies"])

    extras = {each.name: each.extras for each in requirements}

    assert "linkify" in extras["markdown-it-py"]


@pytest.mark.full
def test_every_module_can_be_imported() -> None:
    for module in walk_packages(gossipchat.__path__, "gossipchat."):
        if not OPTIONAL_MODULES.search(module.name):
            import_module(module.name)


@pytest.mark.skipif(
    Version(version("Pillow")).major >= MIN_PILLOW_VERSION,
    reason="make test-lowest runs this with an older Pillow",
)
def test_image_is_not_passed_to_a_pillow_with_known_vulnerabilities() -> None:
    process = ImageProcess("image/png", is_original=False)

    with pytest.raises(ImageProcessError, match="pip install -U Pillow"):
        process.start([b"\x89PNG"], size=4)
