"""Format sizes in the same way in every frontend and client."""


def format_size(size: int) -> str:
    """Format a number of bytes in decimal units, as in ``1.2 MB``."""
    for unit, unit_bytes in (("GB", 10**9), ("MB", 10**6), ("kB", 10**3)):
        if size >= unit_bytes:
            return f"{size / unit_bytes:.1f} {unit}"
    return f"{size} bytes"
