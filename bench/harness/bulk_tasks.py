"""
Large tasks that would stall a node's reactor if the node did not split them up.

``reactor_stalls.py`` uses these. Each task has three stages: preparing the node, which
is not measured, starting the task, and polling until it has finished.
"""

import json
import socket
import tempfile
import threading
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from twisted.internet import reactor as global_reactor

from gossipchat.api.chat_api import ChatApi
from gossipchat.effects import StartTimer, TimerFired
from gossipchat.frontends.socket import SocketFrontend
from gossipchat.membership.events import StreamReceived
from gossipchat.membership.identity import IDENTITY_TAG, identity_tag
from gossipchat.membership.pacing import WorkDue
from gossipchat.node.chat_node import ChatNode
from gossipchat.replication.events import FrameReceived, LinkOpened
from gossipchat.types import Address, AuthorKey, FeedId, NodeName, batched
from gossipchat.wire.frames import FeedRanges, Have
from gossipchat.wire.memberlist import OUR_VSN, NodeState, PushPull, State
from gossipchat.wire.serf import SerfState, encode_serf, encode_tags
from gossipchat.wire.streams import encode_stream

reactor: Any = global_reactor

IsFinished = Callable[[], bool]
StartTask = Callable[[], IsFinished]
PrepareTask = Callable[[ChatNode], StartTask]

NEW_MEMBER_COUNT = 1_000
LISTED_MEMBER_COUNT = 10_000
MISSING_FEED_COUNT = 3_000
FEEDS_PER_FRAME = 500

FAKE_LINK = -1
DISCARD_PORT = 9


def prepare_mass_join(node: ChatNode) -> StartTask:
    """Prepare a push/pull with many new members whose identities need verifying."""
    request = encode_stream(_push_pull(NEW_MEMBER_COUNT, with_identities=True))

    def send_request() -> None:
        with socket.create_connection(
            (node.member.address.host, node.member.address.port)
        ) as stream:
            stream.sendall(request)
            while stream.recv(65_536):
                pass

    def start() -> IsFinished:
        threading.Thread(target=send_request, daemon=True).start()
        return lambda: len(node.member.peer.membership.names()) > NEW_MEMBER_COUNT

    return start


def prepare_member_listing(node: ChatNode) -> StartTask:
    """Prepare a ``members`` request to a node that has a very long member list."""
    membership = node.member.peer.membership
    now = reactor.seconds()
    push_pull = _push_pull(LISTED_MEMBER_COUNT - 1, with_identities=False)
    effects = membership.handle(StreamReceived("", _unused_address(0), push_pull), now)
    while StartTimer(WorkDue(), 0.0) in effects:
        effects = membership.handle(TimerFired(WorkDue()), now)
    return lambda: _start_api_request(node, "members")


def prepare_status_request(node: ChatNode) -> StartTask:
    """Prepare a ``status`` request to a node that has just learned of many feeds."""
    driver = node.member.driver
    peer = AuthorKey((1).to_bytes(32))
    driver.feed(LinkOpened(link=FAKE_LINK, peer=peer, dialed=True))
    feeds = [
        FeedId(AuthorKey(number.to_bytes(32)), 7)
        for number in range(MISSING_FEED_COUNT)
    ]
    for chunk in batched(feeds, FEEDS_PER_FRAME):
        inventory = tuple(FeedRanges.of(feed, ((1, 100),)) for feed in chunk)
        driver.feed(FrameReceived(link=FAKE_LINK, frame=Have(inventory)))
    return lambda: _start_api_request(node, "status")


BULK_TASKS: dict[str, PrepareTask] = {
    f"{NEW_MEMBER_COUNT:,} members join at once": prepare_mass_join,
    f"list {LISTED_MEMBER_COUNT:,} members": prepare_member_listing,
    f"status with {MISSING_FEED_COUNT:,} missing feeds": prepare_status_request,
}


def _push_pull(member_count: int, *, with_identities: bool) -> PushPull:
    names = [NodeName(f"n{number}") for number in range(member_count)]
    nodes = tuple(
        NodeState(
            name=name,
            address=_unused_address(number),
            meta=_identity_metadata(name) if with_identities else b"",
            incarnation=1,
            state=State.ALIVE,
            vsn=OUR_VSN,
        )
        for number, name in enumerate(names)
    )
    serf_state = SerfState(
        ltime=1, status_ltimes=dict.fromkeys(names, 1), event_ltime=1, query_ltime=1
    )
    return PushPull(join=False, nodes=nodes, user_state=encode_serf(serf_state))


def _unused_address(number: int) -> Address:
    return Address(f"127.1.{number // 250}.{number % 250 + 1}", DISCARD_PORT)


def _identity_metadata(name: NodeName) -> bytes:
    tag = identity_tag(Ed25519PrivateKey.generate(), name, b"")
    return encode_tags({IDENTITY_TAG: tag})


def _start_api_request(node: ChatNode, request_name: str) -> IsFinished:
    """Serve the socket API for a node, and send it a request from another thread."""
    # A clock that advances on every reading makes the API write each item immediately.
    ticks = count()
    path = Path(tempfile.mkdtemp()) / "api.sock"
    SocketFrontend(
        ChatApi(node, wall_ms=lambda: next(ticks)), path, reactor
    ).startService()
    finished = threading.Event()

    def send_request() -> None:
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(path))
            request = json.dumps({"v": 1, "id": 1, "do": request_name})
            client.sendall(request.encode() + b"\n")
            client.shutdown(socket.SHUT_WR)
            while client.recv(1 << 20):
                pass
        finished.set()

    threading.Thread(target=send_request, daemon=True).start()
    return finished.is_set
