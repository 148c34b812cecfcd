"""Check the web UI's static files, and run its JavaScript unit tests."""

import gzip
import posixpath
import re
import shutil
import subprocess
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

from gossipchat.server.web.site import (
    CONTENT_TYPES,
    STATIC_DIR,
    read_static_file,
    startup_modules,
)

SERVED_FILES = {
    path.relative_to(STATIC_DIR).as_posix(): path
    for path in sorted(STATIC_DIR.rglob("*"))
    if path.suffix in CONTENT_TYPES and path.suffix != ".png"
}
"""The text files. The installed app's icons are left out."""


def test_javascript_unit_tests_pass(tmp_path: Path) -> None:
    """Run the ``*.test.js`` files with Node.js, next to a copy of the web UI."""
    node = shutil.which("node")
    if node is None:
        pytest.skip("node is not installed (Debian: nodejs)")
    shutil.copytree(STATIC_DIR, tmp_path, dirs_exist_ok=True)
    for name, path in SERVED_FILES.items():
        (tmp_path / name).write_bytes(read_static_file(path))
    tests = [shutil.copy(path, tmp_path) for path in Path(__file__).parent.glob("*.js")]
    assert tests
    shutil.copy(Path(__file__).parents[2] / "chat/model/typed_code.json", tmp_path)
    (tmp_path / "package.json").write_text('{"type": "module"}', encoding="ascii")
    result = subprocess.run(
        [node, "--test", *tests],
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr


def test_static_files_have_no_raw_html_sinks_or_external_urls() -> None:
    """
    The Content Security Policy blocks raw HTML and external URLs at run time. This test
    catches them without a browser.
    """
    unsafe_apis = r"[iI]nnerHTML|outerHTML|insertAdjacent|document\.write|eval\("
    external_urls = r"url\(|@import (?!\{)|https?://(?!www\.w3\.org/2000/svg)\w"
    findings = {
        name: re.findall(f"{unsafe_apis}|{external_urls}", path.read_text("utf-8"))
        for name, path in SERVED_FILES.items()
        if not name.startswith("vendor/")
    }
    assert {name: found for name, found in findings.items() if found} == {}


def test_first_visit_downloads_less_than_190_kb() -> None:
    """
    The web UI should load quickly even through a slow SSH tunnel. The limit does not
    include the emoji data, which is fetched in the background, but does include the
    modules that are loaded on demand.
    """
    loaded = [path for name, path in SERVED_FILES.items() if name != "vendor/emoji.js"]
    compressed = [gzip.compress(read_static_file(path)) for path in loaded]
    assert sum(map(len, compressed)) < 190_000


def test_startup_modules_include_the_chat_but_not_the_lazily_loaded_modules() -> None:
    """A single static import would add a lazily loaded module to every page load."""
    bodies = {name: path.read_bytes() for name, path in SERVED_FILES.items()}
    lazy_parts = re.findall(r'from "\./(.+)";', bodies["lazy-parts.js"].decode())

    modules = set(startup_modules(bodies))

    assert {"main.js", "conversation/rows.js", "vendor/preact.js"} <= modules
    assert "network/panel.js" in lazy_parts
    assert modules.isdisjoint(lazy_parts)


def test_neither_modules_nor_directories_import_each_other() -> None:
    """This includes dynamic imports. A type in a comment is not an import."""
    modules: TopologicalSorter[str] = TopologicalSorter()
    directories: TopologicalSorter[str] = TopologicalSorter()
    for name, path in SERVED_FILES.items():
        code = re.sub(r"(?s)/\*\*.*?\*/", "", path.read_text("utf-8"))
        directory = posixpath.dirname(name)
        for specifier in re.findall(r'(?:from |import\()"(\.[^"]+)"', code):
            imported = posixpath.normpath(posixpath.join(directory, specifier))
            modules.add(name, imported)
            importer, target = name.split("/")[0], imported.split("/")[0]
            if importer != target:
                directories.add(importer, target)

    # A cycle raises an error that lists its members.
    assert list(modules.static_order())[-1] == "main.js"
    assert list(directories.static_order())[-1] == "main.js"
