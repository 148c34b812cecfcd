"""Encode text as a QR code that a client can draw without a library."""


def qr_rows(text: str) -> tuple[str, ...]:
    """
    Encode text as a QR code, and return its rows as strings of ``0`` and ``1``.

    ``1`` is a dark square. The blank border (the quiet zone) is not included.
    """
    # Most nodes never show a QR code, so they need not pay for the import.
    import segno

    matrix = segno.make_qr(text).matrix
    return tuple("".join(map(str, row)) for row in matrix)
