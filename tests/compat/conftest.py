"""The compatibility tests share the fixtures and hooks of the end-to-end tests."""

from tests.e2e.conftest import internet, lab, pytest_runtest_makereport

__all__ = ["internet", "lab", "pytest_runtest_makereport"]
