"""Choose the handle of a node's owner when ``--nick`` is not given."""

from gossipchat.base.system.platforms import login_name
from gossipchat.base.types import AuthorKey
from gossipchat.chat.team.identity.handles import MAX_HANDLE_CHARACTERS, suggest_handle

SHARED_LOGINS = frozenset(
    {
        *("admin", "administrator", "app", "debian", "ec2-user", "gossipchat"),
        *("nobody", "pi", "root", "ubuntu", "user", "vagrant"),
    }
)
"""Login names that many hosts have, and that therefore do not identify a person."""


def personal_login() -> str | None:
    """Return the login name as a handle, or None if it does not identify a person."""
    login = suggest_handle(login_name() or "nobody")
    return None if login.lower() in SHARED_LOGINS else login


def default_handle(node_name: str) -> str:
    """
    Return the handle for a node outside a team.

    One person often starts such nodes on many hosts, and nodes that share a handle look
    like impostors to each other. The node's name is unique, and says which host it is.
    """
    # Long names usually differ at the end.
    return suggest_handle(node_name[-MAX_HANDLE_CHARACTERS:])


def login_handle(
    *, login: str | None, is_main_node: bool, is_name_chosen: bool, key: AuthorKey
) -> str | None:
    """
    Return the handle that replaces the default one in a team, or None to keep it.

    The plain login name is reserved for the node in a user's standard data directory.

    Args:
        login: The result of ``personal_login``.
        is_main_node: Whether the node uses the user's standard data directory.
        is_name_chosen: Whether the node's name was configured instead of generated.
        key: The node's key.
    """
    if login is None or is_main_node:
        return login
    return None if is_name_chosen else default_handle(f"{login}-{key.hex()[:4]}")
