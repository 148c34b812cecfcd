"""Find and unpack the fixtures that ``tests.compat.record`` made for each release."""

import json
import tarfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

FIXTURES = Path(__file__).with_name("fixtures")


@dataclass(frozen=True)
class Release:
    """The fixtures of one release. fixtures/README.md describes the files."""

    directory: Path

    def __str__(self) -> str:
        return self.directory.name

    @property
    def archive_path(self) -> Path:
        return self.directory / "data.tar.gz"

    @property
    def contents_path(self) -> Path:
        return self.directory / "contents.json"

    @property
    def captures_path(self) -> Path:
        return self.directory / "captures.jsonl"

    def contents(self) -> Any:
        """
        Return the fixtures' recording time, credentials and expected node contents.
        """
        return json.loads(self.contents_path.read_bytes())

    def unpack(self, node: str, parent: Path) -> Path:
        """Copy a node's data directory into ``parent``, and return the copy's path."""
        # The filters of ``extractall`` are missing in early releases of Python 3.11.
        with tarfile.open(self.archive_path) as archive:
            for member in archive:
                if member.name.split("/")[0] != node:
                    continue
                path = parent / member.name
                if content := archive.extractfile(member):
                    path.write_bytes(content.read())
                else:
                    path.mkdir()
                path.chmod(member.mode)
        return parent / node


RELEASES = [Release(path) for path in sorted(FIXTURES.iterdir()) if path.is_dir()]


def project(actual: Any, recorded: Any) -> Any:
    """
    Return the JSON value ``actual`` without the keys that ``recorded`` lacks.

    The result can be compared with ``recorded`` even if a later version adds fields.
    """
    if isinstance(actual, dict) and isinstance(recorded, dict):
        shared = [key for key in recorded if key in actual]
        return {key: project(actual[key], recorded[key]) for key in shared}
    if isinstance(actual, list) and isinstance(recorded, list):
        pairs = zip(actual, recorded, strict=False)
        return [project(*pair) for pair in pairs] + actual[len(recorded) :]
    return actual
