"""Record revocations in the device's own feed."""

from collections.abc import Collection, Set

from gossipchat.base.containers import batched
from gossipchat.base.types import AuthorKey
from gossipchat.chat.model.entries import MAX_IDS_PER_REVOCATION
from gossipchat.chat.node.services.durable_log.chat_storage import ChatStorage
from gossipchat.chat.node.services.people.revocations import RevocationFeed
from gossipchat.chat.protocol.core.events import RevokeRequest
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.cluster.member.running import RunningMember


class StoredRevocationFeed(RevocationFeed):
    """The revocations in the log of a member with chat."""

    def __init__(self, member: RunningMember, storage: ChatStorage) -> None:
        self.is_restored = storage.stored.is_restored
        self._member = member
        self._database = storage.database

    def find_revoked(
        self, ids: Collection[str], device: AuthorKey | None = None
    ) -> Set[str]:
        """Return the IDs that we, or ``device``, have revoked. This blocks briefly."""
        return self._database.find_revoked(ids, device)

    @deferred
    async def publish(self, ids: Collection[str]) -> None:
        """Durably add IDs to the feed, in as many entries as they need."""
        for part in batched(ids, MAX_IDS_PER_REVOCATION):
            await self._member.driver.request(
                RevokeRequest(request_id=object(), ids=part)
            )

    def end_restore(self) -> None:
        """Record that the invites that may have come from a backup are canceled."""
        self._database.end_restore()
