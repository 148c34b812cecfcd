"""A conversation of a terminal with a node that only takes requests down."""

from gossipchat.client.connection import JsonObject
from gossipchat.tui.commands import ChatSession

LIVE, MEMBERS, PAGE = 1, 2, 3
USERS = 6
RECEIPTS = 7
BEGUN = 8
"""Requests that a conversation begins with."""

ME = "a1" * 32


class Node:
    """Takes requests down."""

    def __init__(self) -> None:
        self.asked: list[tuple[str, dict[str, object]]] = []
        self.tokens: list[object] = []
        """With which something was to be said, in that order."""

    def send(self, do: str, **arguments: object) -> int:
        token = arguments.pop("token", None)
        self.tokens += [] if token is None else [token]
        self.asked.append((do, arguments))
        return len(self.asked)


class Conversation:
    """A talk in #lobby whose last lines have been fetched."""

    def __init__(self, fetched: bool = True) -> None:
        self.node = Node()
        self.talk = ChatSession(
            self.node.send, {"name": "alice", "id": ME, "nick": "ann"}
        )
        for number in (4, 5):
            self.talk.handle_response({"id": number, "ok": {"nick": "ann"}})
        if fetched:
            self.talk.handle_response({"id": PAGE, "end": True})

    def type(self, text: str) -> list[str]:
        return self.talk.handle_input(text)

    def line_comes(
        self, number: int, n: int, text: str, room: str = "#lobby"
    ) -> list[str]:
        """Line *n* comes under *number*."""
        return self.talk.handle_response({"id": number, "item": line(n, text, room)})

    def member(self, name: str, status: str, new: bool = True) -> list[str]:
        item: JsonObject = {"name": name, "status": status}
        if new:
            item["time"] = "2023-11-14T22:13:20.000Z"
        return self.talk.handle_response({"id": MEMBERS, "item": item})

    def own(self, n: int, text: str, kind: str = "say") -> list[str]:
        """What the user said comes as line *n*."""
        item = {**line(n, text, "#lobby"), "nick": "ann", "author": ME, "kind": kind}
        return self.talk.handle_response({"id": LIVE, "item": item})

    def user(
        self, nick: str, *rooms: str, new: bool = True, **more: object
    ) -> list[str]:
        """The user *nick* is as said."""
        item: JsonObject = {
            "nick": nick,
            "node": "n",
            "rooms": list(rooms),
            "away": None,
        }
        item |= {"reachable": True, "id": "b0b", "account": "bob", "online": True}
        if new:
            item["time"] = "2023-11-14T22:13:20.000Z"
        return self.talk.handle_response({"id": USERS, "item": {**item, **more}})


def line(n: int, text: str, room: str) -> JsonObject:
    return {
        "n": n,
        "id": f"id-{n}",
        "room": room,
        "nick": "bob",
        "kind": "say",
        "text": text,
        "time": "2023-11-14T22:13:20.000Z",
        "late": False,
    }


def said(shown: list[str]) -> list[str]:
    """*shown* without its times."""
    return [text.split(" ", 2)[2] for text in shown]
