"""
Find the live members with which messages are stuck.

A firewall or a wrong MTU can stop every message while every member stays alive, and an
open link proves nothing. A node therefore asks the members in turn, over UDP, whether
they have the entries that it has, whoever wrote them. A member that lacks some keeps
the time, and repeats its answer until they arrive, so both report the same blockage.

- ``asking`` has one member confirm our entries.
- ``answering`` waits for the entries that one member has asked about.
- ``monitor`` decides whose turn it is, runs both until they are idle, and reports.

docs/explanation/replication.md says when a node must warn and when it must not. In
between, either answer is right, so such cases need no code.
"""

from gossipchat.cluster.replication.health.monitor import Blockage, DeliveryHealth
from gossipchat.cluster.replication.health.timing import CHECK_INTERVAL, WARNING_DELAY

__all__ = ["CHECK_INTERVAL", "WARNING_DELAY", "Blockage", "DeliveryHealth"]
