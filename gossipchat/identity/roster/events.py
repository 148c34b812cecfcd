"""The event that notifies a node's state machines of a new team roster."""

from msgspec import Struct

from gossipchat.identity.roster.evaluation import TeamRoster


class RosterChanged(Struct, frozen=True, kw_only=True):
    """
    The team's roster has changed.

    The team state machine emits this. ``Peer`` delivers it to the other state machines,
    and then to the node's observers. It does not occur in a shared-key cluster.
    """

    roster: TeamRoster
    previous: TeamRoster
