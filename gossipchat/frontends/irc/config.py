"""
``[irc]`` of the configuration.
"""

from collections.abc import Mapping

from msgspec import Struct, ValidationError, convert, field

from gossipchat.errors import ConfigError, UsageError


class IrcSettings(Struct, frozen=True, forbid_unknown_fields=True):
    """What the face for IRC clients is told."""

    server_name: str = "irc.gossipchat"
    """What all nodes should call the server."""
    network: str = "gossipchat"
    password: str = ""
    """Who gives it as PASS is let in; empty: only the node's own user, and accounts."""
    operators: dict[str, str] = field(default_factory=dict)
    """Names and passwords for OPER."""
    registration: str = "off"
    """``open``: clients may make accounts themselves (REGISTER)."""
    origins: tuple[str, ...] = ()
    """Web sites whose pages may connect by WebSocket."""
    motd: str = ""


def parse_irc_settings(told: Mapping[str, object]) -> IrcSettings:
    """What ``[irc]`` says. Raises UsageError with a sentence."""
    try:
        settings = convert(told, IrcSettings)
    except ValidationError as mistake:
        raise UsageError(f"[irc]: {mistake}") from None
    if settings.registration not in ("off", "open"):
        raise ConfigError("irc.registration", settings.registration, REGISTRATION)
    if not 1 <= len(settings.server_name) <= 63 or " " in settings.server_name:
        needs = "must have 1 to 63 characters, without a space"
        raise ConfigError("irc.server_name", settings.server_name, needs)
    return settings


REGISTRATION = "must be off or open"
