"""The arguments of a cluster's constructor, and the settings that they stand for."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from msgspec import Struct

from gossipchat.base.errors import ConfigError, RefusedError, UsageError
from gossipchat.base.types import split_host_port
from gossipchat.cluster.member.config.settings import MemberSettings
from gossipchat.cluster.wire.keyring import MAX_KEYS, KeyRing, parse_key
from gossipchat.library.broadcasts.on_demand import load_log_tables


class MemberOptions(Struct, frozen=True, kw_only=True):
    """A copy of the arguments that ``BaseCluster`` documents, with absolute paths."""

    listen: str
    seeds: tuple[str, ...]
    name: str | None
    keys: tuple[str, ...] | None
    keyring_file: str | None
    tags: dict[str, str]
    data: str | None
    broadcasts: bool
    advertise: str | None
    reachable: str
    discover: bool
    label: str
    profile: str
    overrides: dict[str, dict[str, Any]]
    open: bool
    replay: bool
    grace: float

    def __repr__(self) -> str:
        """Leave out the fields, because the keys are secret."""
        return "MemberOptions(...)"

    def parse(self) -> tuple[MemberSettings, KeyRing | None]:
        """Return the settings and any keys, or raise ``UsageError``."""
        advertise = self.advertise
        settings = MemberSettings(
            data_dir=_parse_path("data", self.data),
            listen=split_host_port(self.listen),
            advertise=None if advertise is None else split_host_port(advertise),
            reachable=self.reachable,
            name=self.name,
            seeds=tuple(split_host_port(seed) for seed in self.seeds),
            keyring=_parse_path("keyring", self.keyring_file),
            open=self.open,
            replay=self.replay,
            grace=self.grace,
            discover=self.discover,
            label=self.label,
            profile=self.profile,
            is_library=True,
            tags=self.tags,
            overrides=dict(self.overrides),
            other_tables=load_log_tables,
        )
        if self.keys is not None:
            return settings, _parse_keyring(self.keys)
        _require_key_if_needed(settings)
        return settings, None


def _parse_path(name: str, text: str | None) -> Path | None:
    try:
        return None if text is None else Path(os.fsdecode(os.fsencode(text)))
    except UnicodeError:
        raise ConfigError(name, text, "must be a valid file name") from None


def _parse_keyring(keys: Sequence[str]) -> KeyRing:
    try:
        return KeyRing([parse_key(key) for key in keys])
    except RefusedError:
        raise UsageError(f"keyring has more than {MAX_KEYS} keys") from None


def _require_key_if_needed(settings: MemberSettings) -> None:
    """Raise ``UsageError`` if the settings need a cluster key but provide none."""
    if settings.lacks_key:
        raise UsageError(
            f"{settings.listen[0]} is reachable from other hosts, but there"
            " is no cluster key: pass keyring=, or pass open=True to let anyone"
            " join, and read and change the cluster's data"
        )
    if settings.discover and not settings.keyring_file:
        raise UsageError("discover=True requires a cluster key: pass keyring=")
