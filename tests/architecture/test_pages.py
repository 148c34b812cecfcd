"""The docs say what the code says, and name nothing that is not there."""

import re

from tests.architecture.rules import ROOT
from tests.architecture.settings_page import page

PACKAGE = ROOT / "gossipchat"
PAGES = {
    path.name: path.read_text(encoding="utf-8")
    for path in sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")])
}
ALL = "\n".join(PAGES.values())


def test_the_settings_page_is_made_from_the_code() -> None:
    """To renew it: python -m tests.architecture.settings_page > docs/reference/settings.md"""
    assert PAGES["settings.md"] == page()


def test_the_architecture_page_names_every_part_of_the_package() -> None:
    folders = [f"{init.parent.name}/" for init in PACKAGE.rglob("*/__init__.py")]
    files = [path.name for path in PACKAGE.glob("*.py") if path.stem != "__init__"]
    parts = [*folders, *files]
    assert [part for part in parts if part not in PAGES["architecture.md"]] == []


def test_every_setting_that_the_protocol_page_names_is_there() -> None:
    """It stands in brackets there, and is explained on the page of settings."""
    named = set(re.findall(r"\[`([a-z_]+)`\]", PAGES["protocol.md"]))
    assert named
    assert {name for name in named if f"`{name}`" not in PAGES["settings.md"]} == set()


def test_every_test_that_a_page_names_is_there() -> None:
    """docs/explanation/fault-tolerance.md claims nothing that no test shows."""
    tests = [path.read_text("utf-8") for path in (ROOT / "tests").rglob("test_*.py")]
    defined = {name for each in tests for name in re.findall(r"def (test_\w+)", each)}
    named = set(re.findall(r"`(test_\w+)`", ALL))
    assert len(named) > 50
    assert named - defined == set()


def test_every_file_that_a_page_names_is_there() -> None:
    """Paths begin at the root, or in gossipchat/."""
    named = set(re.findall(r"`([a-z0-9_/]+/[a-z0-9_]+\.(?:py|md))`", ALL))
    there = {name for name in named for top in (ROOT, PACKAGE) if (top / name).exists()}
    assert named - there == set()
