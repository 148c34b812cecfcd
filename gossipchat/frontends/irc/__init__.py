"""Any IRC client: what an IRC server is to it, over one node."""
