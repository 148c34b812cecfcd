"""Spread the roster and agree on a cluster key. Start reading at ``machine``."""
