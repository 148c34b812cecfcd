"""Generate the user-facing text for roster changes, and for refused changes."""

import shlex
from collections.abc import Iterable

from gossipchat.base.errors import UsageError, short_repr
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.base.wording import join_with_and
from gossipchat.chat.node.services.people.directory import PeopleService
from gossipchat.chat.team.identity.handles import validate_handle
from gossipchat.chat.team.person import PersonKind
from gossipchat.chat.team.roster.edits import RosterEdit
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.statements import (
    DeviceList,
    RosterGrant,
    RosterStatement,
    TeamRank,
)

PERSON_PREFIX_DIGITS = 8

KEY_PREFIX_DIGITS = 16
"""Number of hex digits shown of a device key. With fewer digits, an attacker could
generate a key that looks the same as another device's."""

MAX_DEVICE_NAME_CHARACTERS = 40

_ROLE_NAMES = {
    TeamRank.OWNER: "the owner",
    TeamRank.ADMIN: "an admin",
    TeamRank.MEMBER: "a member",
}


class RosterText:
    """Describe the statements and people in a team's roster as English sentences."""

    def __init__(self, roster: TeamRoster, people: PeopleService) -> None:
        self._roster = roster
        self._people = people

    def statement(self, statement: RosterStatement) -> str:
        """
        Describe a signed roster change in plain English.

        A statement signed with a stolen device can combine an invitation with a
        removal, so the text includes everything that changes who has access.
        """
        body = statement.body
        sentences = [f"{self._signer(statement)} {self._action(body)}."]
        others = [
            self.device_name(former.proof.device)
            for former in body.former
            if former.is_final and (body.devices or former.proof.person != body.person)
        ]
        if others:
            sentences.append(f"This removed {join_with_and(others, limit=None)}.")
        return " ".join(sentences)

    def details(self, statement: RosterStatement) -> str:
        """Identify the devices that signed a roster change and that it lists."""
        sentences = []
        if statement.body.authority is not None:
            sentences.append(f"Signed on {self._devices([statement.signer])}.")
        listed = [proof.device for proof in statement.body.devices]
        if listed:
            sentences.append(f"Gives access to {self._devices(listed)}.")
        return " ".join(sentences)

    def void(self, statement: RosterStatement, unmet: RosterEdit) -> str:
        """
        Explain to the user that a conflicting roster change has overruled a statement.

        The text begins with the consequence, such as a removed person being back in the
        team. ``unmet`` is the part of the change that has not taken effect.
        """
        nick = self.nick(unmet.person, unmet.handle)
        if unmet.is_removal:
            effect = f"{nick} is back in the team"
        elif unmet.unlink:
            effect = (
                f"{nick}'s {self._devices(sorted(unmet.unlink))} is back in the team"
            )
        elif unmet.person not in self._roster.people:
            effect = f"{nick} is no longer in the team"
        else:
            effect = f"A change to {nick} was undone"
        report = (
            f"{effect}, because a change made elsewhere overruled this one:"
            f" {self.statement(statement)} {self.details(statement)}"
        )
        if statement.id in self._roster.counting:
            return report
        # A removed device can sign such a statement at any time, and hand it to a node.
        return (
            f"{report} The device that signed it has lost its authority, and may have"
            " signed this only afterward."
        )

    def not_permitted(self, edit: RosterEdit, needed: TeamRank) -> str:
        """Return the error message for a roster edit that requires a higher role."""
        is_former = edit.person not in self._roster.people
        if needed is TeamRank.ROOT and edit.is_removal and is_former:
            return (
                f"{self.nick(edit.person)} was removed with the team's recovery key, so"
                " this needs --recovery-key FILE"
            )
        if needed is TeamRank.ROOT and edit.is_removal:
            return "the owner cannot be removed; make someone else the owner first"
        if needed is TeamRank.ROOT:
            return (
                "only the team's recovery key can change its owner, or the owner's role"
                " or primary device"
            )
        who = _ROLE_NAMES[needed]
        if edit.primary is None:
            return f"only {who} can make this change to {self.nick(edit.person)}"
        arguments = [self.nick(edit.person), self._people.node_name(edit.primary)]
        return (
            f"only {who} can choose this primary device; ask them to run"
            f" `gossipchat team primary-device {shlex.join(arguments)}`"
        )

    def not_primary(self, person: PersonId) -> str:
        """
        Return the error message for a roster edit tried on a non-primary device.

        Only a person's primary device may sign changes to the team's roster.
        """
        entry = self._roster.people.get(person)
        if entry is None or entry.primary is None:
            return "this device cannot change the team; ask someone with a higher role"
        return (
            f"only your primary device, {self._people.node_name(entry.primary)}, can"
            " change the team; if it is lost, see"
            " `gossipchat team primary-device --help`"
        )

    def nick(self, person: PersonId, given_handle: str = "") -> str:
        """Return a person's nick, even if they were never on this node's roster."""
        known = self._people.table.get(person)
        if known.kind is PersonKind.SERVER:
            return f"the server {known.nick}"
        if known.devices or known.is_removed:
            return known.nick
        try:
            return f"{validate_handle(given_handle)}~{person[:PERSON_PREFIX_DIGITS]}"
        except UsageError:
            return known.nick

    def device_name(self, device: AuthorKey) -> str:
        """Return a device's name in quotes. A hosted device has only its host's."""
        # Devices choose their own names. The quotes keep a name from posing as part of
        # the sentence.
        name = short_repr(self._people.device_label(device), MAX_DEVICE_NAME_CHARACTERS)
        return (
            f"browser access through {name}" if device in self._roster.hosts else name
        )

    def _signer(self, statement: RosterStatement) -> str:
        if statement.body.authority is None:
            return "The recovery key"
        # Identify the signer by device key. The ``authority`` field is unreliable,
        # because a grant that was ratified after its signer's removal can name someone
        # else's authority.
        device = statement.signer
        former = (
            person for person, key in self._roster.former_devices if key == device
        )
        person = self._roster.devices.get(device) or next(former, None)
        return "Someone" if person is None else self.nick(person)

    def _action(self, body: RosterGrant | DeviceList) -> str:
        names = [self.device_name(proof.device) for proof in body.devices]
        devices = join_with_and(names, limit=None)
        if isinstance(body, DeviceList):
            if body.leaving is not None:
                return f"asked to leave the team, and listed their devices as {devices}"
            return f"changed their devices to {devices}"
        nick = self.nick(body.person, body.handle)
        if body.role is None:
            return f"removed {nick}"
        role = _ROLE_NAMES[body.role]
        if not body.replaces and body.devices[0].is_server:
            return f"added {self._devices([body.devices[0].device])} as a server"
        if not body.replaces:
            return f"invited {nick} as {role}"
        if body.role is self._previous_role(body):
            return f"changed {nick}'s devices to {devices}"
        return f"made {nick} {role}"

    def _previous_role(self, grant: RosterGrant) -> TeamRank | None:
        """Return the role that a grant replaced, if it is certain."""
        retained = self._roster.retained
        replaced = [retained[key].body for key in grant.replaces if key in retained]
        roles = {body.role for body in replaced if isinstance(body, RosterGrant)}
        return roles.pop() if len(roles) == 1 else None

    def _devices(self, devices: Iterable[AuthorKey]) -> str:
        # The key tells look-alike names apart.
        return ", ".join(
            f"{self.device_name(device)} ({device.hex()[:KEY_PREFIX_DIGITS]})"
            for device in devices
        )
