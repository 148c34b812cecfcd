"""Check the web UI's static files, and run its JavaScript unit tests."""

import gzip
import re
import shutil
import subprocess
from hashlib import sha256
from pathlib import Path

import pytest

STATIC = Path(__file__).parents[4] / "gossipchat" / "frontends" / "web" / "static"
FIRST_PARTY_FILES = [
    path
    for path in sorted(STATIC.iterdir())
    if path.name not in ("preact.js", "htm.LICENSE")
]


def test_javascript_unit_tests_pass(tmp_path: Path) -> None:
    """Run ``page.test.js`` with Node.js. These tests do not need a browser."""
    node = shutil.which("node")
    if node is None:
        pytest.skip("node is not installed (Debian: nodejs)")
    for path in (*STATIC.glob("*.js"), Path(__file__).with_name("page.test.js")):
        shutil.copy(path, tmp_path)
    (tmp_path / "package.json").write_text('{"type": "module"}', encoding="ascii")
    result = subprocess.run(
        [node, "--test", "page.test.js"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr


def test_vendored_preact_matches_the_hash_in_its_header() -> None:
    """Auditors only need to compare the hash in the header with the npm package."""
    comment, _, body = (STATIC / "preact.js").read_text("utf-8").partition("*/\n")
    declared_hash = re.search(r"\b[0-9a-f]{64}\b", comment)
    assert declared_hash is not None
    assert declared_hash[0] == sha256(body.encode()).hexdigest()


@pytest.mark.parametrize("path", FIRST_PARTY_FILES, ids=lambda path: path.name)
def test_static_file_has_no_raw_html_sinks_or_external_urls(path: Path) -> None:
    """
    The Content Security Policy blocks both at run time; this catches them earlier.
    """
    text = path.read_text("utf-8")
    unsafe_apis = r"innerHTML|outerHTML|insertAdjacent|document\.write|eval\(|\bstyle="
    external_urls = r"url\(|@import|https?://(?!www\.w3\.org/2000/svg)\w"
    assert not re.findall(f"{unsafe_apis}|{external_urls}", text)


def test_static_files_total_less_than_60_kb_gzipped() -> None:
    """The web UI should load quickly even through a slow SSH tunnel."""
    served = [path for path in STATIC.iterdir() if path.suffix != ".LICENSE"]
    assert sum(len(gzip.compress(path.read_bytes())) for path in served) < 60_000
