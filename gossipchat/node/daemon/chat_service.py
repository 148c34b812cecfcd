"""The Twisted service that runs a node with chat."""

from gossipchat.node.chat_node import ChatNode
from gossipchat.node.config.settings import NodeSettings
from gossipchat.node.daemon.service import MemberService
from gossipchat.node.runtime.storage import MemberStorage
from gossipchat.node.storage.chat_storage import ChatStorage
from gossipchat.node.team.enrollment import OwnerServices
from gossipchat.node.team.services import TeamServices


class ChatService(MemberService):
    """
    Run a member, the ``ChatNode`` on top of it, and their frontends.

    Attributes:
        node: The chat node, once the service has started.
    """

    node: ChatNode

    def _make_storage(self, settings: NodeSettings) -> MemberStorage:
        self._storage = ChatStorage(settings)
        return self._storage

    def _open_services(self) -> None:
        node = ChatNode(self.member, self._storage)
        owner = OwnerServices(
            people=node.people,
            accounts=node.accounts,
            revocations=node.revocations,
            team_admin=node.team_admin,
            prepare_newcomer=node.prepare_newcomer,
        )
        team = TeamServices(self.member, owner, self._configured, self._restart)
        node.invites = team.invites
        node.enrollment = team.enrollment
        self.node = node
        self._team_services = team

    def _start_services(self) -> None:
        self.node.start()
        self.node.enrollment.restore_owner_name()

    def _show_sign_in_link(self) -> None:
        node = self.node
        if node.web_url is not None and self._process.prints_to_terminal:
            secret = node.accounts.create_sign_in_link(node.people.owner)
            link = f"{self.member.frontends['web']}#{secret}"
            self._process.show_on_terminal(f"Open the web UI (one-time link): {link}")

    async def _finish_writing(self) -> None:
        self.node.revocations.try_to_flush()
        await self._storage.settled()

    def _is_in_use(self) -> bool:
        return super()._is_in_use() or self.node.people.has_sessions()
