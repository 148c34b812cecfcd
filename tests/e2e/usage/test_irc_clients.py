"""Tests with WeeChat, Irssi, ii, irc-framework and The Lounge, each on its own node."""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from functools import partial

import pytest

from testbed.lab.irc_clients import CLIENTS, IrcClientProcess, Irssi, Weechat
from testbed.lab.namespaces import OPEN, NamespaceLab
from testbed.lab.output import Row
from testbed.lab.webhooks import add_webhook, post

pytestmark = [pytest.mark.processes, pytest.mark.minute]

Clients = Sequence[IrcClientProcess]

MOTD = "For the state of the cluster"


@pytest.fixture
def clients(wired: NamespaceLab) -> Iterator[Clients]:
    """Start each installed client on its own node, and sign it in as the owner."""
    installed = {cls.__name__.lower(): cls for cls in CLIENTS if cls.is_installed()}
    if len(installed) < 3:
        pytest.skip("not installed: weechat-headless, weechat-plugins, irssi, ii")
    wired.record_timing("real IRC clients", len(installed))
    nodes = wired.cluster(*installed, options=(*OPEN, "--irc", "tcp:6667"))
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


def wait_until_in(room: str, clients: Clients) -> None:
    """Wait until every client's node has handled its JOIN."""

    def has_joined(client: IrcClientProcess) -> bool:
        private = client.node.request("room", room=room)["private"]
        if private is not None:
            return bool(private["state"] == "joined")
        members = client.node.stream("room_members", room=room)
        return client.nick in [member["nick"] for member in members]

    clients[0].node.lab.wait_for_each(clients, has_joined, f"everyone is in {room}")


class Conversation:
    """Has the clients write, and records what each of them must display."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._sequences: list[tuple[Clients, list[str]]] = []

    def write(self, senders: Clients, label: str) -> None:
        """Have each sender write twice in both rooms, and to its neighbor."""
        for sender, neighbor in neighbor_pairs(self._clients):
            if sender not in senders:
                continue
            for place, target, readers in (
                ("public", "#room", self._clients),
                ("private", "&den", self._clients),
                ("direct", neighbor.nick, [sender, neighbor]),
            ):
                texts = [f"{label}-{place}-{sender.node.name}-{n}" for n in (1, 2)]
                self._sequences.append((readers, texts))
                for text in texts:
                    sender.type(f"/msg {target} {text}")
                wait_until_shown([each for each in readers if each in senders], *texts)

    def check(self) -> None:
        """Check that exactly the readers show each message, once and in order."""
        for readers, texts in self._sequences:
            wait_until_shown(readers, *texts)
        for client in self._clients:
            output = client.text
            for readers, texts in self._sequences:
                shown = re.findall("|".join(texts), output)
                assert shown == (texts if client in readers else []), output


def neighbor_pairs(clients: Clients) -> list[tuple[IrcClientProcess, IrcClientProcess]]:
    """Pair each client with the next one, wrapping around at the end."""
    return list(zip(clients, [*clients[1:], clients[0]], strict=True))


def join_rooms(clients: Clients) -> None:
    """Join a public room, and a private one that the first client creates."""
    founder, *others = clients
    lab = founder.node.lab
    lab.wait_for_nicks(
        [each.node for each in clients], *(each.nick for each in clients)
    )
    founder.type("/join &den")
    lab.wait_for(lambda: founder.node.stream("private_rooms"), "the room exists")
    for client in others:
        founder.type(f"/invite {client.nick} &den")
    lab.wait_for_each(others, lambda client: client.node.stream("private_rooms"))
    for client in others:
        client.type("/join &den")
    wait_until_in("&den", clients)
    for client in clients:
        client.type("/join #room")
    wait_until_in("#room", clients)


def check_user_commands(clients: Clients) -> None:
    """Have each client use /topic, /away, /whois, /nick and an unknown command."""
    for client in clients:
        client.type(f"/topic topic-of-{client.nick}")
        wait_until_shown(clients, f"topic-of-{client.nick}")
        client.type("/quote WALLOPS hello")
        wait_until_shown([client], "nknown command")

    for client in clients:
        client.type(f"/away tea-of-{client.nick}")
    wait_for_users(
        clients, lambda users: all(user["away"] for user in users), "everyone is away"
    )

    for client, neighbor in neighbor_pairs(clients):
        client.type(f"/whois {neighbor.nick}")
        wait_until_shown([client], f"tea-of-{neighbor.nick}")

    for client in clients:
        client.nick += "2"
        client.type(f"/nick {client.nick}")
    wait_until_shown(clients, *(client.nick for client in clients))


def test_real_clients_show_every_message_once_and_in_order(
    wired: NamespaceLab, clients: Clients
) -> None:
    """The clients use the common commands, go through a partition, and reconnect."""
    wait_until_shown(clients, MOTD)
    join_rooms(clients)
    conversation = Conversation(clients)
    conversation.write(clients, "hello")
    check_user_commands(clients)

    sides = clients[:2], clients[2:]
    wired.partition(*([client.node.name for client in side] for side in sides))
    for side in sides:
        conversation.write(side, "apart")
    wait_until_shown(clients, "Warning: ")
    wired.heal()
    conversation.check()

    for offline, online in (sides, sides[::-1]):
        # A client that is killed before it has confirmed a message gets it again.
        online[0].node.say(f"farewell-{offline[0].nick}", "#room")
        wait_until_shown(offline, f"farewell-{offline[0].nick}")
        for client in offline:
            client.type("/disconnect")
        wired.wait_for_each(
            offline,
            lambda client: not client.node.stream("sessions")[0]["is_connected"],
            "the clients have disconnected",
        )
        conversation.write(online, "missed")
        for client in offline:
            client.type("/connect")
        conversation.check()

    conversation.write(clients, "goodbye")
    conversation.check()


@pytest.mark.parametrize("kind", [Weechat, Irssi])
def test_every_kind_of_mention_is_highlighted_with_the_printed_setup(
    wired: NamespaceLab, kind: type[Weechat | Irssi]
) -> None:
    if not kind.is_installed():
        pytest.skip(f"not installed: {kind.required_programs}")
    node = wired.start("ines", *OPEN, "--irc", "tcp:6667", "--web", "tcp:0")
    url = add_webhook(node, "#alerts")
    node.request("say", room="#elsewhere", nick="milo", text="hello")
    with closing(kind(node)) as client:
        wait_until_shown([client], MOTD)
        client.record_highlights()
        node.request("nick", nick="inez")  # The setup must outlast a rename.
        question = node.say("anyone?", "#alerts")

        as_milo = partial(node.request, nick="milo", room="#alerts")
        post(node, url, {"text": "routine backup"})
        post(node, url, {"attachments": [{"text": "<!here> case-here"}]})
        post(node, url, {"text": "<@inez> case-alert"})
        as_milo("say", text="ask @inez case-middle")
        as_milo("say", text="@inez: case-addressed")
        node.request("reply", nick="milo", target=question, text="case-reply")
        as_milo("me", text="pokes @inez case-action")
        as_milo("notice", text="case-notice", room="@inez")
        as_milo("say", text="@inez case-elsewhere", room="#elsewhere")

        wired.wait_for(
            lambda: len(set(re.findall(r"case-\w+", client.highlights))) == 8,
            "each case is highlighted",
        )
        assert "routine" not in client.highlights
