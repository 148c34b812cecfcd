"""
The work of the database's writer thread.

Start with ``batch_writer`` for what is written, and with ``transactions`` for when it
becomes durable.
"""
