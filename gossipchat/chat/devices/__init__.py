"""Share state among a person's devices, and discard entries of removed devices."""
