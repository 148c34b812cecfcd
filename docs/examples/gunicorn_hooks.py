"""A gunicorn configuration that starts a cluster member in each worker."""


def post_worker_init(worker: object) -> None:
    """Start the member after the fork. It leaves when the worker exits."""
    from flask_app import cluster

    cluster.start()
    # Until it has joined, the worker would claim every job. Keep this timeout below
    # gunicorn's own, which is 30 seconds.
    cluster.joined(timeout=20)
