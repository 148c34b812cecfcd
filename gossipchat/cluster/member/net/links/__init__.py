"""
Links: the long-lived TLS connections over which members replicate their logs.

``manager`` owns all of a node's links, and ``link`` is this node's end of one of them.
A link goes through three stages, of which the first two are in ``handshake``:

1. **TLS 1.3 handshake.** There is no certificate authority. A certificate only carries
   the node's public key, and TLS proves that the node has the private key. The dialer
   aborts unless the key belongs to the member that it meant to reach.
   ``member.net.tls_screen`` refuses costly messages before OpenSSL reads them.
2. **Hello.** Each side sends a ``Hello`` frame that proves that it has the cluster key.
   The dialer goes first, so a client without the key never receives anything that was
   derived from it. In a team, the frame proves knowledge of the team's ID instead. The
   peer then remains subject to the limits for unauthenticated connections until
   ``gossipchat.chat.team.admission`` has found it on the roster. Outside a team, the
   frame or its rejection also says which keys were removed, in case the peer still has
   one.
3. **Frames** flow in both directions until one side sends a ``Close`` frame with the
   reason. ``scheduler`` paces reading, and ``Link.send`` paces writing.

The connections that transfer files have the same stages.
"""
