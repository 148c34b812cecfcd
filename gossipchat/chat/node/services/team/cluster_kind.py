"""Determine how devices get into a running member's cluster."""

from gossipchat.base.errors import RefusedError
from gossipchat.chat.node.machines import find_team
from gossipchat.chat.team.admission_mode import AdmissionMode
from gossipchat.cluster.member.running import RunningMember


def admission_mode_of(member: RunningMember) -> AdmissionMode:
    """Return whether a member is in a team, in a shared-key cluster or in neither."""
    if find_team(member.peer) is not None:
        return AdmissionMode.TEAM
    settings = member.settings
    if member.keyring is not None or settings.open or settings.seeds:
        return AdmissionMode.SHARED_KEY
    if member.members.knows_others():
        return AdmissionMode.SHARED_KEY
    return AdmissionMode.ALONE


def refuse_on_new_server(member: RunningMember) -> None:
    """Raise ``RefusedError`` if a member is a server that is not in a team yet."""
    if member.settings.server and find_team(member.peer) is None:
        saved_options = member.settings.data / "options.json"
        raise RefusedError(
            "this node is a server; create the team on your own computer, and run"
            " `gossipchat server add` there with the code that the server printed. If"
            f" this is your own computer, stop the node and delete {saved_options}"
        )


def refuse_with_live_keys(member: RunningMember) -> None:
    """Raise ``RefusedError`` if entering a team would put values out of reach."""
    if member.has_live_keys:
        raise RefusedError(
            "this node's key-value store has keys, and a team has no such store; delete"
            " them first (`gossipchat kv list`, `gossipchat kv delete KEY`), or use a"
            " separate data directory for the team (--data DIR)"
        )
