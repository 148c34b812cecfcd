"""List and enable IRCv3 capabilities. The CAP command itself is in ``registration``."""

from gossipchat.frontends.irc.call import Call
from gossipchat.frontends.irc.protocol import is_number
from gossipchat.frontends.irc.rendering import MAX_SEPARATE_LINES

MAX_MULTILINE_BYTES = 30_000
MAX_MULTILINE_LINES = MAX_SEPARATE_LINES

MAX_LIST_CHARACTERS = 380
"""Length at which a list of capabilities is continued on a new line."""

CAPABILITIES = {
    "account-notify": "",
    "account-tag": "",
    "away-notify": "",
    "batch": "",
    "cap-notify": "",
    "chghost": "",
    "echo-message": "",
    "extended-join": "",
    "extended-monitor": "",
    "invite-notify": "",
    "labeled-response": "",
    "message-tags": "",
    "multi-prefix": "",
    "no-implicit-names": "",
    "sasl": "PLAIN",
    "server-time": "",
    "setname": "",
    "standard-replies": "",
    "userhost-in-names": "",
    "draft/account-registration": "custom-account-name",
    "draft/chathistory": "",
    "draft/event-playback": "",
    "draft/message-redaction": "",
    "draft/multiline": (
        f"max-bytes={MAX_MULTILINE_BYTES},max-lines={MAX_MULTILINE_LINES}"
    ),
    "draft/read-marker": "",
    "znc.in/self-message": "",
}
"""Every supported capability, and the value that is advertised with it, if any."""


def list_available(call: Call) -> None:
    """Handle ``CAP LS [version]``."""
    client = call.client
    version = call.param(1)
    if is_number(version):
        client.cap_version = max(client.cap_version, int(version[:4]))
    if client.cap_version >= 302:
        client.capabilities |= {"cap-notify"}
    names = [
        f"{name}={value}" if value and client.cap_version >= 302 else name
        for name, value in _available(call).items()
    ]
    _send_list(call, "LS", names)


def list_enabled(call: Call) -> None:
    """Handle ``CAP LIST``."""
    _send_list(call, "LIST", sorted(call.client.capabilities))


def request(call: Call) -> None:
    """Handle ``CAP REQ``, which is either accepted or rejected as a whole."""
    client = call.client
    requested = call.param(1)
    names = requested.split()
    available = _available(call)
    is_valid = all(name.removeprefix("-") in available for name in names)
    if is_valid:
        added = {name for name in names if not name.startswith("-")}
        removed = {name[1:] for name in names if name.startswith("-")}
        client.capabilities = (client.capabilities | added) - removed
    call.add_from_server("CAP", client.nick, "ACK" if is_valid else "NAK", requested)


def _available(call: Call) -> dict[str, str]:
    available = dict(CAPABILITIES)
    if not call.client.transport.is_secure:
        del available["sasl"]
    if call.network.settings.registration != "open":
        del available["draft/account-registration"]
    return available


def _send_list(call: Call, subcommand: str, names: list[str]) -> None:
    supports_continuation = call.client.cap_version >= 302
    line = ""
    for name in names:
        if supports_continuation and len(line) + len(name) > MAX_LIST_CHARACTERS:
            call.add_from_server("CAP", call.client.nick, subcommand, "*", line)
            line = ""
        line = f"{line} {name}" if line else name
    call.add_from_server("CAP", call.client.nick, subcommand, line)
