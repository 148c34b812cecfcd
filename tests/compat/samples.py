"""Build the messages that nodes send only after faults, or only in some runs."""

from collections.abc import Iterator

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import Raw, msgpack
from msgspec.structs import replace

from gossipchat.base.types import Address, AuthorKey, FeedId, NodeName
from gossipchat.chat.files import messages as files
from gossipchat.chat.files.reference import FileRef
from gossipchat.chat.model.bodies import Invitation, Kick, RoleChange, RosterNotice, Say
from gossipchat.chat.model.entries import (
    BroadcastPayload,
    EntryKind,
    MessagePayload,
    Revocation,
)
from gossipchat.chat.team.identity.statements import NameStatement, ServerProfile
from gossipchat.chat.team.joining import join_messages
from gossipchat.chat.team.joining.join_code import JoinCode, fingerprint_of
from gossipchat.chat.team.joining.joiner import apply_to_join
from gossipchat.chat.team.person import OWNER, PersonKind, person_id
from gossipchat.chat.team.roster.statements import public_key_of
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import Author
from gossipchat.cluster.member.net.connections import team_key
from gossipchat.cluster.member.net.discovery import Beacon
from gossipchat.cluster.requests import messages as requests
from gossipchat.cluster.transfers import messages as transfers
from gossipchat.cluster.transfers.machine import GREETING
from gossipchat.cluster.wire import datagrams, frames, memberlist
from gossipchat.cluster.wire.keyring import KeyRing
from gossipchat.cluster.wire.packets import PacketCodec
from gossipchat.cluster.wire.streams import encode_stream
from testbed.simulator.encryption import encryption_key_for
from tests.compat.captures import Capture

# Fields have different values, so that a test notices if two of them change places.
ANNA = AuthorKey(b"a" * 32)
BERT = AuthorKey(b"b" * 32)
KEY = b"public test key!"
NAME = NodeName("anna")
OTHER_NAME = NodeName("bert")
ADDRESS = Address("192.0.2.1", 7946)
FEED = FeedId(ANNA, 7)
RANGES = frames.FeedRanges.of(
    FEED, ((3, 5), (8, 9)), floor=2, tip=b"t" * 8, signed=6, order_key=7
)
SUSPECT = memberlist.Suspect(incarnation=3, node=NAME, by=OTHER_NAME)
FILE = FileRef(uploader=ANNA, size=70_000, digest=b"d" * 32)
ROW = frames.Row(
    key="k",
    value=b"v",
    order_key=1,
    run=2,
    expires_ms=3,
    horizon_ms=4,
    writer="anna",
    written_ms=2,
    is_owned=True,
    extension=b"\x80",
)

HOPS: list[frames.HopMessage] = [
    frames.Routed(
        origin=ANNA,
        target=BERT,
        serial=1,
        parts=(memberlist.encode(SUSPECT),),
        address_hash=2,
    ),
    frames.LinkQuery(nonce=1, target=ANNA),
    frames.LinkReport(nonce=1, is_acknowledged=True),
]

FRAMES: list[frames.Frame] = [
    *HOPS,
    frames.Close(reason="removed"),
    frames.LinkAck(received_bytes=1000),
    frames.Verdict(is_admitted=False, is_removed=True),
    frames.Evidence(statements=(b"statement",)),
    frames.Have(feeds=(RANGES,), fresh=True),
    frames.Want(feeds=(RANGES,), urgent=True),
    frames.Lack(feeds=(replace(RANGES, floor_sources=(ANNA,)),)),
    frames.Batches(batches=(b"batch",), branch=8),
    frames.Graft(authors=(ANNA,)),
    frames.Prune(authors=(ANNA,)),
    frames.Claims(
        messages=(memberlist.encode(SUSPECT),),
        short_claims=(frames.ShortClaim(frames.ClaimKind.PAUSED, NAME, 3, by=NAME),),
        wanted=(NAME,),
        is_heal=True,
    ),
    frames.Verify(nonce=b"n" * 8, name=NAME, incarnation=3),
    frames.Verified(nonce=b"n" * 8, gone=True),
    frames.Keepalive(is_response=True),
    frames.StartPushPull(),
    frames.AddressQuery(target=ANNA, address_hash=2, is_confirmed=True),
    frames.RosterQuery(after=b"0" * 32, through=b"2" * 32, held=b"1" * 32),
    frames.InviteQuery(inviter=b"i" * 16, payload=b"box", ticket=4, is_forwarded=True),
    frames.InviteReply(delivery=frames.InviteDelivery.BUSY, ticket=4),
    frames.Summary(
        hashes=bytes(range(256)) * 8,
        is_fetching=True,
        wall_ms=5,
        copies=(frames.StoreCopy(hash=1, order_key=2, awaited_from=None),),
    ),
    frames.RowsRequest(buckets=(frames.BucketRequest(3, fingerprints=b"f" * 8),)),
    frames.Rows(serial=6, rows=(ROW,), kind=frames.RowsKind.LAST_REQUESTED),
    frames.RowsAck(serial=6, is_stored=True, delay_ms=7, wall_ms=5),
]

DATAGRAMS: list[datagrams.Datagram] = [
    *HOPS,
    datagrams.DeliveryQuestion(session=7, serial=1, digest=b"d" * 32),
    datagrams.DeliveryQuestion(
        session=7,
        serial=2,
        digest=b"",
        offers=(frames.FeedRanges.of(FeedId(AuthorKey(b"a" * 32), 3), ((1, 9),)),),
        fault=1,
    ),
    datagrams.DeliveryAnswer(
        session=8, serial=2, has_all=False, seconds=31, can_store=False, fault=2
    ),
    datagrams.DialBack(requester=ANNA, target=BERT),
    datagrams.ReceiptDatagram(feed=FEED, first=1, end=5, tip=2 * KEY),
    datagrams.ReceiptQueryDatagram(feed=FEED, seq=5, end=6),
    datagrams.TypingDatagram(box=b"box"),
    datagrams.TransferCall(hop=ANNA),
    datagrams.LatestWrite(key="k", order_key=1, run=2),
]

PACKETS: list[memberlist.Message] = [
    SUSPECT,
    memberlist.Dead(incarnation=3, node=NAME, by=OTHER_NAME),
    memberlist.IndirectPing(seq_no=1, target=ADDRESS, node=NAME, nack=True),
    memberlist.Nack(seq_no=1),
    *(datagrams.DatagramMessage(BERT, datagram) for datagram in DATAGRAMS),
]

TRANSFERS: list[transfers.TransferMessage] = [
    files.FileQuery(file=FILE, as_replica=True),
    transfers.PathReady(carries_requests=True),
    transfers.RelayedMessage(origin=ANNA, target=BERT, message=Raw(GREETING)),
    transfers.RelayFailure(target=BERT),
    transfers.PathProbe(sent_bytes=7),
    transfers.PathProbeAck(sent_bytes=7),
    requests.RequestBatch(
        items=[
            requests.Request(1, name="get", remaining_ms=9, size=1, data=b"k"),
            requests.Proceed(2),
            requests.RequestPart(2, offset=0, data=memoryview(b"p")),
            requests.RequestReply(
                3, outcome=requests.RequestOutcome.OK, size=2, data=b"v"
            ),
            requests.ReplyPart(3, offset=1, data=memoryview(b"w")),
            requests.Cancel(4),
        ]
    ),
]


def build_samples() -> Iterator[Capture]:
    """Encode the sample messages with this version's code."""
    keyring = KeyRing([KEY])
    for frame in FRAMES:
        yield Capture.of("frame", frames.encode_frame(frame))
    for message in PACKETS:
        packet = PacketCodec(keyring).pack([memberlist.encode(message)])
        yield Capture.of("packet", packet, key=KEY)
    for transfer in TRANSFERS:
        yield Capture.of("transfer", transfers.encode_message(transfer))

    error = encode_stream(memberlist.Err(error="invalid message"), keyring)
    yield Capture.of("stream", error, key=KEY)

    team_id = b"t" * 32
    beacon_keys = KeyRing([team_key(team_id, b"beacon")])
    beacon = Beacon(key=ANNA, address=ADDRESS).encrypt(beacon_keys, label=b"")
    yield Capture.of("beacon", beacon, team_id=team_id)

    body = msgpack.encode(BroadcastPayload(messages=(("deploys", b"v2"), ("", b"v3"))))
    entry = Entry(order_key=2, wall_ms=1, kind=EntryKind.BROADCAST, body=body)
    author = Author(Ed25519PrivateKey.from_private_bytes(2 * KEY), epoch=7)
    batch = author.compose([entry, entry, entry])
    yield Capture.of("batch", batch.encoded)

    body = msgpack.encode(Revocation(ids=("0123456789ab",)))
    revocation = replace(entry, kind=EntryKind.REVOCATION, body=body)
    yield Capture.of("batch", author.compose([revocation]).encoded)

    # Honest nodes send these only in private rooms, whose batches are encrypted.
    bert = person_id(BERT, OWNER)
    notices: list[RosterNotice] = [
        Invitation(person=bert),
        Kick(person=bert, reason="spam"),
        RoleChange(person=bert, is_admin=True),
    ]
    for notice in notices:
        body = msgpack.encode(MessagePayload(body=notice, room="#ops"))
        change = replace(entry, kind=EntryKind.MESSAGE, body=body)
        yield Capture.of("batch", author.compose([change]).encoded)

    held = MessagePayload(body=Say(text="typed offline"), room="#ops", waited_ms=45_000)
    from_phone = replace(entry, kind=EntryKind.MESSAGE, body=msgpack.encode(held))
    yield Capture.of("batch", author.compose([from_phone]).encoded)

    profile = ServerProfile(
        address="example.com:7946", web_url="https://example.com/", warnings=("late",)
    )
    name = NameStatement(number=1, handle="hub", kind=PersonKind.SERVER, server=profile)
    announcement = replace(entry, kind=EntryKind.PERSON, body=name.encode())
    yield Capture.of("batch", author.compose([announcement]).encoded)
    yield from _server_join()


def _server_join() -> Iterator[Capture]:
    """Encode both round trips with which an admin adds a server."""
    key = Ed25519PrivateKey.from_private_bytes(2 * KEY)
    code = JoinCode(
        inviter=fingerprint_of(public_key_of(key)),
        secret=KEY,
        addresses=(ADDRESS,),
        is_for_server=True,
    )
    offer = join_messages.JoinOffer(
        recovery_public_key=ANNA, team_name="Lab", person=None, inviter_handle=""
    )
    application = apply_to_join(
        offer, key, encryption_key_for(key), "hub", b"header", is_server=True
    )
    approval = join_messages.JoinApproval(
        statements=(b"grant",), handle="", addresses=()
    )

    def capture(
        message: join_messages.ServerRequest, response: join_messages.ServerResponse
    ) -> Capture:
        request = join_messages.JoinExchange(code, lambda size: BERT).encrypt(message)
        data = join_messages.EncryptedJoinRequest.parse(request).respond(response, key)
        return Capture.of(
            "server-join",
            data,
            request=request,
            code=code.format().encode(),
            reply_key=BERT,
        )

    yield capture(join_messages.ServerOffer(offer=offer), application)
    yield capture(
        join_messages.ServerApproval(offer=offer, approval=approval),
        join_messages.ServerJoined(),
    )
