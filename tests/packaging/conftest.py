"""What is installed is started, too."""

from tests.processes.conftest import lab, wired

__all__ = ["lab", "wired"]
