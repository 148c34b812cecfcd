"""A node's part in a team: spreading the roster, admitting devices and sharing keys."""
