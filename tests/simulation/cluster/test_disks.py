"""Disks that are full, fail, are slow, lose power, rot, or keep less than others."""

from simulator.disk import SimulatedDisk, WriteBackDisk
from tests.simulation.builders import (
    delivered_texts,
    no_duplicate_deliveries,
    seeds,
    send_messages,
    start_cluster,
    stored_texts,
)


@seeds(5)
def test_what_cannot_be_kept_is_passed_on(seed: int) -> None:
    """n0 and n2 hear each other through n1 alone, whose disk is full."""
    world = start_cluster(seed, 3)
    world.partition(["n0"], ["n2"])
    world.run(20)
    middle = world.nodes["n1"]
    middle.disk.is_full = True
    send_messages(world, ["n0"], 3, interval=0.5)
    assert stored_texts(world.nodes["n2"]) == ["0 of n0", "1 of n0", "2 of n0"]
    assert stored_texts(middle) == delivered_texts(middle) == []
    world.say("n1", "mine")
    world.run(1)
    assert "full" in middle.refusals["mine"]
    middle.disk.is_full = False
    assert world.run_until(lambda: len(delivered_texts(middle)) == 3, 30)
    world.say("n1", "room again")
    assert world.run_until(
        lambda: world.histories_match() and len(delivered_texts(middle)) == 4, 5
    )
    assert no_duplicate_deliveries(world)


@seeds(2)
def test_a_disk_that_fails_holds_up_nobody_and_gives_all_later(seed: int) -> None:
    """n1 alone has what n0 said, and can't read it when n2 and n3 ask."""
    world = start_cluster(seed, 2)
    for number in range(30):
        world.say("n0", f"line {number}")
    sick = world.nodes["n1"]
    assert world.run_until(lambda: len(sick.history()) == 30, 10)
    world.crash("n0")
    world.crash("n1")
    world.start("n1")
    sick.disk.is_failing = True
    world.start("n2", ["n1"])
    world.start("n3", ["n1"])
    world.run(10)
    world.say("n1", "mine")
    world.say("n2", "theirs")
    world.run(5)
    assert sick.refusals["mine"] == "the disk fails"
    assert stored_texts(world.nodes["n3"]) == ["theirs"]
    sick.disk.is_failing = False
    assert world.run_until(world.histories_match, 60)
    assert len(world.nodes["n3"].history()) == 31


def test_a_power_cut_takes_what_was_not_synced_and_it_comes_again() -> None:
    """Own lines are synced; the last of others' may go, under numbers never reused."""
    world = start_cluster(5, 3, disk_class=WriteBackDisk)
    world.run(3)
    node, lost = world.nodes["n1"], 0
    for number in range(6):
        world.say("n1", f"own {number}")
        world.run(0.5)
        world.say("n0", f"theirs {number}")
        world.run(0.5)
        before = node.history()
        world.lose_power("n1")
        lost += len(before) - len(node.history())
        own = [text for _, text in node.history() if text.startswith("own")]
        assert len(own) == number + 1
        world.start("n1")
        assert world.run_until(world.histories_match, 20)
    assert lost > 0
    numbers = [line.n for line in node.delivered]
    assert len(set(numbers)) == len(numbers)
    assert len(node.history()) == 12


def test_a_slow_disk_is_waited_for() -> None:
    """Said is said once it is on disk, and travels from then on."""
    world = start_cluster(5, 2)
    world.run(3)
    world.nodes["n0"].disk.latency = 3.0
    world.say("n0", "first")
    world.nodes["n0"].disk.latency = 0.5
    world.say("n0", "second")
    world.run(2.9)
    assert world.nodes["n1"].history() == []
    assert world.nodes["n0"].sent_ids == {}
    world.run(1)
    assert [line.text for line in world.nodes["n1"].delivered[-2:]] == [
        "first",
        "second",
    ]


@seeds(5)
def test_what_a_disk_has_lost_comes_back(seed: int) -> None:
    """Own runs and others'; what was shown of them stays, under its number."""
    world = start_cluster(seed, 4)
    send_messages(world, world.nodes, 3, interval=0.2)
    assert world.run_until(world.histories_match, 10)
    node = world.nodes["n1"]
    held, lines, before = node.disk.entries(), [*node.disk.messages], node.history()
    for _ in range(4):
        node.handle(node.disk.corrupt_random_batch(world.scheduler.rng))
    assert len(node.disk.entries()) < len(held)
    assert world.run_until(lambda: node.disk.entries() == held, 5)
    assert node.disk.messages == lines
    assert no_duplicate_deliveries(world)
    world.crash("n1")
    node.disk = SimulatedDisk()  # as when a damaged store is moved aside
    world.start("n1", ["n3"])
    assert world.run_until(lambda: node.history() == before, 60)
    world.say("n1", "well again")
    assert world.run_until(
        lambda: world.histories_match() and len(stored_texts(node)) == 13, 20
    )


@seeds(4)
def test_what_retention_took_stays_away_and_others_keep_it(seed: int) -> None:
    """Through talk, crashes and cuts; a newcomer gets all from who has it."""
    world = start_cluster(seed, 4)
    chance = world.scheduler.rng
    short = [world.nodes[name] for name in ("n1", "n2")]
    taken: dict[str, set[object]] = {node.name: set() for node in short}
    for number in range(40):
        world.say(chance.choice(list(world.nodes)), f"line {number}")
        world.run(chance.uniform(0, 1))
        node = short[number // 4 % len(short)]
        if number % 4 == 3 and node.is_running:
            before = set(node.history())
            node.handle(node.disk.trim_random_feed(chance))
            taken[node.name] |= before - set(node.history())
        if number % 10 == 9:
            world.crash(node.name)
            world.run(1)
            world.start(node.name)
    world.run(5)
    world.start("n4", ["n1"])
    assert world.run_until(world.membership_converged, 60)
    everything = set(world.nodes["n0"].history())
    assert world.run_until(lambda: set(world.nodes["n4"].history()) == everything, 30)
    world.run(40)
    assert set(world.nodes["n3"].history()) == everything
    for node in short:
        assert taken[node.name]
        assert set(node.history()) == everything - taken[node.name]
        assert node.running_peer.replication.behind() == {}
