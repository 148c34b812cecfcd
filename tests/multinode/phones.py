"""A stand-in for Web Push, which collects a person's notifications."""

from gossipchat.base.errors import RefusedError
from gossipchat.chat.model.notification_info import NotificationInfo
from gossipchat.chat.node.services.messaging.person_view import PersonView
from tests.fakes import FakeNode


class Phone:
    """A recipient that is not an open client, like a push subscription."""

    def __init__(
        self,
        node: FakeNode,
        view: PersonView | None = None,
        *,
        shows_private_text: bool = True,
    ) -> None:
        self.node = node
        self.is_reachable = True
        self._received: list[NotificationInfo] = []
        notifications = (view or node.owner).notifications
        notifications.add_recipient(
            self._deliver, shows_private_text=shows_private_text
        )

    def after(self, seconds: float = 10) -> list[tuple[str, str]]:
        """Let time pass, and return the title and body of each new notification."""
        self.node.clock.pump([1] * int(seconds))
        received = [(each.title, each.body) for each in self._received]
        self._received.clear()
        return received

    def _deliver(self, notification: NotificationInfo) -> None:
        if not self.is_reachable:
            raise RefusedError("the push service is down")
        self._received.append(notification)
