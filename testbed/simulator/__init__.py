"""
A deterministic simulator that runs gossipchat's state machines in virtual time.

Start with ``testbed.simulator.cluster.SimulatedCluster``. See
docs/explanation/testing.md for an overview. The tests and benchmarks import this
package, but it is not installed.
"""
