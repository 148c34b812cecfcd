"""A team of nodes that lives through years of working days in virtual time."""
