"""Encode text as a QR code that a client can draw without a library."""


def qr_rows(text: str) -> tuple[str, ...]:
    """Return the rows of a QR code without its quiet zone. ``1`` is a dark module."""
    # Most nodes never show a QR code, so they need not pay for the import.
    import segno

    matrix = segno.make_qr(text).matrix
    return tuple("".join(map(str, row)) for row in matrix)
