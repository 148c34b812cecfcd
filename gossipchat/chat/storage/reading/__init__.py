"""What each person has read, and what is unread. Start at ``read_sets``."""
