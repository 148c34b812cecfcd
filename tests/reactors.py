"""Twisted's global reactor, with a type that mypy can check."""

from gossipchat.cluster.member.async_utils import global_reactor

reactor = global_reactor()
