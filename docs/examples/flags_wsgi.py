"""
A Flask application whose workers serve only once they have their feature flags.

    export SEEDS=127.0.0.1:7946,127.0.0.1:7947
    gunicorn -c flags_hooks.py --workers 2 flags_wsgi:app
"""

import os

from feature_flags import is_enabled
from flask import Flask

from gossipchat import Cluster

app = Flask(__name__)


def create_member() -> Cluster:
    """Return a new member. Put its store in ``app.config["STORE"]`` before serving."""
    return Cluster(seeds=os.environ["SEEDS"].split(","))


@app.get("/")
def checkout() -> dict[str, object]:
    """Report a flag, from the store that ``flags_hooks.py`` has loaded."""
    return {"pid": os.getpid(), "checkout": is_enabled(app.config["STORE"], "checkout")}
