"""
Track who is online on each node.

Presence refers to people only by ID. Their names are in ``identity.people``.

Each node publishes the profiles of its people in registers (``presence_registers``),
and the ``PresenceTable`` is the combined view of all nodes. A local change appears in
it immediately, and is published at most once a second.

A person can have several sessions, such as a terminal and an IRC client, and in a team
several devices. They are listed once, for as long as any of these is online.

A *speaker* is a person who sent a message without a session. Speakers are listed for a
while, but give up their slots to people who open a session.
"""

from collections.abc import Iterable
from math import inf

from msgspec import Struct, field
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import AuthorKey, FeedId, NodeName, PersonId, clamp_wall_ms
from gossipchat.chat.model.presence_types import (
    Presence,
    Profile,
    SessionsChanged,
    SessionState,
)
from gossipchat.chat.protocol.core.events import Effect
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.presence.presence_registers import LocalRegisters
from gossipchat.chat.protocol.presence.profiles import (
    combine_devices,
    combine_sessions,
    profiles_in,
    validate_state,
)
from gossipchat.chat.team.person import AccountId
from gossipchat.cluster.effects import Notify
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.membership.events import NameChanged, Status
from gossipchat.cluster.membership.member_list import MembersChanged


class _Node(Struct):
    """The presence state of one node."""

    registers: dict[int, dict[AccountId, Profile]] = field(default_factory=dict)
    """The profiles that a remote node last published, by epoch."""
    profiles: dict[AccountId, Profile] = field(default_factory=dict)
    """The profiles of its people who are online."""
    people: dict[AccountId, PersonId] = field(default_factory=dict)
    """The person under whom each of the node's accounts is listed. This can change,
    because a team's roster can assign a device to another person."""


class PresenceTable:
    """The presence of every person in the cluster."""

    def __init__(self, state: ChatState) -> None:
        self._state = state
        self._people = state.people
        self._local = _Node()
        self._nodes = {state.local_key: self._local}
        """This node, and the members that have published a register."""
        self._listed: dict[PersonId, Presence] = {}
        self._by_device: dict[PersonId, dict[AuthorKey, Presence]] = {}
        """The presence of each listed person on each of their devices."""
        self._registers = LocalRegisters(state)
        self._speakers: dict[AccountId, float] = {}
        """The accounts that are listed as online only because they recently sent a
        message, each with the time at which that listing expires."""
        self._has_left = False

    # --- Reading ----------------------------------------------------------------------

    def get(self, person: PersonId) -> Presence | None:
        """Return a person's presence, or None if they are offline."""
        return self._listed.get(person)

    def all(self) -> list[Presence]:
        """Return the presence of everyone who is online, sorted by ID."""
        return [self._listed[person] for person in sorted(self._listed)]

    def has_session(self, person: PersonId) -> bool:
        """
        Return whether a local person has a client open.

        The result is False for a person who is listed as online only because they
        recently sent a message.
        """
        account = self._people.devices.local_account(person)
        return account in self._local.profiles and account not in self._speakers

    def node_name(self, device: AuthorKey) -> NodeName:
        """Return a member's name, or the start of its key if it is not a member."""
        return self._state.node_name(device) or NodeName(device.hex()[:8])

    # --- Other nodes ------------------------------------------------------------------

    def handle_members(self, report: MembersChanged) -> list[Effect]:
        """Update the table after members have joined, left or changed."""
        effects: list[Effect] = []
        if any(isinstance(change, NameChanged) for change in report.changes):
            effects += self._refresh_node(self._state.local_key)
        for node in report.nodes:
            if node.member is None or not node.member.has_log:
                effects += self._forget(node.key)
            elif node.key in self._nodes:
                effects += self._refresh_node(node.key)
            elif not node.is_status_only:
                for batch in self._state.log.registers_of(node.key):
                    effects += self.handle_register(batch.feed, batch)
        return effects

    def _forget(self, key: AuthorKey) -> list[Effect]:
        """Mark a node's people as offline, because it is no longer a member."""
        if key not in self._nodes:
            return []
        offline = [Profile(account=account) for account in self._nodes[key].profiles]
        effects = self._set_profiles(key, offline)
        del self._nodes[key]
        return effects

    def handle_register(self, feed: FeedId, batch: Batch | None) -> list[Effect]:
        """
        Apply an update to a node's presence register. A ``batch`` of None removes it.
        """
        if feed.author == self._state.local_key:
            return self._registers.handle_own_batch(feed.epoch, batch) if batch else []
        member = self._state.members.with_key(feed.author)
        if member is None or not member.has_log:
            return []  # The register is read once its author becomes a member.

        node = self._nodes.setdefault(feed.author, _Node())
        previous = node.registers.pop(feed.epoch, {})
        updated = {account: Profile(account=account) for account in previous}
        if batch is not None:
            self._state.clock.adopt(batch.entries()[-1].order_key)
            node.registers[feed.epoch] = profiles_in(batch)
            updated |= node.registers[feed.epoch]
        # A person who came back can be in two registers until both updates arrive.
        for _, profiles in sorted(node.registers.items()):
            for account in profiles.keys() & updated.keys():
                if profiles[account].state:
                    updated[account] = profiles[account]
        effects = self._set_profiles(feed.author, updated.values())
        return effects + self._await_expiry(feed.author)

    def _online_from_now(self, profile: Profile) -> Profile:
        return replace(profile, since_ms=clamp_wall_ms(self._state.wall_ms))

    def _refresh_node(self, key: AuthorKey) -> list[Effect]:
        """Report any change in the presence of a node's people."""
        node = self._nodes.get(key)
        if node is None or not node.profiles:
            return []
        effects = self._await_expiry(key)
        for profile in node.profiles.values():
            effects += self._report(key, profile)
        return effects

    def _await_expiry(self, key: AuthorKey) -> list[Effect]:
        """Refresh an unreachable node's people when its grace period ends."""
        remaining = self._expires_at(key) - self._state.now
        if remaining <= 0 or not self._nodes[key].profiles:
            return []
        return self._state.call_later(remaining, self._refresh_node, key)

    def _expires_at(self, key: AuthorKey) -> float:
        """Return when a node's people go offline, or infinity if it is reachable."""
        if key == self._state.local_key:
            return inf
        member = self._state.members.with_key(key)
        # A restored member may have been dead for days, so it gets no grace period.
        if member is None or member.is_restored or member.status is Status.LEFT:
            return -inf
        if member.is_live:
            return inf
        return member.changed_at + self._state.config.user_grace

    # --- Local people -----------------------------------------------------------------

    def validate_session(self, person: PersonId, session: SessionState) -> SessionState:
        """
        Return the state of a local person's session in normalized form.

        Raises:
            UsageError: A field is invalid.
            RefusedError: The person is not on this node, or the node is full.
        """
        account = self._people.local.require_account(person)
        if not self._has_slot_for(account) and not self._speakers:
            limit = self._state.config.max_local_users
            raise RefusedError(f"this node has reached its limit of {limit} users")
        return validate_state(session)

    def handle_sessions_changed(self, changed: SessionsChanged) -> list[Effect]:
        """Combine a person's sessions into one profile, or take the person offline."""
        # A removed person no longer has a local account, but still has to go offline.
        account = self._people.devices.account_on(changed.person, self._state.local_key)
        if account is None or self._has_left:
            return []
        if not changed.sessions:
            return self._go_offline(account)

        effects: list[Effect] = []
        if not self._has_slot_for(account):
            if not self._speakers:
                return []
            # Take the oldest speaker offline to free a slot.
            oldest_speaker = next(iter(self._speakers))
            effects += self._update(Profile(account=oldest_speaker))
        profile = self._local_profile(account)
        was_speaker = self._speakers.pop(account, None) is not None
        if was_speaker or profile.state is None:
            profile = self._online_from_now(profile)
        profile = replace(profile, state=combine_sessions(changed.sessions))
        effects += self._update(profile)
        return effects + self._registers.publish()

    def log_all_out(self) -> list[Effect]:
        """Take every local person offline for good, because this node is leaving."""
        self._has_left = True
        effects: list[Effect] = []
        for account in list(self._local.profiles):
            effects += self._update(Profile(account=account))
        return effects + self._registers.close()

    def record_speaker(self, person: PersonId) -> list[Effect]:
        """
        List a message's sender as online for a short time, if they have no client open.

        Nothing happens if this node already lists as many people as it can.
        """
        linger = self._state.config.speaker_linger
        account = self._people.devices.local_account(person)
        if account is None or linger <= 0:
            return []
        if self._has_left or self.has_session(person):
            return []
        if not self._has_slot_for(account):
            return []

        profile = self._local_profile(account)
        effects: list[Effect] = []
        if profile.state is None:
            profile = self._online_from_now(profile)
            effects += self._update(replace(profile, state=SessionState()))
            effects += self._registers.publish()
        self._speakers[account] = self._state.now + linger
        return effects + self._expire_speaker(account)

    def _expire_speaker(self, account: AccountId) -> list[Effect]:
        """
        Mark a sender with no client open as offline once ``speaker_linger`` has passed.

        If that time has not passed yet, another check is scheduled.
        """
        if account not in self._speakers:
            return []
        remaining = self._speakers[account] - self._state.now
        if remaining > 0:
            return self._state.call_later(remaining, self._expire_speaker, account)
        return self._go_offline(account)

    def _local_profile(self, account: AccountId) -> Profile:
        return self._local.profiles.get(account) or Profile(account=account)

    def _has_slot_for(self, account: AccountId) -> bool:
        profiles = self._local.profiles
        return account in profiles or len(profiles) < self._state.config.max_local_users

    def _go_offline(self, account: AccountId) -> list[Effect]:
        effects = self._update(Profile(account=account))
        return effects + self._registers.publish()

    def _update(self, profile: Profile) -> list[Effect]:
        """Store a local profile."""
        previous = self._local_profile(profile.account)
        if profile == previous:
            return []
        if profile.state is None:
            self._speakers.pop(profile.account, None)
        self._registers.update(profile)
        return self._set_profiles(self._state.local_key, [profile])

    # --- The combined view ------------------------------------------------------------

    def _set_profiles(
        self, key: AuthorKey, profiles: Iterable[Profile]
    ) -> list[Effect]:
        known = self._nodes[key].profiles
        effects: list[Effect] = []
        for profile in profiles:
            if profile.state is None:
                known.pop(profile.account, None)
            else:
                known[profile.account] = profile
            effects += self._report(key, profile)
        return effects

    def _report(self, key: AuthorKey, profile: Profile) -> list[Effect]:
        """Update a person's presence on one device, and report any visible change."""
        node = self._nodes[key]
        person = self._people.devices.person_on(key, profile.account)
        effects: list[Effect] = []
        listed_as = node.people.pop(profile.account, person)
        if listed_as != person:
            effects += self._set_presence(listed_as, key, None)
        on_device = self._describe(person, key, profile)
        if on_device is not None:
            node.people[profile.account] = person
        return effects + self._set_presence(person, key, on_device)

    def _set_presence(
        self,
        person: PersonId,
        key: AuthorKey,
        on_device: Presence | None,
    ) -> list[Effect]:
        devices = self._by_device.pop(person, {})
        devices.pop(key, None)
        if on_device is not None:
            devices[key] = on_device
        if devices:
            self._by_device[person] = devices
        previous = self._listed.get(person)
        current = combine_devices(devices.values())
        if current == previous:
            return []
        if current is None:
            last = self._listed.pop(person)
            return [Notify(replace(last, online=False))]
        self._listed[person] = current
        return [Notify(current)]

    def _describe(
        self, person: PersonId, key: AuthorKey, profile: Profile
    ) -> Presence | None:
        state = profile.state
        expires_at = self._expires_at(key)
        if state is None or self._state.now >= expires_at:
            return None
        if self._people.devices.is_server(person):
            return None
        return Presence(
            person=person,
            node=self.node_name(key),
            away=state.away,
            since_ms=profile.since_ms,
            reachable=expires_at == inf,
        )
