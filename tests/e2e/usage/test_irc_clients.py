"""weechat, irssi, ii, irc-framework and The Lounge, each at a node of its own."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing

import pytest

from tests.e2e.harness.irc_clients import CLIENTS, IrcClientProcess
from tests.e2e.harness.namespaces import OPEN, NamespaceLab
from tests.e2e.harness.output import Row

pytestmark = [pytest.mark.processes, pytest.mark.minute]

Clients = Sequence[IrcClientProcess]

MOTD = "welcome-to-all"


@pytest.fixture
def clients(wired: NamespaceLab) -> Iterator[Clients]:
    """Those that are installed; the figures of the run say how many."""
    kinds = {kind.__name__.lower(): kind for kind in CLIENTS if kind.is_installed()}
    if len(kinds) < 3:
        pytest.skip("not installed: weechat-headless, weechat-plugins, irssi, ii")
    wired.record_timing("real IRC clients", len(kinds))
    told = wired.config_option(f"chat.user_grace = 10\nirc.motd = {MOTD!r}")
    nodes = wired.cluster(*kinds, options=(*OPEN, *told, "--irc", "tcp:6667"))
    with ExitStack() as stack:
        yield [stack.enter_context(closing(kinds[one.name](one))) for one in nodes]


def see(clients: Clients, *words: str, times: int = 1) -> None:
    """Until each of *clients* has shown all of *words*."""
    for client in clients:
        try:
            client.node.lab.wait_for_each(
                words,
                lambda word: client.text.count(word) >= times,  # noqa: B023
                "a client shows it",
            )
        except AssertionError:
            pytest.fail(f"{client.nick} lacks some of {words}:\n{client.text}")


def all_nodes(clients: Clients, have: Callable[[list[Row]], bool], what: str) -> None:
    """Until that is true of the users that each node lists."""
    lab = clients[0].node.lab
    lab.wait_for_each(clients, lambda one: have(one.node.run_json("users")), what)


def are_in(clients: Clients, inside: Clients) -> None:
    nodes = {one.node.name for one in inside}
    all_nodes(
        clients,
        lambda users: {one["node"] for one in users if one["rooms"]} == nodes,
        "all know who is in the room",
    )


def talk(clients: Clients, word: str) -> list[str]:
    """Each says something, and all see that."""
    said = [f"{word}-from-{one.node.name}" for one in clients]
    for client, text in zip(clients, said, strict=True):
        client.type(f"/msg #room {text}")
    see(clients, *said)
    return said


def test_real_clients_are_one_network(wired: NamespaceLab, clients: Clients) -> None:
    """Each does all that people do; what was said each has shown exactly once."""
    pairs = list(zip(clients, [*clients[1:], clients[0]], strict=True))
    see(clients, MOTD)
    for number, client in enumerate(clients, 1):
        client.type("/join #room")
        are_in(clients, clients[:number])
    said = talk(clients, "hello")

    for client, other in pairs:
        client.type(f"/topic topic-of-{client.nick}")
        client.type(f"/mode #room +o {other.nick}")
        see(clients, f"topic-of-{client.nick}", f"+o {other.nick}")
        client.type(f"/kick {other.nick} kick-by-{client.nick}")
        see(clients, f"kick-by-{client.nick}")
        are_in(clients, [one for one in clients if one is not other])
        other.type("/join #room")
        are_in(clients, clients)
        said += talk([other], "back")

    for client in clients:
        client.type(f"/away tea-of-{client.nick}")
    all_nodes(clients, lambda users: all(one["away"] for one in users), "all are away")
    for client, other in pairs:
        client.type(f"/msg {other.nick} secret-for-{other.nick}")
        see([other], f"secret-for-{other.nick}")
        client.type(f"/whois {other.nick}")
        see([client], f"tea-of-{other.nick}")
    for client in clients:
        client.nick += "2"
        client.type(f"/nick {client.nick}")
    see(clients, *(one.nick for one in clients))

    sides = clients[:2], clients[2:]
    wired.partition(*([one.node.name for one in side] for side in sides))
    for side in sides:
        said += talk(side, "apart")
    see(clients, "*.split")
    wired.heal()
    see(clients, *said)
    are_in(clients, clients)

    for gone, staying in (sides, sides[::-1]):
        for client in gone:
            client.type("/disconnect")
        are_in(clients, staying)
        said += talk(staying, "missed")
        for client in gone:
            client.type("/connect")
        see(gone, MOTD, times=2)
        for client in gone:
            client.type("/join #room")
        see(clients, *said)
        are_in(clients, clients)

    said += talk(clients, "goodbye")
    for client in clients:
        text, once = client.text, [*said, f"secret-for-{client.node.name}"]
        assert [one for one in once if text.count(one) != 1] == [], text
        assert text.count("secret-for-") == 2, text
