"""A request to a host that only the tests send."""

from msgspec import Struct

from gossipchat.chat.node.services.team.host_requests import HostRequest


class Echoed(Struct):
    text: str


class Echo(HostRequest[Echoed], frozen=True, kw_only=True, tag="echo"):
    text: str
