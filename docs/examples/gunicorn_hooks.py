"""A gunicorn configuration that starts a cluster member in each worker."""


def post_worker_init(worker: object) -> None:
    """Start the member after the fork. It leaves when the worker exits."""
    from flask_app import create_member

    from gossipchat import leave_on_sigterm

    # Do not wait for joined(). If that failed, gunicorn would stop all of its workers.
    create_member().start()
    leave_on_sigterm()  # Hand over the jobs without waiting for running requests.
