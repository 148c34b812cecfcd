"""
List and rotate the encryption keys of the whole cluster.

Each member applies an operation to its own keyring in ``data_dir.KeyringManager``.
"""

from msgspec.structs import replace

from gossipchat.base.errors import (
    ConfirmationNeededError,
    PermanentRefusalError,
    RefusedError,
)
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.cluster.member.driver import Driver
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.events import KeysResult
from gossipchat.cluster.membership.machine import Membership
from gossipchat.cluster.membership.serf import lockouts


class ClusterKeys:
    """The keyrings of all members, as an open member reaches them."""

    def __init__(
        self, membership: Membership, driver: Driver, *, is_encrypted: bool
    ) -> None:
        self._membership = membership
        self._driver = driver
        self._is_encrypted = is_encrypted

    @deferred
    async def request(
        self, operation: str, key: bytes | None = None, *, force: bool = False
    ) -> KeysResult:
        """
        List or change the encryption keys of all members.

        Args:
            operation: One of ``list``, ``install``, ``use`` and ``remove``.
            key: The key to operate on, or None for ``list``.
            force: Whether to go ahead even if that could lock a member out.

        Returns:
            The result once all members have responded or the operation has timed out.
            It includes the keys that the members have afterward.

        Raises:
            ConfirmationNeededError: The change needs ``force``.
            RefusedError: The cluster is not encrypted.
        """
        if not self._is_encrypted:
            raise PermanentRefusalError(
                "this node has no keys, so its cluster is not encrypted; to encrypt it,"
                " give every node the same keyring (`gossipchat keygen --write`) and"
                " restart them all"
            )
        request = events.KeysRequest(request_id=object(), operation=operation, key=key)
        if operation in ("use", "remove") and not force:
            found: events.Lockouts = await self._driver.request(
                replace(request, is_check=True)
            )
            if found.absent or found.behind:
                reason = lockouts.describe(found, operation, self._membership.name)
                raise ConfirmationNeededError(reason)
        result: KeysResult = await self._driver.request(request)
        if operation == "list":
            return result
        try:
            listing = await self.request("list")
        except RefusedError:
            return result  # The change was made, even though the listing failed.
        return replace(
            result, primary=listing.primary, keys=listing.keys, absent=listing.absent
        )
