"""
Share state among a person's devices, and discard entries of removed devices.

Start reading at ``linked`` for sharing, and at ``discarding`` for removals.
"""
