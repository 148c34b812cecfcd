"""The names by which people know a team's servers."""

from collections import Counter
from functools import lru_cache

from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.team.identity.handles import SUFFIX_SEPARATOR
from gossipchat.chat.team.identity.people import People
from gossipchat.cluster.member.bootstrap import key_suffix

SUFFIX_DIGITS = 6
"""Number of ID digits that tell two servers with the same name apart."""


def server_names(people: People) -> dict[AuthorKey, str]:
    """
    Return the shortest name that tells each current server from the others.

    The result is shared, and must not be changed.
    """
    ids = {} if people.roster is None else people.roster.servers
    return _shortest_names(
        tuple((key, id, people.get(id).handle) for key, id in ids.items())
    )


# Cached because a list of people needs the names for each hosted device.
@lru_cache(maxsize=1)
def _shortest_names(
    servers: tuple[tuple[AuthorKey, PersonId, str], ...],
) -> dict[AuthorKey, str]:
    ids = {key: id for key, id, _ in servers}
    handles = {key: handle for key, _, handle in servers}
    short = {key: without_key_suffix(handle, key) for key, handle in handles.items()}
    handle_counts = Counter(handles.values())
    short_counts = Counter(short.values())
    names = {}
    for key, handle in handles.items():
        if short_counts[short[key]] == 1:
            names[key] = short[key]
        elif handle_counts[handle] == 1:
            names[key] = handle
        else:
            names[key] = with_id_suffix(handle, ids[key])
    return names


def without_key_suffix(name: str, key: AuthorKey) -> str:
    """Reduce a member's default name, such as ``monitor-3fa2``, to its host name."""
    return name.removesuffix(key_suffix(key)) or name


def with_id_suffix(name: str, id: PersonId) -> str:
    """Make a server's name unique with the start of its ID."""
    return name + SUFFIX_SEPARATOR + id[:SUFFIX_DIGITS]
