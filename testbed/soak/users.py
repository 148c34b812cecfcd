"""Simulate the person at each device, who writes, reads and looks at the UI."""

import hashlib
import io
import itertools
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from random import Random

from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.base.errors import (
    GossipChatError,
    NodeStoppedError,
    PositionError,
    RefusedError,
    UsageError,
)
from gossipchat.base.types import PersonId
from gossipchat.chat.model.bodies import MessageKind
from gossipchat.chat.model.conversation import DirectConversation
from gossipchat.client.connection import Client
from gossipchat.client.files import download_file, upload_file
from testbed.soak.history import (
    DeviceKind,
    Downloaded,
    MarkedRead,
    MembersListed,
    Outcome,
    ReceiptChecked,
    Row,
    Shown,
    ShownLive,
    Write,
    WriteKind,
    format_marker,
    marker_in,
)
from testbed.soak.team import Device, SoakTeam

PUBLIC_ROOMS = ("#lobby", "#ops")

SHOWN_KINDS = (MessageKind.SAY, MessageKind.NOTICE)
"""The kinds of message that users and webhooks send."""

MEAN_THINKING_TIME = 0.8
"""Average seconds between a user's actions, which stays well within the rate limit."""

RETRY_INTERVAL = 0.5

FILE_SIZES = (1, 5_000, 65_536, 200_000, 700_000)

DOWNLOAD_TIMEOUT = 10.0
"""Seconds after which a user gives up on a download. A fault may have cut it off."""

RECENT_COUNT = 40
"""Number of recently shown messages that a user may answer, edit or delete."""


class Outbox:
    """
    State that all simulated users share: unique text tokens and acknowledged messages.
    """

    def __init__(self) -> None:
        self._numbers = itertools.count(1)
        self.by_id: dict[str, Write] = {}
        self.alerts: dict[str, Write] = {}
        """The acknowledged alerts by marker, because a webhook does not return IDs."""

    def find(self, row: Row) -> Write | None:
        """Return the acknowledged write of a message that a device shows."""
        alert = self.alerts.get(marker_in(row.text))
        return self.by_id.get(row.id) if alert is None else replace(alert, id=row.id)

    def next_marker(self) -> str:
        return format_marker(next(self._numbers))


class User:
    """
    A simulated user who sends and reads messages on one device during the soak test.
    """

    def __init__(
        self, team: SoakTeam, device: Device, outbox: Outbox, rng: Random
    ) -> None:
        self._team = team
        self._recorder = team.recorder
        self._device = device
        self._outbox = outbox
        self._rng = rng
        self._recent: deque[Row] = deque(maxlen=RECENT_COUNT)
        self._round_over = threading.Event()

    def follow(self, run_over: threading.Event, *, unordered: bool) -> None:
        """Record the device's ``tail`` until the run ends or the device is retired."""
        record = self._record_shown if unordered else self._record_shown_live
        last_n = 0
        while self._device in self._team.devices and not run_over.wait(RETRY_INTERVAL):
            request = schema.TailRequest(since=last_n, follow=True, unordered=unordered)
            with suppress(GossipChatError), self._device.connect() as client:
                for message in client.stream(request):
                    last_n = message.n
                    if message.kind in SHOWN_KINDS and not message.is_expiry_notice:
                        record(message)

    def work(self, round_over: threading.Event) -> None:
        """Perform random chat actions until the soak test's current round ends."""
        self._round_over = round_over
        weights = self._weigh_actions()
        while not round_over.wait(self._rng.uniform(0, 2 * MEAN_THINKING_TIME)):
            (action,) = self._rng.choices(list(weights), list(weights.values()))
            # Writes record their own errors. A read fails whenever the node is down.
            with suppress(GossipChatError):
                action()

    def _weigh_actions(self) -> dict[Callable[[], None], int]:
        if self._device.kind is DeviceKind.SERVER:
            return {self._list_members: 1}
        weights: dict[Callable[[], None], int] = {
            self._say_in_public: 5,
            self._say_in_private: 4,
            self._say_directly: 3,
            self._reply: 2,
            self._reply_in_thread: 3,
            self._edit: 2,
            self._delete: 1,
            self._check_receipt: 3,
            self._read: 1,
        }
        if self._device.kind is DeviceKind.PHONE:
            return weights
        return weights | {self._share_file: 1, self._download: 2, self._list_members: 4}

    def _record_shown(self, message: schema.Message) -> None:
        row = row_of(message)
        self._recorder.record(
            Shown(
                at=self._recorder.now(),
                device=self._device.name,
                row=row,
                is_late=message.late,
            )
        )
        self._recent.append(row)

    def _record_shown_live(self, message: schema.Message) -> None:
        self._recorder.record(
            ShownLive(
                at=self._recorder.now(),
                device=self._device.name,
                row=row_of(message),
                is_late=message.late,
            )
        )

    # --- Writing ----------------------------------------------------------------------

    def _say_in_public(self) -> None:
        self._write(WriteKind.SAY, self._rng.choice(PUBLIC_ROOMS))

    def _say_in_private(self) -> None:
        with self._device.session() as client:
            rooms = list(join_private_rooms(client))
        if rooms:
            self._write(WriteKind.SAY, self._rng.choice(rooms))

    def _say_directly(self) -> None:
        devices = [d for d in self._team.devices if d.kind is not DeviceKind.SERVER]
        recipient = self._rng.choice(devices).person
        with self._device.session() as client:
            confirm_changed_key(client, recipient)
        people = PersonId(self._device.person), PersonId(recipient)
        self._write(WriteKind.SAY, DirectConversation.between(*people).id)

    def _reply(self) -> None:
        if parent := self._choose_recent(lambda write: True):
            self._write(WriteKind.REPLY, parent.conversation, parent)

    def _reply_in_thread(self) -> None:
        if parent := self._choose_recent(lambda write: True):
            self._write(WriteKind.REPLY, parent.conversation, parent, in_thread=True)

    def _edit(self) -> None:
        if target := self._choose_recent(self._is_own):
            self._write(WriteKind.EDIT, target.conversation, target)

    def _delete(self) -> None:
        if target := self._choose_recent(self._is_own):
            self._write(WriteKind.DELETE, target.conversation, target)

    def _share_file(self) -> None:
        if recent := self._choose_recent(lambda write: True):
            self._write(WriteKind.FILE, recent.conversation)

    def _is_own(self, write: Write) -> bool:
        return self._team.device(write.device).person == self._device.person

    def _choose_recent(self, condition: Callable[[Write], bool]) -> Write | None:
        """Choose an acknowledged message that this device has shown recently."""
        writes = [self._outbox.find(row) for row in self._recent.copy()]
        candidates = [write for write in writes if write and condition(write)]
        return self._rng.choice(candidates) if candidates else None

    def _write(
        self,
        kind: WriteKind,
        conversation: str,
        target: Write | None = None,
        *,
        in_thread: bool = False,
    ) -> None:
        """Send something, and retry it with the same token if the connection breaks."""
        # This raises if the node is down, in which case nothing has been attempted.
        with self._device.session() as client:
            is_private = conversation.startswith("&")
            rooms = join_private_rooms(client) if is_private else {}
        marker = self._outbox.next_marker()
        content = self._file_content(marker) if kind is WriteKind.FILE else b""
        thread = ""
        if target is not None and kind is WriteKind.REPLY:
            thread = target.thread or (target.marker if in_thread else "")
        write = Write(
            at=0,
            started=self._recorder.now(),
            device=self._device.name,
            kind=kind,
            conversation=conversation,
            marker=marker,
            text=f"{marker} from {self._device.name}",
            target="" if target is None else target.marker,
            thread=thread,
            digest=digest_of(content) if content else "",
            room_members=rooms.get(conversation, ()),
            outcome=Outcome.UNKNOWN,
        )
        result = self._send_with_retries(write, target, content)
        self._recorder.record(replace(result, at=self._recorder.now()))
        if result.outcome is Outcome.ACKNOWLEDGED:
            self._outbox.by_id[result.id] = result
        elif result.outcome is Outcome.REFUSED and self._device.host is None:
            self._list_members()  # The user looks for the reason in the status.

    def _send_with_retries(
        self, write: Write, target: Write | None, content: bytes
    ) -> Write:
        """Repeat a write until its outcome is known or the round is over."""
        result = self._attempt(write, target, content)
        is_first_attempt = True
        while result.outcome is Outcome.UNKNOWN:
            if self._round_over.wait(RETRY_INTERVAL):
                break
            is_first_attempt = False
            result = self._attempt(write, target, content)
        if result.outcome is Outcome.REFUSED and not is_first_attempt:
            # An earlier attempt may still have succeeded.
            result = replace(result, outcome=Outcome.UNKNOWN)
        return result

    def _attempt(self, write: Write, target: Write | None, content: bytes) -> Write:
        """Try once to send something, and return a record of the attempt's outcome."""
        is_connected = False
        try:
            with self._device.session() as client:
                is_connected = True
                if write.kind is WriteKind.FILE:
                    message_id = self._upload(client, write, content)
                else:
                    message_id = client.request(_request_for(write, target)).id
        except GossipChatError as exc:
            is_refused = is_connected and not isinstance(exc, NodeStoppedError)
            outcome = Outcome.REFUSED if is_refused else Outcome.UNKNOWN
            return replace(write, outcome=outcome, error=repr(exc))
        return replace(write, outcome=Outcome.ACKNOWLEDGED, id=message_id)

    def _file_content(self, marker: str) -> bytes:
        """
        Return file content with a marker, so that unencrypted copies can be found.
        """
        return marker.encode() + self._rng.randbytes(self._rng.choice(FILE_SIZES))

    def _upload(self, client: Client, write: Write, content: bytes) -> str:
        path = self._team.lab.home / f"upload-{self._device.name}.bin"
        path.write_bytes(content)
        sent = upload_file(
            client,
            write.conversation,
            path,
            caption=write.text,
            token=_token_for(write),
        )
        return sent.id

    # --- Reading ----------------------------------------------------------------------

    def _read(self) -> None:
        write = self._choose_recent(lambda write: write.conversation.startswith("@"))
        if write is None:
            return
        with self._device.session() as client:
            n = client.request(schema.MessageRequest(target=write.id)).n
            self._recorder.record(
                MarkedRead(
                    at=self._recorder.now(),
                    device=self._device.name,
                    marker=write.marker,
                )
            )
            client.request(schema.ReadRequest(room=write.conversation, seen=(n,)))

    def _download(self) -> None:
        write = self._choose_recent(lambda write: write.kind is WriteKind.FILE)
        if write is None:
            return
        with self._device.session(DOWNLOAD_TIMEOUT) as client:
            digest = download_digest(client, write.id)
        self._recorder.record(
            Downloaded(
                at=self._recorder.now(),
                device=self._device.name,
                marker=write.marker,
                digest=digest,
            )
        )

    def _check_receipt(self) -> None:
        """Ask who has a public message, and then look for it on each of those nodes."""

        def is_shown_once_stored(write: Write) -> bool:
            # A node that has stored a reply shows it only after the parent.
            is_public = write.conversation in PUBLIC_ROOMS
            return is_public and write.kind is not WriteKind.REPLY

        write = self._choose_recent(is_shown_once_stored)
        if write is None:
            return
        nodes = self._team.nodes
        with self._device.session() as client:
            members = client.stream(schema.MembersRequest())
            # A receipt has only names, and a reinstalled node reuses its predecessor's.
            ids = {member.name: member.id for member in members}
            claimed = client.request(schema.ReceiptRequest(target=write.id)).have
        lacking = [
            device.name
            for device in nodes
            if device.member_name in claimed
            and _is_known_to_lack(device, write, ids.get(device.member_name))
        ]
        self._recorder.record(
            ReceiptChecked(
                at=self._recorder.now(),
                device=self._device.name,
                marker=write.marker,
                claimed=claimed,
                lacking=tuple(lacking),
            )
        )

    def _list_members(self) -> None:
        started = self._recorder.now()
        with self._device.session() as client:
            members = list(client.stream(schema.MembersRequest()))
            status = client.request(schema.StatusRequest())
        self._recorder.record(
            MembersListed(
                at=self._recorder.now(),
                started=started,
                device=self._device.name,
                alive=tuple(row.name for row in members if row.status == "alive"),
                cluster_key="" if status.team is None else status.team.key,
                name=status.name,
                is_healthy=status.healthy,
            )
        )


def row_of(message: schema.Message) -> Row:
    return Row(
        id=message.id,
        conversation=message.conversation,
        sender=message.sender,
        sort_key=message.sort_key,
        text=message.text,
        reply_to=message.reply_to,
        is_deleted=message.redacted,
        thread=message.thread,
        reply_count=0 if message.replies is None else message.replies.count,
    )


def confirm_changed_key(client: Client, person: str) -> None:
    """Accept a nick's new holder, as after a reinstall."""
    for info in list(client.stream(schema.PeopleRequest())):
        if info.id == person and info.has_changed_key:
            client.request(schema.VerifyRequest(user=person, accept=True))


def join_private_rooms(client: Client) -> dict[str, tuple[str, ...]]:
    """Accept all invitations, and return the members of each room that is joined."""
    rooms: dict[str, tuple[str, ...]] = {}
    for room in list(client.stream(schema.PrivateRoomsRequest())):
        if room.state is schema.MembershipState.INVITED:
            client.request(schema.JoinRequest(room=room.room))
        elif room.state is not schema.MembershipState.JOINED:
            continue
        rooms[room.room] = tuple(member.id for member in room.members)
    return rooms


def digest_of(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:16]


def download_digest(client: Client, message_id: str) -> str:
    """Download a message's file, and return the hash of its content."""
    message = client.request(schema.FileRequest(target=message_id))
    content = io.BytesIO()
    download_file(client, message, content)
    return digest_of(content.getvalue())


def _token_for(write: Write) -> str:
    """
    Return the idempotency token for a write.

    The token stays on disk after the message is deleted, so it must differ from the
    marker that identifies the text.
    """
    return write.marker.upper()


def _request_for(
    write: Write, target: Write | None
) -> schema.SingleRequest[schema.Sent]:
    token = _token_for(write)
    if target is None:
        return schema.SayRequest(room=write.conversation, text=write.text, token=token)
    if write.kind is WriteKind.REPLY:
        # A reply to a message in a thread has to end up there without being told to.
        starts_thread = write.thread == target.marker
        return schema.ReplyRequest(
            target=target.id, text=write.text, thread=starts_thread, token=token
        )
    if write.kind is WriteKind.EDIT:
        return schema.EditRequest(target=target.id, text=write.text, token=token)
    return schema.RedactRequest(target=target.id, token=token)


def _is_known_to_lack(device: Device, write: Write, node_id: str | None) -> bool:
    """
    Return whether the device responds, and says that it does not have a message.

    ``node_id`` is the node that the receipt means, if that is known. A device with
    another ID cannot answer for it.
    """
    if device.is_down:
        return False
    request = schema.HistoryRequest(room=write.conversation, after=write.id, limit=1)
    with suppress(GossipChatError), device.session() as client:
        if node_id not in (None, client.request(schema.StatusRequest()).id):
            return False
        try:
            list(client.stream(request))
        except (PositionError, RefusedError, UsageError) as exc:
            return write.id in str(exc)
    return False
