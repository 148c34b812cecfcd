"""The aging tests share the fixtures and hooks of the end-to-end tests."""

from tests.e2e.conftest import lab, pytest_runtest_makereport

__all__ = ["lab", "pytest_runtest_makereport"]
