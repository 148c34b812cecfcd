"""Notice that gossipchat's files have changed underneath a running node."""

from pathlib import Path

from gossipchat.api.warnings import INSTALLATION_CHANGED
from gossipchat.base.warnings import Problem

VERSION_FILE = Path(__file__).parents[2] / "VERSION"


class Installation:
    """
    The installed package, as it was when the node started.

    Installers replace every file of a package, so one of them stands for all.
    """

    def __init__(self, version_file: Path = VERSION_FILE) -> None:
        self._file = version_file
        self._modified_ns = version_file.stat().st_mtime_ns
        self._version = self._read_version()

    def warnings(self) -> list[Problem]:
        """Return a warning if the package has been replaced or removed."""
        try:
            modified_ns = self._file.stat().st_mtime_ns
            # Some package managers give every file the same time.
            version = self._read_version()
        except (FileNotFoundError, NotADirectoryError):
            change = f"its files in {self._file.parent} are gone"
        except OSError:  # For example, the process is out of file descriptors.
            return []
        else:
            if version != self._version:
                change = f"{version} is now installed"
            elif modified_ns != self._modified_ns:
                change = "gossipchat has been reinstalled since it started"
            else:
                return []
        detail = f"restart the node, because it runs {self._version}, and {change}"
        return [INSTALLATION_CHANGED.problem(detail)]

    def _read_version(self) -> str:
        return self._file.read_text("ascii", "replace").strip()
