"""The Twisted service that runs a node with chat."""

from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.chat.node.machines import find_team, team_of
from gossipchat.chat.node.services.durable_log.chat_storage import ChatStorage
from gossipchat.chat.node.services.team.enrollment import OwnerServices
from gossipchat.chat.node.services.team.new_server import NewServer
from gossipchat.chat.node.services.team.services import TeamServices
from gossipchat.chat.team.person import PersonKind
from gossipchat.cluster.member.async_utils import CoalescedCall
from gossipchat.cluster.member.saved_state import MemberStorage
from gossipchat.server.config.settings import NodeSettings
from gossipchat.server.daemon.next_steps import client_command, next_steps
from gossipchat.server.daemon.service import MemberService
from gossipchat.server.data_files import LOG_FILE

CODE_REPEAT_DELAY = 3.0
"""Seconds for which log lines may follow a server's code before it is shown again."""


class ChatService(MemberService):
    """
    Run a member, the ``ChatNode`` on top of it, and their frontends.

    Attributes:
        node: The chat node, once the service has started.
    """

    node: ChatNode
    _new_server: NewServer | None = None

    def _make_storage(self, settings: NodeSettings) -> MemberStorage:
        self._storage = ChatStorage(
            settings, nick=settings.nick, log_path=settings.data / LOG_FILE
        )
        return self._storage

    def _open_services(self) -> None:
        node = ChatNode(
            self.member,
            self._storage,
            allows_private_push=self.settings.allow_private_push,
        )
        owner = OwnerServices(
            people=node.people,
            accounts=node.accounts,
            revocations=node.revocations,
            team_admin=node.team_admin,
            host_requests=node.host_requests,
            host=node.host,
            storage=self._storage,
        )
        team = TeamServices(
            self.member,
            owner,
            self._configured,
            self._restart,
            self._team_startup_files,
        )
        node.invites = team.invites
        node.enrollment = team.enrollment
        self.node = node
        self._team_services = team
        member = self.member
        if find_team(member.peer) is not None:
            seeds = member.joining.seeds
            member.resources.add_job(
                seeds.keep_trying_any, node.servers.addresses_to_try
            )
            if member.key in team_of(member.peer).roster.servers:
                member.resources.add_job(
                    node.servers.keep_announcing,
                    self.settings.domain,
                    self._public_url,
                    node.push.failing_people,
                )
        elif self.settings.server:
            self._new_server = NewServer(member, self._restart)

    def _public_url(self) -> str | None:
        access = self.node.web_access
        return self.node.web_url if access is not None and access.is_open else None

    def _start_services(self) -> None:
        self.node.start()
        self.node.enrollment.restore_owner_name()

    def _web_url_to_show(self) -> str:
        # Nobody opens a browser on a server, so its loopback address is of no use.
        public_url = self._public_url() if self.settings.server else None
        return public_url or super()._web_url_to_show()

    def _show_next_step(self) -> None:
        node = self.node
        if self._new_server is not None:
            self._show_server_code(self._new_server)
        elif node.people.table.get(node.people.owner).kind is PersonKind.SERVER:
            return
        elif self.settings.log_format == "plain":
            self._greet()
        else:
            super()._show_next_step()
            self._show_sign_in_link()

    def _greet(self) -> None:
        """Tell the person who has started the node how to use it."""
        show = self._process.show
        is_daemon = self._process.is_daemon
        show("\ngossipchat is running. Press Ctrl-C to stop it.\n")
        if self._process.prints_to_terminal:
            self._show_sign_in_link()
        elif self.node.web_url is not None:
            # The output may be a log, so it must not contain the link's secret.
            web = client_command(self.settings, "web", is_daemon=is_daemon)
            show(f"To open the web UI, run: {web}")
        for line in next_steps(self.member, is_daemon=is_daemon):
            show(line)
        show("")

    def _show_sign_in_link(self) -> None:
        node = self.node
        if node.web_url is not None and self._process.prints_to_terminal:
            secret = node.accounts.create_sign_in_link(node.people.owner)
            link = f"{self.member.frontends['web']}#{secret}"
            self._process.show_on_terminal(f"Open the web UI (one-time link): {link}")

    def _show_server_code(self, server: NewServer) -> None:
        """Print the code. On a terminal, repeat it whenever log lines have followed."""
        member = self.member

        def show() -> None:
            if member.is_leaving or server.has_joined:
                return
            self._process.show_on_terminal("")
            for line in server.instructions():
                self._process.show(line)
            self._process.show_on_terminal("")

        show()
        if self._process.prints_to_terminal and not self._process.is_daemon:
            repeat = CoalescedCall(member.reactor, show)
            unsubscribe = member.log.watch(
                member.log.level,
                lambda _: repeat.schedule(CODE_REPEAT_DELAY),
            )
            member.resources.on_close(unsubscribe, repeat.cancel)

    async def _finish_writing(self) -> None:
        self.node.revocations.try_to_flush()
        await self._storage.settled()

    def _is_in_use(self) -> bool:
        return super()._is_in_use() or self.node.people.has_sessions()
