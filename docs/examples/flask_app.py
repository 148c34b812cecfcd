"""
A Flask application whose workers share jobs by consistent hashing.

    gossipchat node --no-chat    # any running member can be the seed
    SEEDS=127.0.0.1:7946 gunicorn -c gunicorn_hooks.py --workers 5 flask_app:app

The member is created here, but started in each worker by ``gunicorn_hooks.py``. That
works with and without ``--preload``.
"""

import os

from flask import Flask

from gossipchat import Cluster

JOBS = [f"job-{number}" for number in range(100)]
WORKER = {"role": "worker"}

app = Flask(__name__)
cluster = Cluster(seeds=os.environ["SEEDS"].split(","), tags=WORKER)


@app.get("/jobs")
def jobs() -> dict[str, object]:
    """Report the owner of every job, as the worker that got this request sees it."""
    # The tag excludes the seed and any other members that do not run jobs.
    owners = {job: cluster.owner(job, WORKER) for job in JOBS}
    return {"worker": cluster.name, "pid": os.getpid(), "owners": owners}
