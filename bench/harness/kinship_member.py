"""
Run one member of a kinship cluster and print its view of the other members.

    python bench/harness/kinship_member.py NAME HOST:PORT PRESET KEY [SEED]

The output is one JSON object per line, with the fields ``name`` and ``status``. The
current members are printed first, followed by every change. KEY is 32 bytes in base64,
or an empty string to disable encryption.
"""

import json
import sys
from typing import Any

from kinship import Config, EventsLost, State, UserMessage
from kinship.blocking import Cluster

STATUS_NAMES = {
    State.ALIVE: "alive",
    State.SUSPECT: "suspect",
    State.DEAD: "dead",
    State.LEFT: "left",
}


def main() -> None:
    """Join the cluster and report status changes until the process is killed."""
    name, address, preset, key, *seeds = sys.argv[1:]
    settings: dict[str, Any] = {"name": name, "bind": address, "seeds": seeds}
    if key:
        settings["keys"] = [key]
    else:
        settings["insecure_plaintext"] = True
    cluster = Cluster(getattr(Config, preset)(**settings)).start()

    events = cluster.events()
    for member in cluster.members():
        _print_status(member.name, member.state)
    for event in events:
        if isinstance(event, EventsLost):
            for member in cluster.members():
                _print_status(member.name, member.state)
        elif event is not None and not isinstance(event, UserMessage):
            _print_status(event.member.name, event.member.state)


def _print_status(name: str, state: State) -> None:
    print(json.dumps({"name": name, "status": STATUS_NAMES[state]}), flush=True)


if __name__ == "__main__":
    main()
