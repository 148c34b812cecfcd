"""A member's settings, and how those that are options of a node are declared."""
