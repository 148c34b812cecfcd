"""
Network I/O: UDP packets, TCP streams, TLS links, LAN discovery and addresses.

Start reading at ``transport``, which passes connections on to ``streams`` and
``links``.
"""
