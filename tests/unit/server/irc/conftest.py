"""Fixtures for the tests of the IRC frontend."""

import pytest

from tests.unit.server.irc.builders import Server


@pytest.fixture
def server() -> Server:
    """An IRC gateway on a node whose owner is Alice."""
    return Server()
