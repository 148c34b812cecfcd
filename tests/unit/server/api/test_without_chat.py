"""Tests for the API of a node that runs with ``--no-chat``."""

from gossipchat.server.api.handlers import invites
from gossipchat.server.api.member_api import INVITE_REQUESTS


def test_node_without_chat_serves_every_request_about_invites() -> None:
    assert invites.HANDLERS.names == INVITE_REQUESTS
