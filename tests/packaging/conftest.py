"""What is installed is started, too."""

from tests.e2e.conftest import lab, wired

__all__ = ["lab", "wired"]
