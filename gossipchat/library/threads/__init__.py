"""
Run a member on a thread of its own, for ``Cluster`` and ``AsyncCluster``.

Start reading at ``member_thread``. It runs a ``private_reactor``, which other threads
interrupt through ``waker``. ``futures`` and ``python_logging`` hand results and log
events to the program. ``forks_and_exits`` pauses the threads for a fork and makes
their members leave at exit, and ``exit_status`` then reports a lost write.
"""
