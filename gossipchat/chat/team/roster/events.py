"""The event with which the team announces a new roster."""

from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.cluster.effects import DevicesChanged


class RosterChanged(DevicesChanged, frozen=True, kw_only=True):
    """
    The team's roster has changed.

    ``TeamPeer`` delivers this to the other state machines, and then to the node's
    observers.
    """

    roster: TeamRoster
    previous: TeamRoster
