"""Fixtures for the tests of the IRC frontend."""

import pytest

from tests.unit.frontends.irc.builders import Server


@pytest.fixture
def server() -> Server:
    """An IRC server that admits guests."""
    return Server()
