"""Check, sign and persist outgoing messages, and decode incoming ones."""
