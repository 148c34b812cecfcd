"""The description that PyPI shows, where a relative link leads nowhere."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from markdown_it import MarkdownIt

from gossipchat import __version__

ROOT = Path(__file__).parents[2]
URL = "https://example.org/owner/gossipchat"


@pytest.mark.full
def test_links_and_images_point_to_files_of_the_release(tmp_path: Path) -> None:
    pytest.importorskip("setuptools")
    metadata = (ROOT / "pyproject.toml").read_text("utf-8")
    metadata = re.sub(r"(?m)^.*\bRepository = .*", f'Repository = "{URL}/"', metadata)
    (tmp_path / "pyproject.toml").write_text(metadata, "utf-8")
    (tmp_path / "gossipchat").mkdir()
    for name in ("setup.py", "LICENSE", "README.md", "gossipchat/VERSION"):
        shutil.copy(ROOT / name, tmp_path / name)

    command = [sys.executable, "setup.py", "--long-description"]
    description = subprocess.check_output(command, cwd=tmp_path, encoding="utf-8")

    html = MarkdownIt().enable("table").render(description)
    assert 'href="https://twisted.org"' in html
    for attribute, view in (("href", "blob"), ("src", "raw")):
        targets = re.findall(f'{attribute}="([^"#]*)', html)
        assert [each for each in targets if not each.startswith("https://")] == []
        prefix = f"{URL}/{view}/v{__version__}/"
        paths = [each.removeprefix(prefix) for each in targets if each.startswith(URL)]
        assert paths
        assert [path for path in paths if not (ROOT / path).exists()] == []
