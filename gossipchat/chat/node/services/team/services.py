"""The services with which a node invites to a team, or joins or leaves one."""

from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.node.services.people.revocations import RevocationFeed, Revocations
from gossipchat.chat.node.services.team.enrollment import (
    Enrollment,
    OwnerOptions,
    OwnerServices,
    Restart,
    StartupFiles,
)
from gossipchat.chat.node.services.team.invites import InviteManager
from gossipchat.chat.node.services.team.join_relay import JoinRelay
from gossipchat.cluster.effects import InviteFrameReceived
from gossipchat.cluster.member.running import RunningMember


class TeamServices:
    """
    A node's invites and enrollment. In a team, they also answer join requests.

    Args:
        member: The open member.
        chat: The node's chat services, or None if it runs without chat.
        configured: The settings that the user gave, before any address was chosen.
        restart: Restarts the node.
        startup_files: Returns the daemon's files for a team.

    Attributes:
        invites: This device's invites.
        enrollment: Creates, joins and leaves a team.

    Raises:
        StorageError: The file of invites cannot be read.
    """

    def __init__(
        self,
        member: RunningMember,
        chat: OwnerServices | None,
        configured: OwnerOptions,
        restart: Restart,
        startup_files: StartupFiles,
    ) -> None:
        self._chat = chat
        if chat is None:
            revocations = Revocations(RevocationFeed(), member.reactor)
            self.invites = InviteManager(member, revocations, known_people=list)
            member.warnings.add_source(revocations.warnings)
            member.resources.add_job(revocations.run)
            member.resources.on_close(revocations.close)
        else:
            self.invites = InviteManager(
                member,
                chat.revocations,
                chat.people.table.all,
                chat.host.keys_of if chat.host else None,
                order_key=lambda: chat_of(member.peer).handovers.order_key,
            )
        self.enrollment = Enrollment(member, chat, configured, restart, startup_files)
        if member.team_device is not None:
            self._relay = JoinRelay(member, self._respond)
            if chat is not None:
                chat.host_requests.deliver = self._relay.deliver
            member.transport.on_invite_query = self._relay.handle_query
            member.observers.add(self._handle_event)
            if member.joining.discovery is not None:
                member.joining.discovery.invite_keyring = self.invites.beacon_keyring

    @property
    def is_in_use(self) -> bool:
        """Whether an invite is open, or the node is joining or leaving a team."""
        return self.enrollment.is_busy or bool(self.invites.open_invites())

    async def _respond(self, payload: bytes) -> bytes:
        if self._chat is not None and self._chat.host_requests.is_request(payload):
            return await self._chat.host_requests.respond(payload)
        return await self.invites.respond(payload)

    def _handle_event(self, event: object) -> None:
        if isinstance(event, InviteFrameReceived):
            self._relay.handle_frame(event)
