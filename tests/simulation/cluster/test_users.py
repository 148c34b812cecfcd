"""Who is logged in, told between whole peers."""

from collections import Counter

from gossipchat.chat.events import SessionsChanged
from gossipchat.types import RoomName
from simulator.cluster import SimulatedCluster, SimulatedNode
from tests.simulation.builders import seeds
from tests.unit.chat.builders import login

USERS = 500


def listed(node: SimulatedNode) -> int:
    """How many users *node* lists."""
    return len(node.peer.chat.presence.users()) if node.peer else 0


def test_five_hundred_users_of_one_node_are_listed_by_the_other() -> None:
    """Within seconds, after a restart again, and those who leave no longer."""
    world = SimulatedCluster(1)
    a, b = (world.nodes[name] for name in world.start_all(2))
    assert world.run_until(world.membership_converged, 20)
    room = RoomName("#lobby")
    for number in range(USERS):
        a.handle(login(f"user{number}", room))
    assert listed(a) == USERS
    assert world.run_until(lambda: listed(b) == USERS, 5)
    world.crash(b.name)
    b.start()
    assert world.run_until(lambda: listed(b) == USERS, 10)
    for number in range(1, USERS):
        a.handle(SessionsChanged(f"user{number}"))
    assert listed(a) == 1
    assert world.run_until(lambda: listed(b) == 1, 5)


@seeds(4)
def test_after_restarts_and_cuts_all_list_who_is_there_and_agree(seed: int) -> None:
    """Whatever the clocks say; and registers don't pile up."""
    world = SimulatedCluster(seed)
    names, chance = world.start_all(7), world.scheduler.rng
    users = dict.fromkeys(names, 0)
    for _ in range(20):
        world.run(chance.uniform(0, 3))
        world.heal()
        name, *others = chance.sample(names, len(names))
        world.partition(others[:2], [name, *others[2:]])
        node = world.nodes[name]
        if chance.random() < 0.5:
            world.crash(name)
            node.clock_offset_ms = chance.randint(-60_000, 60_000)
            world.start(name, others)
        for number in range(users[name]):
            node.handle(SessionsChanged(f"user{number}"))
        users[name] = chance.choice((0, 1, 40))
        for number in range(users[name]):
            node.handle(login(f"user{number}"))
    world.heal()
    world.run(45)
    peers = [node.peer for node in world.running_nodes if node.peer]
    (shown,) = {tuple(peer.chat.presence.users()) for peer in peers}
    assert Counter(str(user.node) for user in shown) == Counter(users)
    assert len({peer.replication.state.inventory.digest() for peer in peers}) == 1
    assert all(
        len(peers[0].replication.registers_of(n.key)) <= 4 for n in world.running_nodes
    )


def test_users_come_and_go_while_all_disks_are_full() -> None:
    world = SimulatedCluster(1)
    a, b = (world.nodes[name] for name in world.start_all(2))
    a.disk.is_full = b.disk.is_full = True
    a.handle(login("zoe"))
    assert world.run_until(lambda: listed(b) == 1, 4)
    a.handle(SessionsChanged("zoe"))
    assert world.run_until(lambda: listed(b) == 0, 2)


def test_who_is_back_at_once_after_a_crash_keeps_the_nick() -> None:
    world = SimulatedCluster(1)
    a, b = (world.nodes[name] for name in world.start_all(2))
    for node in (a, b):
        node.handle(login("zoe"))
        world.run(3)
    world.crash(a.name)
    a.start()
    a.handle(login("zoe"))
    world.run(10)
    assert b.peer and b.peer.chat.presence.display_nick(a.key, "zoe") == "zoe"
