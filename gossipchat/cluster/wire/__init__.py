"""
Encoding and decoding of memberlist messages, Serf messages and link frames.

Start reading at ``packets`` for UDP, at ``streams`` for memberlist's TCP, and at
``frames`` for links. The formats are in docs/reference/wire-format.md.
"""
