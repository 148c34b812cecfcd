"""What tests on processes get."""

from tests.e2e.conftest import lab, pytest_runtest_makereport, wired

__all__ = ["lab", "pytest_runtest_makereport", "wired"]
