"""Open the team of a member whose data directory belongs to one of its devices."""

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.cluster.member.config.settings import NodeSettings
from gossipchat.cluster.member.team import TeamMembership


def open_team(settings: NodeSettings, key: Ed25519PrivateKey) -> TeamMembership:
    """Load the chat's code for teams, without which any other member must run."""
    from gossipchat.chat.node.team_device import TeamDevice

    return TeamDevice(settings, key)
