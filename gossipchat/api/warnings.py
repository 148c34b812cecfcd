"""Declare the warnings of the daemon and its frontends, and list all warnings."""

from gossipchat.base import warnings as member_warnings
from gossipchat.base.warnings import SEVERITIES, Audience, WarningKind


def all_warning_kinds() -> dict[str, WarningKind]:
    """Return the declarations of every layer by code, the most important first."""
    # A node without chat needs this module, but must not load the chat.
    from gossipchat.chat import warnings as chat_warnings

    modules = (vars(member_warnings), vars(chat_warnings), globals())
    values = (value for names in modules for value in names.values())
    kinds = {value.code: value for value in values if isinstance(value, WarningKind)}
    return {code: kinds[code] for code in SEVERITIES}


WEB_UI_FAILED = WarningKind(
    code="web_ui_failed",
    title="The web UI cannot be loaded",
    meaning="The code that serves browsers and webhooks failed to load, usually because"
    " the installation has changed. Their connections are closed.",
    advice="Restart the node. If that does not help, reinstall gossipchat.",
    is_forwarded=True,
)
CERTIFICATE = WarningKind(
    code="certificate",
    title="Certificate problem",
    meaning="A TLS certificate is missing, cannot be renewed, has expired or is about"
    " to expire.",
    advice="Fix the cause that the warning gives, before phones and the senders of"
    " alerts refuse to connect.",
    audience=Audience.OWNER,
    is_forwarded=True,
)
INSTALLATION_CHANGED = WarningKind(
    code="installation_changed",
    title="The installation has changed",
    meaning="gossipchat was upgraded, moved or removed after the node started. The node"
    " still runs the old code, and may fail to load parts of it.",
    advice="Run `gossipchat stop` and start the node again, or restart its service.",
    audience=Audience.OWNER,
    is_forwarded=True,
)
UNENCRYPTED = WarningKind(
    code="unencrypted",
    title="This cluster is open to its network",
    meaning="The node listens on the network without a team or a cluster key. Anyone on"
    " its private network can read and write public rooms, and change or delete"
    " values.",
    advice="Give every member the same keyring (`gossipchat keygen --write`).",
    audience=Audience.OWNER,
)
PORT_CHANGED = WarningKind(
    code="port_changed",
    title="Not at the usual address",
    meaning="The node, its web UI or its IRC server is not at its usual address,"
    " normally because another program has the port.",
    advice="Free the port and restart the node, or update whatever uses the old"
    " address.",
    audience=Audience.OWNER,
    is_forwarded=True,
)
