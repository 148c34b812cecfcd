"""The description of a node that ``gossipchat info`` and ``serf info`` print."""

import os
import sys
from typing import Any

from gossipchat import __version__
from gossipchat.api.launch import hash_arguments
from gossipchat.base.system.platforms import cpu_architecture
from gossipchat.cluster.member.running import RunningMember
from gossipchat.server.config.settings import settings_of


def describe_node(member: RunningMember) -> dict[str, Any]:
    """Describe the node's configuration in the sections used by ``serf info``."""
    settings = settings_of(member)
    return {
        "agent": {
            "name": member.name,
            "address": str(member.address),
            "version": __version__,
            "data": str(settings.data),
            "chat": not settings.no_chat,
            "profile": settings.profile,
            "grace": settings.grace,
            "log_level": settings.log_level,
        },
        "event_handlers": [str(handler) for handler in settings.event_handlers],
        "runtime": {
            "os": sys.platform,
            "arch": cpu_architecture(),
            "version": f"python{sys.version.split()[0]}",
            "pid": os.getpid(),
            "arguments_hash": hash_arguments(sys.argv[1:]),
        },
        "serf": {
            "encrypted": member.keyring is not None,
            **member.members.stats(),
        },
        "tags": member.members.local_tags,
    }
