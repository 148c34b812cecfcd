"""`gossipchat chat`, on the whole screen or line by line."""
