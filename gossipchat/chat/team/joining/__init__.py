"""Put a new device on the roster with an invite code. Start at ``join_messages``."""
