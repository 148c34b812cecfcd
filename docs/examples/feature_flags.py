"""Feature flags of which every worker has a complete copy before it serves."""

import json

from gossipchat import BroadcastMessage, Cluster


class FeatureFlags:
    """The flags of a started member. Creating this waits until it has all of them."""

    def __init__(self, cluster: Cluster, timeout: float = 30) -> None:
        self._cluster = cluster
        self._latest: dict[str, tuple[str, bool]] = {}
        position = cluster.caught_up(timeout).result()
        if position:
            for message in cluster.broadcasts(since=0):
                self._apply(message)
                if message.position >= position:
                    break
        # Reading twice does no harm, and retention cannot invalidate position 0.
        cluster.subscribe_broadcasts(self._apply, since=0)

    def is_enabled(self, name: str) -> bool:
        """Return whether a flag is on. A flag that was never set is off."""
        return name in self._latest and self._latest[name][1]

    def set(self, name: str, *, is_enabled: bool) -> None:
        """Change a flag, and wait until another member has stored the change."""
        self._cluster.broadcast(json.dumps([name, is_enabled]).encode(), topic="flags")
        self._cluster.flush()

    def _apply(self, message: BroadcastMessage) -> None:
        if message.topic == "flags":
            name, is_enabled = json.loads(message.payload)
            # Changes can arrive in any order, but all members agree on the sort key.
            change = (message.sort_key, is_enabled)
            self._latest[name] = max(change, self._latest.get(name, change))
