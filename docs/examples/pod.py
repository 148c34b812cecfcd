"""A worker for a Kubernetes Deployment. See docs/how-to/run-on-kubernetes.md."""

import os
import signal
import sys
from pathlib import Path

# PID 1 ignores SIGTERM until it has a handler, so set one before the slow imports.
signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))

from gossipchat import Cluster, leave_on_sigterm  # noqa: E402

leave_on_sigterm()

namespace = os.environ["POD_NAMESPACE"]
cluster = Cluster(
    name=os.environ["POD_NAME"],
    listen=os.environ["POD_IP"],
    reachable="yes",
    seeds=[f"gossipchat.{namespace}.svc.cluster.local"],
    label=f"gossipchat.{namespace}",
    keyring=Path(sys.argv[1]),
)
changes = cluster.changes()
with cluster:
    cluster.joined(timeout=None)
    for change in changes:
        print(change.member.name, change.kind.value, flush=True)
