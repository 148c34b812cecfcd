"""Test the transfer and replication of files in simulated clusters."""

import pytest
from msgspec import Raw

from gossipchat.chat.files import events
from gossipchat.chat.files.events import (
    DownloadProgress,
    DownloadStage,
    ReplicasChanged,
)
from gossipchat.chat.files.messages import (
    BlockRequest,
    FileBlock,
    FileQuery,
)
from gossipchat.chat.files.reference import MAX_BLOCK_BYTES, FileRef
from gossipchat.chat.files.replicas import FIRST_AUDIT_DELAY
from gossipchat.cluster.member.peer import Event
from gossipchat.cluster.replication.events import FrameReceived, LinkEnded, LinkOpened
from gossipchat.cluster.transfers.events import ConnectionEffect
from gossipchat.cluster.transfers.machine import (
    GREETING,
    IDLE_TIMEOUT,
    MAX_BACKLOG_BYTES,
)
from gossipchat.cluster.transfers.messages import (
    RelayedMessage,
    TransferMessage,
    encode_message,
)
from gossipchat.cluster.wire.frames import SegmentAck, TransferSegment
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.network import Bottleneck, NetworkConditions
from testbed.simulator.teams import SimulatedTeam
from tests.simulation.builders import count_suspicions, seeds, start_cluster
from tests.simulation.cluster.files import bystander, contents, fetches

pytestmark = pytest.mark.full

MIB = 1 << 20

INTERNET = NetworkConditions.uniform(latency=0.02, spread=0.002)

FIVE_MBIT = 625_000


def upload_safely(node: SimulatedNode, size: int = 200_000) -> FileRef:
    """Upload a file, and wait until the uploader reports enough replicas."""
    file = node.files.upload(contents(size))
    assert node.cluster.run_until(lambda: node.files.is_safe(file), timeout=30)
    return file


def holders(cluster: SimulatedCluster, file: FileRef) -> list[SimulatedNode]:
    return [node for node in cluster.running_nodes if node.files.has(file)]


def replicas(cluster: SimulatedCluster, file: FileRef) -> list[SimulatedNode]:
    return [node for node in holders(cluster, file) if node.key != file.uploader]


def stages(node: SimulatedNode) -> list[DownloadStage]:
    progress = node.cluster.notifications_of(DownloadProgress)
    return [event.stage for _, name, event in progress if name == node.name]


def message_latency(cluster: SimulatedCluster, sender: str) -> float:
    """Send a message, and return the seconds until every node has it."""
    started_at = cluster.scheduler.now
    text = f"sent at {started_at}"
    cluster.say(sender, text)
    deliveries = [node.delivered for node in cluster.running_nodes]
    assert cluster.run_until(
        lambda: all(items and items[-1].text == text for items in deliveries), 10
    )
    return cluster.scheduler.now - started_at


def worst_latency(cluster: SimulatedCluster, sender: str, seconds: float) -> float:
    """Send several messages per second for a while, and return the longest delay."""
    deadline = cluster.scheduler.now + seconds
    worst = 0.0
    while cluster.scheduler.now < deadline:
        worst = max(worst, message_latency(cluster, sender))
        cluster.run(0.1)
    return worst


# --- Replicas -------------------------------------------------------------------------


@pytest.mark.promise("file-recovery")
@seeds(2)
@pytest.mark.parametrize("size", [0, 200_000])
def test_new_member_gets_replicated_file_after_sender_and_one_replica_fail(
    seed: int, size: int
) -> None:
    cluster = start_cluster(seed, size=6)
    file = upload_safely(cluster.nodes["n0"], size)
    lost, survivor = replicas(cluster, file)

    cluster.lose_power("n0")
    cluster.lose_power(lost.name)
    newcomer = cluster.start("newcomer", [survivor.name])

    assert fetches(newcomer, file)


def test_file_is_copied_to_exactly_two_members_and_then_traffic_stops() -> None:
    cluster = start_cluster(seed=0, size=6)
    file = upload_safely(cluster.nodes["n0"])
    cluster.run(IDLE_TIMEOUT + 5)
    effects: list[object] = []
    cluster.on_effect = lambda node, effect: effects.append(effect)

    cluster.run(60)

    assert len(replicas(cluster, file)) == 2
    assert not [item for item in effects if isinstance(item, ConnectionEffect)]


def test_file_is_not_fully_replicated_until_two_other_members_exist() -> None:
    cluster = start_cluster(seed=0, size=2)
    sender = cluster.nodes["n0"]
    file = sender.files.upload(contents())
    cluster.run(100)
    assert sender.files.replicas[file] == (cluster.nodes["n1"].key,)
    assert not sender.files.is_safe(file)

    cluster.start("n2", ["n0"])

    assert cluster.run_until(lambda: sender.files.is_safe(file), timeout=5)


@pytest.mark.promise("file-recovery")
@seeds(2)
def test_files_from_both_sides_of_a_partition_are_available_after_it_heals(
    seed: int,
) -> None:
    cluster = start_cluster(seed, size=5)
    minority, majority = cluster.nodes["n0"], cluster.nodes["n4"]
    cluster.partition(["n0", "n1"], ["n2", "n3", "n4"])
    files = [minority.files.upload(contents(1000)), majority.files.upload(contents())]
    majority.files.want(files[0])
    cluster.run(60)
    assert majority.files.is_safe(files[1])
    assert not minority.files.is_safe(files[0])
    assert stages(majority)[-1] is DownloadStage.UNAVAILABLE

    cluster.heal()

    assert cluster.run_until(lambda: majority.files.has(files[0]), timeout=15)
    assert cluster.run_until(lambda: minority.files.is_safe(files[0]), timeout=15)
    assert all(fetches(node, file) for node in cluster.running_nodes for file in files)


def test_replicas_that_refuse_or_evict_a_file_are_replaced_by_other_members() -> None:
    cluster = start_cluster(seed=0, size=6)
    sender = cluster.nodes["n0"]
    for name in ("n1", "n2"):
        cluster.nodes[name].files.refusal = "the disk is full"
    file = upload_safely(sender)
    evicting, _ = replicas(cluster, file)

    evicting.files.remove(file, is_evicted=True)

    assert cluster.run_until(lambda: not sender.files.is_safe(file), timeout=2)
    assert cluster.run_until(lambda: sender.files.is_safe(file), timeout=10)
    assert set(sender.files.replicas[file]) == {n.key for n in replicas(cluster, file)}
    assert not evicting.files.has(file)


def test_member_that_refused_a_file_is_asked_again_after_it_has_restarted() -> None:
    cluster = start_cluster(seed=0, size=3)
    sender, _, full = cluster.running_nodes
    full.files.refusal = "the quota is used up"
    file = sender.files.upload(contents(MIB))
    assert not cluster.run_until(lambda: sender.files.is_safe(file), timeout=10)

    full.files.refusal = ""
    cluster.crash(full.name)
    cluster.start(full.name)

    assert cluster.run_until(lambda: sender.files.is_safe(file), timeout=20)


@pytest.mark.parametrize("willing", [0, 1])
def test_sender_is_notified_when_too_few_members_can_store_a_replica(
    willing: int,
) -> None:
    cluster = start_cluster(seed=0, size=4)
    sender, *others = cluster.running_nodes
    for node in others[willing:]:
        node.files.refusal = "the disk is full"

    def changes() -> list[tuple[int, bool]]:
        return [
            (len(change.replicas), change.is_stalled)
            for _, name, change in cluster.notifications_of(ReplicasChanged)
            if name == sender.name
        ]

    file = sender.files.upload(contents(MIB))

    assert cluster.run_until(lambda: any(stalled for _, stalled in changes()), 20)
    assert changes()[-1] == (willing, True)
    for name in ("new1", "new2"):
        cluster.start(name, [sender.name])
    assert cluster.run_until(lambda: sender.files.is_safe(file), timeout=20)
    assert changes()[-1] == (2, False)


@pytest.mark.promise("file-recovery")
def test_replica_holder_dead_for_a_day_is_replaced_even_if_the_uploader_is_down() -> (
    None
):
    """The remaining hosts sleep through most of the day, which is cheap to simulate."""
    cluster = start_cluster(seed=0, size=5)
    file = upload_safely(cluster.nodes["n0"])
    cluster.run(5)
    cluster.crash("n0")
    cluster.crash(replicas(cluster, file)[0].name)
    cluster.run(30)

    counts = []
    for hours in (22, 3):
        for node in cluster.running_nodes:
            cluster.pause(node.name)
        cluster.run(hours * 3600)
        for node in cluster.running_nodes:
            cluster.resume(node.name)
        cluster.run(30)
        counts.append(len(holders(cluster, file)))

    assert counts == [1, 2]


def test_sender_that_restarts_finishes_replicating_its_file() -> None:
    cluster = start_cluster(seed=0, size=4)
    sender = cluster.nodes["n0"]
    file = sender.files.upload(contents())
    cluster.crash("n0")

    cluster.start("n0")

    assert cluster.run_until(lambda: sender.files.is_safe(file), timeout=10)


def test_restart_asks_about_no_files_until_the_audit_finds_a_lost_replica() -> None:
    """With only two members, every file lacks a replica for as long as it exists."""
    cluster = start_cluster(seed=0, size=2)
    sender = cluster.nodes["n0"]
    holder = cluster.nodes["n1"]
    files = [sender.files.upload(contents(size)) for size in range(1, 21)]
    assert cluster.run_until(lambda: all(map(sender.files.replicas.get, files)), 30)
    cluster.crash("n0")
    holder.files.remove(files[0])
    cluster.run(IDLE_TIMEOUT + 5)
    effects: list[object] = []
    cluster.on_effect = lambda node, effect: effects.append(effect)

    cluster.start("n0")
    cluster.run(60)

    assert not [item for item in effects if isinstance(item, ConnectionEffect)]
    assert cluster.run_until(lambda: holder.files.has(files[0]), FIRST_AUDIT_DELAY)


# --- Downloads ------------------------------------------------------------------------


@pytest.mark.promise("file-recovery")
@pytest.mark.parametrize("victim", ["n0", "n1"])
@pytest.mark.parametrize("loses_power", [False, True])
def test_transfer_resumes_after_either_side_is_killed_halfway(
    victim: str, loses_power: bool
) -> None:
    cluster = start_cluster(seed=0, size=2, conditions=INTERNET)
    cluster.network.bottlenecks["n0"] = Bottleneck(50_000_000, max_delay=1)
    sender, receiver = cluster.running_nodes
    file = sender.files.upload(contents(12 * MIB))
    receiver.files.want(file)
    assert cluster.run_until(
        lambda: receiver.counters["file_bytes.received"] > 7 * MIB, timeout=10
    )

    (cluster.lose_power if loses_power else cluster.crash)(victim)
    cluster.run(1)
    cluster.start(victim)

    assert fetches(receiver, file, timeout=30)
    assert sender.counters["file_bytes.sent"] <= file.stored_bytes + 4 * MIB


@pytest.mark.promise("file-recovery")
@pytest.mark.parametrize("block", [2, 4], ids=["chunk", "page"])
def test_corrupt_file_block_is_not_served_and_is_repaired_from_another_member(
    block: int,
) -> None:
    cluster = start_cluster(seed=0, size=4)
    sender = cluster.nodes["n0"]
    file = upload_safely(sender)
    reader = bystander(cluster, file)
    sender.files.corrupt(file, block)
    for node in replicas(cluster, file):
        cluster.network.set_delay(node.name, 0.05)  # The sender responds first.

    assert fetches(reader, file)

    assert sender.counters["files.damaged"] == 1
    assert reader.counters["dropped.file_block_corrupt"] == 0
    cluster.run(5)
    assert sender.files.plaintext(file) == contents()


def test_download_to_a_full_disk_reports_the_error_and_can_be_retried() -> None:
    cluster = start_cluster(seed=0, size=4)
    file = upload_safely(cluster.nodes["n0"])
    reader = bystander(cluster, file)
    reader.files.refusal = "the disk is full"

    assert not fetches(reader, file, timeout=2)

    _, _, progress = cluster.notifications_of(DownloadProgress)[-1]
    assert (progress.stage, progress.reason) == (
        DownloadStage.FAILED,
        reader.files.refusal,
    )
    reader.files.refusal = ""
    assert fetches(reader, file)


def test_canceled_download_stops_and_later_continues_where_it_was() -> None:
    cluster = start_cluster(seed=0, size=4)
    file = upload_safely(cluster.nodes["n0"], 2 * MIB)
    reader = bystander(cluster, file)
    for node in holders(cluster, file):
        cluster.network.bottlenecks[node.name] = Bottleneck(FIVE_MBIT, max_delay=2)
    reader.files.want(file)
    cluster.run(1.5)

    reader.handle(events.FileUnwanted(file))

    cluster.run(10)
    assert stages(reader)[-1] is DownloadStage.CANCELED
    assert not reader.files.has(file)
    before = reader.counters["file_bytes.received"]
    assert fetches(reader, file)
    assert reader.counters["file_bytes.received"] - before < 0.8 * file.size


# --- Slow uplinks ---------------------------------------------------------------------


@pytest.mark.promise("file-recovery")
@seeds(1)
@pytest.mark.parametrize(
    ("rate", "latency", "stagger"),
    [
        (FIVE_MBIT, 0.02, 1.3),
        pytest.param(FIVE_MBIT, 0.002, 0, marks=pytest.mark.soak),
        pytest.param(FIVE_MBIT, 0.05, 0, marks=pytest.mark.soak),
        pytest.param(125_000, 0.02, 1.3, marks=pytest.mark.soak),
    ],
)
def test_three_downloads_saturate_a_slow_uplink_without_delaying_chat(
    seed: int, rate: int, latency: float, stagger: float
) -> None:
    """
    Queueing delay caused by earlier receivers must not look like path latency to a
    receiver that starts late.
    """
    conditions = NetworkConditions.uniform(latency, spread=latency / 10)
    cluster = start_cluster(seed, size=4, conditions=conditions)
    sender, *receivers = cluster.running_nodes
    cluster.network.bottlenecks["n0"] = Bottleneck(rate, max_delay=2)
    for node in receivers:
        node.files.refusal = "not yet"
    file = sender.files.upload(contents(16 * rate))
    cluster.run(1)

    worst = 0.0
    for node in receivers:
        node.files.refusal = ""
        node.files.want(file)
        worst = max(worst, worst_latency(cluster, "n0", stagger))
    started_at = cluster.scheduler.now
    before = sum(node.counters["file_bytes.received"] for node in receivers)
    worst = max(worst, worst_latency(cluster, "n0", seconds=20))

    received = sum(node.counters["file_bytes.received"] for node in receivers) - before
    usage = received / (cluster.scheduler.now - started_at) / rate
    assert not replicas(cluster, file), "the file must have only one source"
    assert usage >= 0.85
    assert worst < 0.3
    assert count_suspicions(cluster) == 0


def test_file_transfer_does_not_mistake_satellite_latency_for_congestion() -> None:
    conditions = NetworkConditions.uniform(latency=0.32, spread=0.002)
    cluster = start_cluster(seed=0, size=2, conditions=conditions)
    file = cluster.nodes["n0"].files.upload(contents(MIB))

    assert fetches(cluster.nodes["n1"], file, timeout=45)


# --- NAT and teams --------------------------------------------------------------------


def start_homes(**relay_tags: str) -> SimulatedCluster:
    """Start a public node, Ann and Amy in one home, and Bob in another."""
    cluster = SimulatedCluster(0, INTERNET)
    cluster.start("relay", tags=relay_tags)
    home = cluster.add_site("home")
    for name, site in [("ann", home), ("amy", home), ("bob", cluster.add_site("away"))]:
        cluster.start(name, ["relay"], site=site)
    assert cluster.run_until(cluster.membership_converged, timeout=10)
    cluster.run(10)
    return cluster


@pytest.mark.parametrize(
    ("sender", "receiver", "is_forwarded"),
    [
        ("relay", "ann", False),
        ("ann", "relay", False),
        ("ann", "amy", False),
        ("ann", "bob", True),
    ],
)
def test_file_travels_between_members_behind_nat(
    sender: str, receiver: str, is_forwarded: bool
) -> None:
    cluster = start_homes()
    for node in cluster.running_nodes:
        node.files.refusal = "" if node.name == receiver else "the disk is full"
    file = cluster.nodes[sender].files.upload(contents(2 * MIB))

    assert fetches(cluster.nodes[receiver], file)

    relay_bytes = cluster.links.bytes_sent["relay"] * (sender != "relay")
    assert (relay_bytes > file.size) == is_forwarded


def test_relay_with_a_slow_uplink_stays_responsive_while_it_forwards() -> None:
    cluster = start_homes()
    cluster.network.bottlenecks["relay"] = Bottleneck(FIVE_MBIT, max_delay=2)
    for name in ("relay", "amy"):
        cluster.nodes[name].files.refusal = "the disk is full"
    file = cluster.nodes["ann"].files.upload(contents(4 * MIB))

    assert worst_latency(cluster, "ann", seconds=10) < 0.3

    assert cluster.nodes["bob"].files.has(file)
    assert count_suspicions(cluster) == 0


@pytest.mark.promise("files")
def test_removed_device_gets_no_file_blocks_and_its_replica_is_replaced() -> None:
    team = SimulatedTeam(SimulatedCluster(seed=1))
    cluster = team.cluster
    team.start_all(4)
    assert cluster.run_until(team.has_converged, timeout=10)
    owner = cluster.nodes["n0"]
    file = upload_safely(owner)
    removed, _ = replicas(cluster, file)
    existing = RawPeer(removed, owner)

    team.remove(removed.name)

    assert cluster.run_until(lambda: removed.key not in owner.team.roster.devices, 5)
    later = RawPeer(removed, owner)
    for peer in (existing, later):
        peer.send(BlockRequest(file, (0, 1)))
    cluster.run(10)
    assert existing.is_closed and later.is_closed
    assert existing.received_bytes == later.received_bytes == 0
    assert owner.files.is_safe(file)
    assert removed.key not in owner.files.replicas[file]


# --- Malicious members ----------------------------------------------------------------


class RawPeer:
    """
    A transfer connection that a test controls, opened with a member's identity.

    Attributes:
        ack_delay: Seconds after which a segment is acknowledged, or None for never.
    """

    def __init__(self, member: SimulatedNode, victim: SimulatedNode) -> None:
        self.key = member.key
        self.hostname = member.hostname
        self.has_log = True
        self.ack_delay: float | None = 0.0
        self.is_closed = False
        self.received_bytes = 0
        self._unacked: list[bytes] = []
        self._cluster = member.cluster
        self._cluster.links.connect(self, victim.files)

    def handle(self, event: Event) -> None:
        match event:
            case LinkOpened():
                self._number = event.link
            case LinkEnded():
                self.is_closed = True
            case FrameReceived(_, TransferSegment(token, parts)):
                self.received_bytes += sum(
                    len(part) for part in parts if part != GREETING
                )
                if self.ack_delay is not None:
                    self._unacked.append(token)
                    self._cluster.scheduler.call_later(
                        self.ack_delay, lambda: self._acknowledge(token)
                    )

    def _acknowledge(self, token: bytes) -> None:
        """Send an ack, unless that of a later segment has overtaken it."""
        if token in self._unacked:
            del self._unacked[: self._unacked.index(token) + 1]
            self.write(SegmentAck(token))

    def write(self, frame: TransferSegment | SegmentAck) -> None:
        self._cluster.links.send(self._number, (frame,))

    def send(self, message: TransferMessage) -> None:
        self.write(TransferSegment(token=bytes(8), parts=(encode_message(message),)))


def queued_bytes(node: SimulatedNode) -> int:
    budgets = node.running_peer.memory_usage()
    return next(usage.used for usage in budgets if usage.name == "transfer_queues")


@pytest.mark.promise("files")
@pytest.mark.parametrize("attack", ["garbage", "silence", "trickle"])
def test_malicious_members_that_have_a_file_cannot_stall_its_download(
    attack: str,
) -> None:
    """Two of the three holders are malicious, and they respond first."""
    cluster = start_cluster(seed=0, size=4)
    file = upload_safely(cluster.nodes["n0"], 3 * MIB)
    reader = bystander(cluster, file)
    *attackers, honest = holders(cluster, file)
    cluster.network.set_delay(honest.name, 0.02)
    for node in attackers:
        node.files.is_honest = False
        node.files.latency = {"garbage": 0.001, "silence": 1e6, "trickle": 1.5}[attack]
        if attack == "garbage":
            node.files.corrupt(file, 1)

    assert fetches(reader, file, timeout=8)

    expected_corrupt_blocks = 2 if attack == "garbage" else 0
    assert reader.counters["dropped.file_block_corrupt"] == expected_corrupt_blocks


@pytest.mark.promise("files")
def test_downloader_that_never_acks_ties_up_little_memory_and_delays_nobody() -> None:
    cluster = start_cluster(seed=0, size=3)
    victim, attacker, reader = cluster.running_nodes
    attacker.files.refusal = reader.files.refusal = "not yet"
    file = victim.files.upload(contents(4 * MIB))
    cluster.run(1)
    peer = RawPeer(attacker, victim)
    peer.ack_delay = None

    for _ in range(50):
        peer.send(BlockRequest(file, tuple(range(64))))
    cluster.run(1)

    assert queued_bytes(victim) < 10 * MAX_BLOCK_BYTES
    reader.files.refusal = ""
    assert fetches(reader, file, timeout=3)
    assert cluster.run_until(lambda: peer.is_closed, timeout=20)


@pytest.mark.promise("files")
def test_downloader_cannot_congest_the_sender_by_faking_a_long_round_trip() -> None:
    """Delayed acks would make two seconds of queueing look like path latency."""
    cluster = start_cluster(seed=0, size=3, conditions=INTERNET)
    victim, attacker, other = cluster.running_nodes
    attacker.files.refusal = other.files.refusal = "the disk is full"
    cluster.network.bottlenecks["n0"] = Bottleneck(FIVE_MBIT, max_delay=2)
    file = victim.files.upload(contents(4 * MIB))
    cluster.run(1)
    peer = RawPeer(attacker, victim)
    for _ in range(4):
        peer.send(BlockRequest(file, tuple(range(64))))

    # The attacker reduces its ack delay as real queueing delay builds up, so that the
    # round-trip time appears constant.
    worst = 0.0
    peer.ack_delay = 2.0
    for _ in range(40):
        worst = max(worst, worst_latency(cluster, "n0", seconds=0.3))
        peer.ack_delay = max(0.0, peer.ack_delay - 0.2)

    assert peer.received_bytes > 2 * MIB
    assert worst < 0.5
    assert count_suspicions(cluster) == 0


@pytest.mark.promise("files")
def test_premature_ack_for_a_file_segment_closes_the_transfer_connection() -> None:
    cluster = start_cluster(seed=0, size=2)
    victim, attacker = cluster.running_nodes
    peer = RawPeer(attacker, victim)
    peer.ack_delay = None
    peer.send(FileQuery(FileRef(attacker.key, 1, bytes(32))))

    peer.write(SegmentAck(token=(1).to_bytes(8)))

    assert cluster.run_until(lambda: peer.is_closed, timeout=1)


@pytest.mark.promise("files")
def test_relay_limits_what_it_buffers_and_refuses_a_forged_origin() -> None:
    cluster = start_cluster(seed=0, size=4)
    relay, attacker, target, other = cluster.running_nodes
    sender, receiver = RawPeer(attacker, relay), RawPeer(target, relay)
    receiver.ack_delay = None
    block = FileBlock(FileRef(attacker.key, 1, bytes(32)), 0, bytes(MAX_BLOCK_BYTES))

    sender.send(RelayedMessage(other.key, target.key, Raw(encode_message(block))))
    cluster.run(0.1)
    assert receiver.received_bytes == 0
    peak = 0
    for _ in range(200):
        sender.send(
            RelayedMessage(attacker.key, target.key, Raw(encode_message(block)))
        )
        cluster.run(0.01)
        peak = max(peak, queued_bytes(relay))

    assert MAX_BACKLOG_BYTES / 2 < peak <= MAX_BACKLOG_BYTES


@pytest.mark.promise("files")
def test_member_cannot_make_every_node_store_a_replica_of_its_file() -> None:
    cluster = start_cluster(seed=0, size=13)
    attacker, *others = cluster.running_nodes
    file = upload_safely(attacker, size=10)

    for node in others:
        RawPeer(attacker, node).send(FileQuery(file, as_replica=True))
    cluster.run(20)

    assert len(replicas(cluster, file)) == 8
