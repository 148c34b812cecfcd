"""A node without a key admits unknown hosts only on a network where it belongs."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from gossipchat.cluster.member.join_schedule import MAX_RETRY_DELAY_WHEN_ALONE
from testbed.lab import NodeProcess
from testbed.lab.namespaces import OPEN, NamespaceLab
from testbed.network.interfaces import HOST_INTERFACE
from tests.e2e.usage.hosts import Host

pytestmark = [pytest.mark.processes, pytest.mark.promise("strangers")]


@pytest.fixture
def laptop(wired: NamespaceLab) -> Iterator[Host]:
    with closing(Host(wired, "laptop")) as host:
        yield host


def move(host: Host) -> str:
    """Give a host another IP address, and return its node's new address."""
    network, _, number = host.ip.rpartition(".")
    host.ip = f"{network}.{int(number) + 100}"
    host.check(f"ip address flush dev {HOST_INTERFACE}")
    host.check(f"ip address add {host.ip}/16 dev {HOST_INTERFACE}")
    return f"{host.ip}:7946"


def join_office(lab: NamespaceLab, laptop: Host) -> NodeProcess:
    office = lab.start("office", *OPEN)
    laptop.start(office.address)
    laptop.wait_until_healthy_with(f"{laptop.ip}:7946", office.address)
    return office


def wait_until_refused(lab: NamespaceLab, host: Host, guest: NodeProcess) -> None:
    lab.wait_for(lambda: "admits new hosts only" in str(guest.status()["warnings"]))
    (warning,) = [
        each
        for each in host.status()["warnings"]
        if each["code"] == "newcomers_refused"
    ]
    assert warning["severity"] == "critical"
    assert f"ignoring {guest.socket_address[0]}," in warning["text"]
    assert list(guest.members()) == [guest.name]


def wait_until_admitted(lab: NamespaceLab, host: Host, node: NodeProcess) -> None:
    lab.wait_for(lambda: node.address in host.alive_addresses(), "the node has joined")
    assert "newcomers_refused" not in str(host.status()["warnings"])


@pytest.mark.parametrize(
    "has_seed", [True, pytest.param(False, marks=pytest.mark.soak)]
)
def test_node_that_restarts_elsewhere_admits_nobody_until_a_member_answers(
    wired: NamespaceLab, laptop: Host, has_seed: bool
) -> None:
    office = join_office(wired, laptop)
    laptop.stop()
    office.stop()
    address = move(laptop)

    laptop.start(*[office.address] * has_seed)
    guest = wired.start("guest", *OPEN, "--seed", address)
    wait_until_refused(wired, laptop, guest)

    office.restart()
    wait_until_admitted(wired, laptop, guest)


def test_node_that_moves_while_it_runs_refuses_a_members_lookalike(
    wired: NamespaceLab, laptop: Host
) -> None:
    """The guest has one member's address, and another's name."""
    first = wired.start("first", *OPEN)
    office = wired.start("office", *OPEN, seeds=[first])
    laptop.start(first.address)
    laptop.wait_until_healthy_with(f"{laptop.ip}:7946", first.address, office.address)
    first.kill()
    office.kill()

    address = move(laptop)
    with closing(Host(wired, "office")) as guest:
        guest.check(
            f"twistd gossipchat --open --name first --listen {office.address}"
            f" --seed {address}"
        )
        wired.wait_for(lambda: "admits new hosts" in str(guest.status()["warnings"]))

        assert "newcomers_refused" in str(laptop.status()["warnings"])
        assert guest.alive_addresses() == {office.address}


def test_node_whose_seed_is_its_own_name_does_not_belong_wherever_it_moves(
    wired: NamespaceLab, laptop: Host
) -> None:
    laptop.hosts_file.write_text("127.0.1.1 laptop.test\n")
    laptop.start("laptop.test")

    guest = wired.start("guest", *OPEN, "--seed", move(laptop))

    wait_until_refused(wired, laptop, guest)
    wired.assert_holds(
        lambda: list(guest.members()) == ["guest"],
        "looking up the seed again changes nothing",
        MAX_RETRY_DELAY_WHEN_ALONE + 2,
    )


def test_node_that_moves_within_its_clusters_network_belongs_at_its_new_address(
    wired: NamespaceLab, laptop: Host
) -> None:
    office = join_office(wired, laptop)

    address = move(laptop)
    laptop.wait_until_healthy_with(address, office.address)
    wired.wait_for(lambda: office.run_cli("members").stdout.count(address))
    office.stop()

    wait_until_admitted(wired, laptop, wired.start("new", *OPEN, "--seed", address))


@pytest.mark.parametrize(
    "remedy", ["own seed", pytest.param("join", marks=pytest.mark.soak)]
)
def test_refusals_advice_works_and_the_node_remembers_the_address(
    wired: NamespaceLab, laptop: Host, remedy: str
) -> None:
    join_office(wired, laptop).stop()
    laptop.stop()
    address = move(laptop)
    laptop.start()
    worker = wired.start("worker", *OPEN, "--seed", address)
    wait_until_refused(wired, laptop, worker)

    if remedy == "join":
        laptop.check(f"gossipchat cluster join {worker.address}")
    else:
        laptop.stop()
        laptop.start(address)
    wait_until_admitted(wired, laptop, worker)

    worker.kill()
    laptop.stop()
    laptop.start()
    replacement = wired.start("replacement", *OPEN, "--seed", address)
    wait_until_admitted(wired, laptop, replacement)


def test_new_node_takes_newcomers_although_its_seed_is_down(
    wired: NamespaceLab, laptop: Host
) -> None:
    laptop.start(wired.host_of("missing"))

    newcomer = wired.start("newcomer", *OPEN, "--seed", laptop.ip)

    wait_until_admitted(wired, laptop, newcomer)


def test_ring_of_nodes_that_all_have_new_addresses_forms_a_cluster(
    wired: NamespaceLab, laptop: Host
) -> None:
    """Each is refused by its seed, and learns from that where it belongs."""
    with closing(Host(wired, "desk")) as desk, closing(Host(wired, "rack")) as rack:
        hosts = [laptop, desk, rack]
        for host in hosts:
            host.start()
            host.stop()
        addresses = [move(host) for host in hosts]

        for host, seed in zip(hosts, [*addresses[1:], addresses[0]], strict=True):
            host.start(seed)

        for host in hosts:
            host.wait_until_healthy_with(*addresses)


def test_container_on_a_bridge_that_was_created_after_the_start_can_join(
    wired: NamespaceLab, laptop: Host
) -> None:
    laptop.start(laptop.ip)
    container = wired.namespace_of("container")
    laptop.check(f"ip link add br-compose type veth peer name eth0 netns {container}")
    laptop.check("ip address add 172.18.0.1/16 dev br-compose")
    laptop.check("ip link set br-compose up")
    laptop.check(f"ip -n {container} address add 172.18.0.2/16 dev eth0")
    laptop.check(f"ip -n {container} link set eth0 up")

    node = wired.start("container", *OPEN, "--listen=172.18.0.2", "--seed=172.18.0.1")

    wait_until_admitted(wired, laptop, node)
