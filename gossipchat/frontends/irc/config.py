"""Parse the ``[irc]`` table of the configuration file."""

from collections.abc import Mapping

from msgspec import Struct, ValidationError, convert, field

from gossipchat.errors import ConfigError, UsageError

MAX_SERVER_NAME_CHARACTERS = 63


class IrcSettings(Struct, frozen=True, forbid_unknown_fields=True):
    """The settings of the IRC frontend."""

    server_name: str = "irc.gossipchat"
    """The server name that clients see. Use the same name on every node."""
    network: str = "gossipchat"
    """The network name that clients see."""
    guests: bool = False
    """Whether clients may connect without an account (``--irc-guests``)."""
    password: str = ""
    """The password that guests must send with ``PASS``. Empty means none is needed."""
    operators: dict[str, str] = field(default_factory=dict)
    """The password of each IRC operator, by name (``OPER``)."""
    registration: str = "off"
    """``open`` if guests may create their own accounts (``REGISTER``), or ``off``."""
    motd: str = ""
    """The message of the day."""


def parse_irc_settings(table: Mapping[str, object]) -> IrcSettings:
    """
    Validate the ``[irc]`` table and convert it to settings.

    Raises:
        UsageError: The table has an unknown key or an invalid value.
    """
    try:
        settings = convert(table, IrcSettings)
    except ValidationError as exc:
        raise UsageError(f"[irc]: {exc}") from None

    if settings.registration not in ("off", "open"):
        raise ConfigError(
            "irc.registration", settings.registration, "must be 'off' or 'open'"
        )
    name = settings.server_name
    if not 1 <= len(name) <= MAX_SERVER_NAME_CHARACTERS or " " in name:
        raise ConfigError(
            "irc.server_name",
            name,
            f"must be 1 to {MAX_SERVER_NAME_CHARACTERS} characters long with no spaces",
        )
    return settings
