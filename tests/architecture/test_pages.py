"""Check that the files, tests, settings and links mentioned in the docs exist."""

import re
from dataclasses import fields
from pathlib import Path

import pytest

from gossipchat.chat.settings import CONFIG_CLASSES
from gossipchat.cluster.member.config.settings import MEMBER_TABLES
from tests.architecture.rules import LAYERS, ROOT
from tools.generate.commands_page import render_commands_page
from tools.generate.requests_page import render_requests_page
from tools.generate.settings_page import render_settings_page
from tools.generate.soak_test_page import render_soak_test_page
from tools.generate.warnings_page import render_warnings_page

PACKAGE = ROOT / "gossipchat"
DOCS = ROOT / "docs"
PAGE_PATTERNS = (
    "*.md",
    ".github/*.md",
    "docs/**/*.md",
    "bench/README.md",
    "testbed/*.md",
)
PAGES = sorted(page for pattern in PAGE_PATTERNS for page in ROOT.glob(pattern))


def read(page: Path) -> str:
    return page.read_text(encoding="utf-8")


def find_in_pages(pattern: str) -> set[str]:
    return {match for page in PAGES for match in re.findall(pattern, read(page))}


def heading_anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub generates for the headings of a page."""
    headings = re.findall(r"^#+ (.+)$", read(page), re.MULTILINE)
    return {
        re.sub(r"[^\w\- ]", "", text.lower()).replace(" ", "-") for text in headings
    }


def link_is_valid(page: Path, link: str) -> bool:
    path, _, anchor = link.partition("#")
    target = page.parent / path if path else page
    if not target.exists():
        return False
    return not anchor or anchor in heading_anchors(target)


def test_settings_page_matches_the_code() -> None:
    """If this fails, run ``make generate``."""
    assert read(DOCS / "reference" / "settings.md") == render_settings_page()


def test_commands_page_matches_the_code() -> None:
    """If this fails, run ``make generate``."""
    assert read(DOCS / "reference" / "commands.md") == render_commands_page()


def test_requests_page_matches_the_code() -> None:
    """If this fails, run ``make generate``."""
    assert read(DOCS / "reference" / "requests.md") == render_requests_page()


def test_warnings_page_matches_the_declarations() -> None:
    """If this fails, run ``make generate``."""
    assert read(DOCS / "reference" / "warnings.md") == render_warnings_page()


def test_soak_test_page_matches_the_rules() -> None:
    """If this fails, run ``make generate``."""
    assert read(DOCS / "explanation" / "testing.md") == render_soak_test_page()


def test_architecture_page_shows_the_layers_that_are_enforced() -> None:
    page = read(DOCS / "explanation" / "architecture.md")
    tree = page.partition("\n    gossipchat/\n")[2].partition("\n\nSans-I/O")[0]
    layers = [
        sorted(re.findall(r"^ {6}(\w+)", block, re.MULTILINE))
        for block in tree.split("\n\n")
    ]
    assert layers == [sorted(names) for names in LAYERS["gossipchat"]]


def test_site_lists_the_pages_in_the_order_of_the_index() -> None:
    indexed = re.findall(r"\]\((\w[\w/-]*)\.md", read(DOCS / "README.md"))
    listed = re.findall(r"^ +/docs/(\S+)$", read(DOCS / "site" / "index.rst"), re.M)

    assert listed == list(dict.fromkeys(indexed))


def test_settings_cited_in_the_docs_exist() -> None:
    cited = find_in_pages(r"\[`([a-z_]+)`\](?!\()")
    settings_page = render_settings_page()
    assert cited
    assert {name for name in cited if f"`{name}`" not in settings_page} == set()


def test_docs_do_not_mention_internal_config_fields_that_users_cannot_set() -> None:
    """The node refuses to start if a reader tries to set such a field."""
    internal_fields = {
        field.name
        for config in (*MEMBER_TABLES.values(), *CONFIG_CLASSES.values())
        for field in fields(config)
        if not field.metadata and "_" in field.name
    }
    assert internal_fields
    assert find_in_pages(r"`([a-z_]+)`") & internal_fields == set()


def test_tests_cited_in_the_docs_exist() -> None:
    defined = set()
    for path in (ROOT / "tests").rglob("test_*.py"):
        defined.update(re.findall(r"def (test_\w+)", read(path)))
    cited = find_in_pages(r"`(test_\w+)`")
    assert cited - defined == set()


def test_files_cited_in_the_docs_exist() -> None:
    """A path may be relative to the repository root or to the package."""
    cited = find_in_pages(r"`([a-z0-9_/]+/[a-z0-9_]+\.(?:py|md))`")
    missing = {
        path
        for path in cited
        if not (ROOT / path).exists() and not (PACKAGE / path).exists()
    }
    assert missing == set()


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_relative_links_point_to_existing_files_and_headings(page: Path) -> None:
    inline_links = re.findall(r"\]\(([^)\s]+)\)", read(page))
    link_definitions = re.findall(r"^\[[^\]]+\]: (\S+)$", read(page), re.MULTILINE)
    links = [link for link in inline_links + link_definitions if "://" not in link]
    assert [link for link in links if not link_is_valid(page, link)] == []
