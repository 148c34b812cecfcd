"""
The webhooks of all nodes, as their bots announce them, and admins' orders to stop one.

An admin cannot ask a node that is off to remove a webhook. The admin's device then
writes an order to its feed of revocations, which any member can pass on. The node
carries it out when it arrives, if its author is still an admin.
"""

from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import NamedTuple

from twisted.internet.defer import Deferred

from gossipchat.base.errors import StorageError
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.node.services.people.revocations import Revocations
from gossipchat.chat.team.identity.people import People

HOST_DIGITS = 32
"""Hex digits of the host's key in an order. A revoked ID can have 64 characters."""


class KnownWebhook(NamedTuple):
    """A webhook that a node has announced. Its texts have not been validated."""

    host: AuthorKey
    id: str
    bot: PersonId
    room: str
    """The name of its room, or an empty string if that is private."""


class TeamWebhooks:
    """What every node knows about webhooks, even while their hosts are unreachable."""

    def __init__(self, people: People, revocations: Revocations) -> None:
        self._people = people
        self._revocations = revocations
        self._has_ordered: dict[tuple[AuthorKey, str], bool] = {}
        """Whether a device has given an order. Each check of the warnings asks."""

    def all(self) -> list[KnownWebhook]:
        """Return the webhooks of the current nodes, including this one."""
        records = self._people.records
        hosts = filter(self._people.devices.is_admitted, records.webhook_hosts())
        return [
            KnownWebhook(host=host, id=each.id, bot=record.id, room=each.room)
            for host in sorted(hosts)
            for record in records.signed_by(host)
            if not record.statement.is_removed
            for each in record.statement.webhooks
        ]

    def active_on(self, host: AuthorKey) -> list[KnownWebhook]:
        """Return the webhooks of a node, except those whose removal is pending."""
        return [
            KnownWebhook(host=host, id=each.id, bot=record.id, room=each.room)
            for record in self._people.records.signed_by(host)
            if not record.statement.is_removed
            for each in record.statement.webhooks
            if not (each.room and self._is_ordered(removal_order(host, each.id)))
        ]

    def note_orders(self, author: AuthorKey, ids: Collection[str]) -> None:
        """Take note of a device's new revocations, which may not be on disk yet."""
        for order in (removal_order(each.host, each.id) for each in self.all()):
            if order in ids:
                self._has_ordered[author, order] = True

    def admin_devices(self) -> frozenset[AuthorKey]:
        """Return the devices whose orders count. A hosted device has no rank."""
        roster = self._people.roster
        if roster is None:
            return frozenset()
        is_admin = self._people.is_team_admin
        return frozenset(key for key in roster.nodes if is_admin(roster.devices[key]))

    def order_removal(self, host: AuthorKey, id: str) -> Deferred[None]:
        """As an admin, durably order a node to remove a public room's webhook."""
        order = removal_order(host, id)

        def look_up_again(_: None) -> None:
            for device in self.admin_devices():
                if not self._has_ordered.get((device, order)):
                    self._has_ordered.pop((device, order), None)

        return self._revocations.revoke([order]).addCallback(look_up_again)

    def find_ordered(
        self, host: AuthorKey, ids: Collection[str], by: Iterable[AuthorKey]
    ) -> set[str]:
        """Return the webhooks that some devices have stored orders for. This blocks."""
        orders = {removal_order(host, id): id for id in ids}
        return {
            orders[order]
            for device in (by if orders else ())
            for order in self._revocations.find_revoked_by(device, orders)
        }

    def _is_ordered(self, order: str) -> bool:
        keys = [(device, order) for device in self.admin_devices()]
        with suppress(StorageError):  # The status reports it.
            for device, _ in keys - self._has_ordered.keys():
                found = self._revocations.find_revoked_by(device, [order])
                self._has_ordered[device, order] = bool(found)
        return any(map(self._has_ordered.get, keys))


def removal_order(host: AuthorKey, id: str) -> str:
    """Return the ID whose revocation orders a node to remove a webhook."""
    # A node chooses the IDs that it announces. With a bare one, it could make an admin
    # revoke another node's webhook, or one of the admin's own sessions.
    return f"webhook/{host.hex()[:HOST_DIGITS]}/{id}"
