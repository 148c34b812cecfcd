"""
The IRC frontend, which presents the whole cluster to IRC clients as a single server.

The modules are listed here from the bottom up. Each imports only earlier ones.

- ``config`` and ``protocol``: the settings, and the syntax of IRC lines.
- ``formatting``: the rendering of spans as IRC formatting codes.
- ``users``: people and their presence, in IRC's terms.
- ``send_queue``: the lines that are waiting for one client to read them.
- ``client``: the state and output of one client, and the user it is registered as.
- ``positions`` and ``delivery``: how far each client has received each conversation.
- ``directory``: which users exist, and which rooms they are in.
- ``rendering``: the translation of chat messages into IRC lines.
- ``private_rooms``, ``presence`` and ``relay``: the observers that turn events
  on the node into lines for clients.
- ``event_pump``: the pacing of those events.
- ``network``: all of the above, assembled for one node.
- ``call``, ``replay``, ``commands`` and ``dispatcher``: the handling of commands.
- ``connection`` and ``server``: the Twisted protocols and the service.
"""
