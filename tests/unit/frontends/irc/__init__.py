"""IRC: its lines, and what carries them."""
