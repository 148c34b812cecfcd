"""The files of the page: what is in them, and what they make of what the node tells."""

import gzip
import re
import shutil
import subprocess
from hashlib import sha256
from pathlib import Path

import pytest

STATIC = Path(__file__).parents[4] / "gossipchat" / "frontends" / "web" / "static"
OWN = [
    path
    for path in sorted(STATIC.iterdir())
    if path.name not in ("preact.js", "htm.LICENSE")
]


def test_the_page_shows_what_the_node_tells(tmp_path: Path) -> None:
    """``page.test.js``, under node: it needs no browser."""
    node = shutil.which("node")
    if node is None:
        pytest.skip("node is not installed (Debian: nodejs)")
    for path in (*STATIC.glob("*.js"), Path(__file__).with_name("page.test.js")):
        shutil.copy(path, tmp_path)
    (tmp_path / "package.json").write_text('{"type": "module"}', encoding="ascii")
    ran = subprocess.run(
        [node, "--test", "page.test.js"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr


def test_the_one_foreign_file_is_what_it_says() -> None:
    """Whoever checks the hash against npm's package has checked the file."""
    comment, _, body = (STATIC / "preact.js").read_text("utf-8").partition("*/\n")
    told = re.search(r"\b[0-9a-f]{64}\b", comment)
    assert told is not None
    assert told[0] == sha256(body.encode()).hexdigest()


@pytest.mark.parametrize("path", OWN, ids=lambda path: path.name)
def test_no_file_makes_html_or_asks_others(path: Path) -> None:
    """The rules that the browser is given forbid it; here one sees which line."""
    text = path.read_text("utf-8")
    html = r"innerHTML|outerHTML|insertAdjacent|document\.write|eval\(|\bstyle="
    elsewhere = r"url\(|@import|https?://(?!www\.w3\.org/2000/svg)\w"
    assert not re.findall(f"{html}|{elsewhere}", text)


def test_the_whole_page_is_small() -> None:
    """60 kB as it is sent, so that it opens at once over a tunnel, too."""
    sent = [path for path in STATIC.iterdir() if path.suffix != ".LICENSE"]
    assert sum(len(gzip.compress(path.read_bytes())) for path in sent) < 60_000
