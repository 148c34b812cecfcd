"""Describe a browser well enough for its user to recognize it in a list of sessions."""

from collections.abc import Mapping

# The first match wins. Browsers also name the ones that they are compatible with, and
# phones also name the desktop system that they derive from.
BROWSERS = {
    b"Edg": "Edge",
    b"Firefox": "Firefox",
    b"FxiOS": "Firefox",
    b"Chrome": "Chrome",
    b"CriOS": "Chrome",
    b"Safari": "Safari",
}
SYSTEMS = {
    b"iPhone": "iPhone",
    b"iPad": "iPad",
    b"Android": "Android",
    b"Windows": "Windows",
    b"Macintosh": "macOS",
    b"CrOS": "ChromeOS",
    b"Linux": "Linux",
}


def describe_browser(user_agent: bytes) -> str:
    """Turn a ``User-Agent`` header into a label such as "Firefox on Android"."""
    browser = _first_match(BROWSERS, user_agent) or "Browser"
    system = _first_match(SYSTEMS, user_agent)
    return f"{browser} on {system}" if system else browser


def _first_match(names: Mapping[bytes, str], user_agent: bytes) -> str | None:
    return next((name for word, name in names.items() if word in user_agent), None)
