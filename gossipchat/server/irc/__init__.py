"""
The IRC gateway, in which each connection is one signed-in person's client of the API.

Connections share only the table of people. Each translates its client's commands into
requests, and the API's streams into lines. From the bottom up, the modules are:

- ``protocol``: the syntax of IRC lines.
- ``formatting`` and ``rendering``: a chat message as text, and as lines.
- ``api_client``: requests and streams, without a socket in between.
- ``output``: what one client has negotiated, and how lines reach it.
- ``positions``: the last message that each client has received.
- ``people``, ``channels`` and ``relay``: what a client is told, and has been told.
- ``client``: all of the above for one client, before and after it has signed in.
- ``commands``: the table of commands, and their handlers.
- ``connection`` and ``server``: the Twisted protocol and the service.
"""
