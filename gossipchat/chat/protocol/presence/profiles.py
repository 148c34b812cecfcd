"""Validate, combine and decode the profiles that nodes publish for their people."""

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from gossipchat.base.errors import UsageError
from gossipchat.chat.model.entries import EntryKind, try_decode
from gossipchat.chat.model.presence_types import Presence, Profile, SessionState
from gossipchat.chat.team.person import AccountId
from gossipchat.cluster.log.batch import Batch

# This limit ensures that every accepted profile fits in a register entry.
MAX_NOTE_BYTES = 200
"""Maximum size of an away message."""


def validate_state(state: SessionState) -> SessionState:
    """
    Return the state of a local session in normalized form.

    Raises:
        UsageError: A field is invalid.
    """
    away_size = len((state.away or "").encode(errors="replace"))
    if away_size > MAX_NOTE_BYTES:
        raise UsageError(
            f"the away message is too long: {away_size} bytes"
            f" (at most {MAX_NOTE_BYTES})"
        )
    return _normalize(state)


def combine_sessions(sessions: Sequence[SessionState]) -> SessionState:
    """
    Combine the states of a person's sessions.

    The person is away only if all of them are.
    """
    is_away = all(session.away is not None for session in sessions)
    return SessionState(away=sessions[0].away if is_away else None)


def combine_devices(devices: Collection[Presence]) -> Presence | None:
    """
    Combine a person's presence on their devices, or return None if there are none.

    An unreachable device is ignored while another device is reachable.
    """
    if len(devices) <= 1:
        return next(iter(devices), None)
    ordered = sorted(devices, key=lambda device: (device.since_ms, device.node))
    active = [device for device in ordered if device.reachable] or ordered
    state = combine_sessions(active)
    return replace(
        active[0],
        away=state.away,
        since_ms=ordered[0].since_ms,
    )


def profiles_in(batch: Batch) -> dict[AccountId, Profile]:
    """Decode the profiles in a register, skipping any that are invalid."""
    profiles = {}
    for entry in batch.entries():
        if entry.kind != EntryKind.PRESENCE:
            continue
        profile = try_decode(entry.body, Profile)
        if profile is None:
            continue
        profiles[profile.account] = replace(
            profile,
            state=profile.state and _normalize(profile.state),
        )
    return profiles


def _truncate_note(text: str | None) -> str | None:
    """Return an optional text as a single line of at most ``MAX_NOTE_BYTES``."""
    if text is None:
        return None
    line = " ".join(text.replace("\0", " ").splitlines())
    return line.encode(errors="replace")[:MAX_NOTE_BYTES].decode(errors="ignore")


def _normalize(state: SessionState) -> SessionState:
    return SessionState(away=_truncate_note(state.away))
