"""Tests with WeeChat, Irssi, ii, irc-framework and The Lounge, each on its own node."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing

import pytest

from testbed.lab.irc_clients import CLIENTS, IrcClientProcess
from testbed.lab.namespaces import OPEN, NamespaceLab
from testbed.lab.output import Row

pytestmark = [pytest.mark.processes, pytest.mark.minute]

Clients = Sequence[IrcClientProcess]

MOTD = "welcome-to-all"


@pytest.fixture
def clients(wired: NamespaceLab) -> Iterator[Clients]:
    """Start each installed client on its own node, and sign it in as the owner."""
    installed = {cls.__name__.lower(): cls for cls in CLIENTS if cls.is_installed()}
    if len(installed) < 3:
        pytest.skip("not installed: weechat-headless, weechat-plugins, irssi, ii")
    wired.record_timing("real IRC clients", len(installed))
    config = wired.config_option(f"chat.user_grace = 10\nirc.motd = {MOTD!r}")
    nodes = wired.cluster(*installed, options=(*OPEN, *config, "--irc", "tcp:6667"))
    with ExitStack() as stack:
        yield [
            stack.enter_context(closing(installed[node.name](node))) for node in nodes
        ]


def wait_until_shown(clients: Clients, *texts: str, times: int = 1) -> None:
    """Wait until every client has displayed each text the given number of times."""
    for client in clients:
        try:
            client.node.lab.wait_for_each(
                texts,
                lambda text: client.text.count(text) >= times,  # noqa: B023
                "the client displays the text",
            )
        except AssertionError:
            pytest.fail(f"{client.nick} is missing some of {texts}:\n{client.text}")


def wait_for_users(
    clients: Clients, condition: Callable[[list[Row]], bool], description: str
) -> None:
    """Wait until the user list on every client's node satisfies the condition."""
    lab = clients[0].node.lab
    lab.wait_for_each(
        clients,
        lambda client: condition(client.node.run_json("people", "--online")),
        description,
    )


def wait_for_occupants(clients: Clients, occupants: Clients) -> None:
    """Wait until every node lists exactly the given clients as being in the room."""
    expected = {client.node.name for client in occupants}
    wait_for_users(
        clients,
        lambda users: {user["node"] for user in users if user["rooms"]} == expected,
        "every node knows who is in the room",
    )


def exchange_messages(clients: Clients, prefix: str) -> list[str]:
    """Send a message from each client, wait for delivery, and return the texts."""
    messages = [f"{prefix}-from-{client.node.name}" for client in clients]
    for client, text in zip(clients, messages, strict=True):
        client.type(f"/msg #room {text}")
    wait_until_shown(clients, *messages)
    return messages


def neighbor_pairs(clients: Clients) -> list[tuple[IrcClientProcess, IrcClientProcess]]:
    """Pair each client with the next one, wrapping around at the end."""
    return list(zip(clients, [*clients[1:], clients[0]], strict=True))


def check_operator_commands(clients: Clients) -> list[str]:
    """Have each client run /topic, /op and /kick, and return the messages sent."""
    sent = []
    for client, neighbor in neighbor_pairs(clients):
        client.type(f"/topic topic-of-{client.nick}")
        client.type(f"/mode #room +o {neighbor.nick}")
        wait_until_shown(clients, f"topic-of-{client.nick}", f"+o {neighbor.nick}")

        client.type(f"/kick {neighbor.nick} kick-by-{client.nick}")
        wait_until_shown(clients, f"kick-by-{client.nick}")
        remaining = [other for other in clients if other is not neighbor]
        wait_for_occupants(clients, remaining)

        neighbor.type("/join #room")
        wait_for_occupants(clients, clients)
        sent += exchange_messages([neighbor], "back")
    return sent


def check_user_commands(clients: Clients) -> None:
    """Have each client use /away, /msg, /whois and /nick."""
    for client in clients:
        client.type(f"/away tea-of-{client.nick}")
    wait_for_users(
        clients, lambda users: all(user["away"] for user in users), "everyone is away"
    )

    for client, neighbor in neighbor_pairs(clients):
        client.type(f"/msg {neighbor.nick} secret-for-{neighbor.nick}")
        wait_until_shown([neighbor], f"secret-for-{neighbor.nick}")
        client.type(f"/whois {neighbor.nick}")
        wait_until_shown([client], f"tea-of-{neighbor.nick}")

    for client in clients:
        client.nick += "2"
        client.type(f"/nick {client.nick}")
    wait_until_shown(clients, *(client.nick for client in clients))


def test_real_clients_on_different_nodes_behave_as_one_irc_network(
    wired: NamespaceLab, clients: Clients
) -> None:
    """
    The clients use the common IRC commands, go through a partition, and reconnect. In
    the end, each client must have displayed every message exactly once.
    """
    wait_until_shown(clients, MOTD)
    for count, client in enumerate(clients, 1):
        client.type("/join #room")
        wait_for_occupants(clients, clients[:count])
    sent = exchange_messages(clients, "hello")

    sent += check_operator_commands(clients)
    check_user_commands(clients)

    # A partition appears as a netsplit, and messages are delivered once it heals.
    sides = clients[:2], clients[2:]
    wired.partition(*([client.node.name for client in side] for side in sides))
    for side in sides:
        sent += exchange_messages(side, "apart")
    wait_until_shown(clients, "*.split")
    wired.heal()
    wait_until_shown(clients, *sent)
    wait_for_occupants(clients, clients)

    # Each side disconnects in turn and receives the missed messages on reconnecting.
    for offline, online in (sides, sides[::-1]):
        for client in offline:
            client.type("/disconnect")
        wait_for_occupants(clients, online)
        sent += exchange_messages(online, "missed")
        for client in offline:
            client.type("/connect")
        wait_until_shown(offline, MOTD, times=2)
        for client in offline:
            client.type("/join #room")
        wait_until_shown(clients, *sent)
        wait_for_occupants(clients, clients)

    sent += exchange_messages(clients, "goodbye")
    for client in clients:
        output = client.text
        expected = [*sent, f"secret-for-{client.node.name}"]
        assert [text for text in expected if output.count(text) != 1] == [], output
        # A client sees only the direct message it sent and the one it received.
        assert output.count("secret-for-") == 2, output
