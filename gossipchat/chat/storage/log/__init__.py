"""The signed batches of every feed, as they were received. Start at ``feeds``."""
