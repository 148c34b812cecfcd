"""
Serf's RPC protocol, so that the ``serf`` command and its client libraries can be used.

``protocol`` decodes and encodes the messages, ``commands`` carries them out, and
``server`` manages the connections. The protocol is described in ``docs/agent/rpc.html``
of Serf's documentation.
"""
