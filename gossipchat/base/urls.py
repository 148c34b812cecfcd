"""The normal form of an HTTPS address."""

import re

_URL = re.compile(r"https://(?P<host>[\w.:\[\]-]+)(?P<path>/[\w./~-]*)?", re.ASCII)


def normalize_https_url(text: str) -> str | None:
    """Return an address with a trailing slash, or None if it is not a plain one."""
    match = _URL.fullmatch(text)
    if match is None:
        return None
    # Browsers normalize their Origin header in the same way.
    host = match["host"].lower().removesuffix(":443")
    return f"https://{host}{(match['path'] or '').rstrip('/')}/"
