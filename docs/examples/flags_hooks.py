"""A gunicorn configuration that keeps a worker from serving until it has its flags."""

from typing import Any


def post_worker_init(worker: Any) -> None:
    """Load the flags, however long that takes, unless the worker is told to stop."""
    from feature_flags import REQUIRED_KEYS
    from flags_wsgi import app, create_member

    from gossipchat import WaitTimeoutError, leave_on_sigterm

    cluster = create_member().start()
    leave_on_sigterm()
    while worker.alive:
        worker.notify()  # gunicorn replaces a worker that is silent for too long.
        try:
            app.config["STORE"] = cluster.kv(timeout=5, require=REQUIRED_KEYS)
            return
        except WaitTimeoutError as error:
            # An exception from this hook would make gunicorn stop all of its workers.
            worker.log.warning("%s; still waiting", error)
