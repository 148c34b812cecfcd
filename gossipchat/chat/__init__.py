"""
The team chat: people, rooms, messages and files, on the cluster's replicated log.

- ``team`` has the people, and decides which devices may be in the cluster.
- ``files`` transfers attachments between members.
- ``model`` has the plain values: messages, conversations and markup.
- ``protocol`` turns log entries into messages, rooms and presence, and the reverse.
- ``storage`` keeps the log and the messages in SQLite, and attachments on disk.
- ``node`` adds all of that to a running member, as the services that the API calls.

The first four are sans-I/O, and each package imports only those listed before it.

The chat detects no failures and forwards nothing: ``gossipchat.cluster`` does both. It
has no screens or listening ports either, which are in ``gossipchat.server`` and
``gossipchat.apps``.

Read these first. They follow a message from its author to its readers:

1. ``model/bodies.py``: what a message is.
2. ``node/services/messaging/sending.py``: what happens when a person sends one.
3. ``protocol/delivery/outgoing.py``: how that ``SendRequest`` is signed and logged.
4. ``storage/writing/transactions.py``: when it is durable, and may be replicated.
5. ``protocol/delivery/incoming.py``: how each of the other nodes decodes it.

Between the last two, ``cluster/replication/push.py`` carries it across the network.
After them, ``server/api/message_streams.py`` shows it.
"""
