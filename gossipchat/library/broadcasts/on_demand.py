"""Load the parts of the chat that a member without broadcasts may turn out to need."""

from collections.abc import Mapping

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.cluster.member.config.settings import MemberSettings
from gossipchat.cluster.member.team import TeamMembership


def open_team(settings: MemberSettings, key: Ed25519PrivateKey) -> TeamMembership:
    """Open the team of a member whose data directory belongs to one."""
    from gossipchat.chat.node.team_device import TeamDevice

    return TeamDevice(settings, key)


def load_log_tables() -> Mapping[str, type]:
    """Return the tables that ``overrides`` can have besides those of the cluster."""
    from gossipchat.chat.settings import CONFIG_CLASSES

    return CONFIG_CLASSES
