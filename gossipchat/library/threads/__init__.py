"""
Run a member on a thread of its own, for ``Cluster`` and ``AsyncCluster``.

Start reading at ``member_thread``. ``futures`` hands results back to the program.
"""
