"""Drive a ``ChatSession`` with scripted responses and record its requests."""

from gossipchat.client.connection import JsonObject
from gossipchat.tui.commands import ChatSession

# The IDs of the requests that a session sends when it starts.
LIVE_MESSAGES = 1
MEMBERS = 2
BACKLOG = 3
LOGIN = 4
JOIN = 5
USERS = 6
RECEIPTS = 7

STARTUP_REQUEST_COUNT = 8
FIRST_REQUEST = STARTUP_REQUEST_COUNT + 1
"""The ID of the first request that a test causes."""

LOCAL_KEY = "a1" * 32
TIMESTAMP = "2023-11-14T22:13:20.000Z"


class SessionDriver:
    """
    A test driver for the chat session of a user named Ann.

    The session is in #lobby, on a node named alice.

    Attributes:
        requests: The name and fields of each request, without the random token.
        tokens: The idempotency tokens that were removed from those requests.
    """

    def __init__(self, *, backlog_loaded: bool = True) -> None:
        self.requests: list[tuple[str, dict[str, object]]] = []
        self.tokens: list[object] = []
        greeting = {"name": "alice", "id": LOCAL_KEY, "nick": "ann"}
        self.session = ChatSession(self._record_request, greeting)
        for request_id in (LOGIN, JOIN):
            self.respond(request_id, ok={"nick": "ann"})
        if backlog_loaded:
            self.respond(BACKLOG, end=True)

    @property
    def requests_since_startup(self) -> list[tuple[str, dict[str, object]]]:
        return self.requests[STARTUP_REQUEST_COUNT:]

    def type(self, text: str) -> list[str]:
        """Enter a line and return the output."""
        return self.session.handle_input(text)

    def respond(self, request_id: int, **response: object) -> list[str]:
        """Deliver a response from the node and return the output."""
        return self.session.handle_response({"id": request_id, **response})

    def receive(
        self, number: int, text: str, *, stream: int = LIVE_MESSAGES, **fields: object
    ) -> list[str]:
        """Deliver a message from Bob and return the output without timestamps."""
        message = {
            "n": number,
            "id": f"id-{number}",
            "room": "#lobby",
            "nick": "bob",
            "kind": "say",
            "text": text,
            "time": TIMESTAMP,
            "late": False,
            **fields,
        }
        return without_times(self.respond(stream, item=message))

    def receive_from_ann(self, number: int, text: str, **fields: str) -> list[str]:
        """Deliver a message that the local user sent."""
        return self.receive(
            number, text, stream=LIVE_MESSAGES, nick="ann", author=LOCAL_KEY, **fields
        )

    def update_member(
        self, name: str, status: str, *, initial: bool = False
    ) -> list[str]:
        """Deliver a member update, optionally as part of the initial member list."""
        member: JsonObject = {"name": name, "status": status}
        if not initial:
            member["time"] = TIMESTAMP
        return without_times(self.respond(MEMBERS, item=member))

    def update_user(
        self, nick: str, *rooms: str, initial: bool = False, **fields: object
    ) -> list[str]:
        """Deliver a user update. The default user is Bob, on a node named ``n``."""
        user: JsonObject = {
            "id": "b0b",
            "account": "bob",
            "nick": nick,
            "node": "n",
            "rooms": list(rooms),
            "away": None,
            "reachable": True,
            "online": True,
            **fields,
        }
        if not initial:
            user["time"] = TIMESTAMP
        return without_times(self.respond(USERS, item=user))

    def _record_request(self, name: str, **fields: object) -> int:
        if "token" in fields:
            self.tokens.append(fields.pop("token"))
        self.requests.append((name, fields))
        return len(self.requests)


def without_times(lines: list[str]) -> list[str]:
    """Remove the date and time from the start of each line."""
    return [line.split(" ", 2)[2] for line in lines]
