"""The packaging tests start real nodes with the fixtures of the end-to-end tests."""

from tests.e2e.conftest import lab, wired

__all__ = ["lab", "wired"]
