"""
Ways into the cluster and the chat: the command line, the terminal UI and the demo.

They reach a node only through ``gossipchat.client``. Start reading at ``cli.main``.
"""
