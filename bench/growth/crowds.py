"""The scenarios that grow the number of rooms, people or clients."""

from collections.abc import Sequence
from contextlib import closing
from functools import partial

from bench.growth.clients import Api, Irc, post
from bench.growth.messages import ROOM, say_many, say_own
from bench.growth.trial import OWNER, Job, Scenario, Trial
from testbed.lab import NodeProcess
from testbed.lab.webhooks import numbered_alert

BURST = 50

MESSAGES_PER_ROOM = 20

PRIVATE = "&private"

RECEIVER = "bert"


def _rooms(trial: Trial, prefix: str = "#") -> None:
    api = trial.api
    rooms = [f"{prefix}room{index}" for index in range(trial.size)]
    is_private = prefix == "&"
    with trial.once("API", "create all", Job.ALL):
        api.many("create_room", ({"room": r, "private": is_private} for r in rooms))
    if is_private:
        # The owner's own messages would be neither unread nor mentions.
        say_many(trial, 1)
        api.many("invite_to", ({"room": room, "user": "bot"} for room in rooms))
    messages = (
        {"room": room, "text": f"@{OWNER} message {index}", "nick": "bot"}
        for index in range(MESSAGES_PER_ROOM)
        for room in rooms
    )
    with trial.once("API", "send to all", Job.ALL):
        api.many("say", messages)
    trial.request("list conversations", Job.ALL, "conversations")
    trial.request("list rooms", Job.ALL, "rooms")
    trial.request("export all", Job.ALL, "export", rooms=rooms)
    trial.request("search", Job.ONE, "search", words="message", limit=50)
    trial.request("mentions", Job.ONE, "mentions", limit=50)
    trial.request("a page of history", Job.ONE, "history", room=rooms[0])
    trial.request("open a room", Job.ONE, "join", room=rooms[0])
    trial.request("say", Job.ONE, "say", room=rooms[0], text="hello")
    trial.request("status", Job.ONE, "status")
    trial.command(Job.ALL, "unread")
    trial.open_page("open the sidebar", Job.ALL)
    password = trial.irc_password()
    with trial.once("IRC", "sign in", Job.ALL):
        irc = trial.irc(password)
        irc.command()
    trial.repeat("IRC", "LIST", Job.ALL, partial(irc.command, "LIST"))
    privmsg = partial(irc.command, f"PRIVMSG {rooms[0]} :hello")
    trial.repeat("IRC", "PRIVMSG", Job.ONE, privmsg)
    with trial.once("API", "mark all as read", Job.ALL):
        api.call("read_all")


def _people(trial: Trial) -> None:
    """In a team, half of the people are hosted by one of several servers."""
    nicks = [f"person{index}" for index in range(trial.size)]
    if trial.team is None:
        greetings = ({"room": ROOM, "text": "hello", "nick": nick} for nick in nicks)
        trial.api.many("say", greetings)
    else:
        servers = [f"server{index}" for index in range(trial.size // 10 or 1)]
        for server in servers:
            trial.team.add_server(server)
        for index, nick in enumerate(nicks):
            if index % 2:
                trial.team.host(nick, on=servers[index % len(servers)])
            else:
                trial.team.invite(nick)
        trial.request("show the team", Job.ALL, "team")
        trial.request("list servers", Job.ALL, "servers")
    api = trial.api
    trial.request("list people", Job.ALL, "people")
    trial.request("list a room's members", Job.ALL, "room_members", room=ROOM)
    trial.request("list conversations", Job.ONE, "conversations")
    trial.request("status", Job.ONE, "status")
    trial.request("say", Job.ONE, "say", room=ROOM, text="hello")
    trial.request("mention", Job.ONE, "say", room=ROOM, text=f"@{nicks[0]} hello")
    trial.request("direct message", Job.ONE, "say", room=f"@{nicks[0]}", text="hello")
    trial.request("receipt", Job.ALL, "receipt", target=say_own(trial))
    trial.command(Job.ALL, "people")
    trial.open_page("open the room", Job.ALL)
    api.call("create_room", room="&private", private=True)
    with trial.once("API", "invite all to a private room", Job.ALL):
        api.many("invite_to", ({"room": "&private", "user": nick} for nick in nicks))
    trial.request("say in that room", Job.ONE, "say", room="&private", text="hello")
    trial.request("show that room", Job.ALL, "room", room="&private")
    with trial.once("API", "kick one, and say", Job.ALL):
        api.call("kick", room="&private", user=nicks[0], out_of_date=True)
        api.call("say", room="&private", text="hello")
    password = trial.irc_password()
    with trial.once("IRC", "sign in", Job.ALL):
        irc = trial.irc(password)
    for command in ("NAMES", "WHO"):
        trial.repeat(
            "IRC", command, Job.ALL, partial(irc.command, f"{command} #{ROOM}")
        )
    trial.repeat("IRC", "WHOIS", Job.ONE, partial(irc.command, f"WHOIS {nicks[-1]}"))


def _private_room_people(trial: Trial) -> None:
    """
    Change everyone's standing in a private room, one request at a time.

    Outside a team, the people are bots on the node. In a team, each has a device, for
    which the notice of every change has to seal a new key.
    """
    nicks = [f"person{index}" for index in range(trial.size)]
    if trial.team is None:
        greetings = ({"room": ROOM, "text": "hello", "nick": nick} for nick in nicks)
        trial.api.many("say", greetings)
    else:
        for nick in (RECEIVER, *nicks):
            trial.team.invite(nick)
    api = trial.api
    receiver = trial.start_node(RECEIVER, "--seed", trial.node.address)
    trial.lab.wait_for(lambda: RECEIVER in str(api.call("people")), "the nodes meet")
    api.call("create_room", room=PRIVATE, private=True)
    api.call("invite_to", room=PRIVATE, user=RECEIVER)
    stream = trial.connect(receiver)
    stream.send("tail", follow=True, last=0)

    def change_all(verb: str, do: str, **fields: object) -> None:
        with (
            trial.once("API", f"{verb} all, received", Job.ALL, receiver),
            trial.once("API", f"{verb} all", Job.ALL),
        ):
            for nick in nicks:
                api.call(do, room=PRIVATE, user=nick, **fields)
            api.call("say", room=PRIVATE, text=f"after {verb}")
            stream.read_until(f"after {verb}")

    change_all("invite", "invite_to")
    change_all("promote", "set_room_admin")
    change_all("demote", "set_room_admin", admin=False, out_of_date=True)
    _change_one_member(trial, nicks[0])
    _leave_and_return(trial, receiver)
    change_all("kick", "kick", out_of_date=True)


def _change_one_member(trial: Trial, nick: str) -> None:
    job = Job.ONE if trial.team is None else Job.ALL
    for verb in ("promote", "demote", "kick", "invite"):
        options = ["--out-of-date"] if verb in ("demote", "kick") else []
        words = ("rooms", verb, PRIVATE, nick, *options)
        trial.command(job, *words, label=f"rooms {verb}")
    with closing(trial.irc(trial.irc_password())) as irc:
        irc.command(f"JOIN {PRIVATE}")
        for line in (f"KICK {PRIVATE} {RECEIVER}", f"INVITE {RECEIVER} {PRIVATE}"):
            # The client's list of the channel's members is compared with the new one.
            with trial.once("IRC", line.split()[0], Job.ALL):
                irc.command(line)
    trial.open_page("open the sidebar", Job.ALL)


def _leave_and_return(trial: Trial, receiver: NodeProcess) -> None:
    departing = trial.connect(receiver)
    departing.send("tail", follow=True, last=0)
    departing.call("version")
    trial.api.call("say", room=PRIVATE, text="goodbye")
    departing.read_until("goodbye")
    follower = trial.connect()
    follower.send("private_rooms", follow=True)
    follower.read_until(PRIVATE)
    # Both responses list the room's members.
    with (
        trial.once("API", "leave, received", Job.ALL),
        trial.once("API", "leave", Job.ALL, receiver),
    ):
        departing.call("leave_room", room=PRIVATE)
        follower.read_until(PRIVATE)
    follower.close()
    departing.close()
    trial.api.call("invite_to", room=PRIVATE, user=RECEIVER)


def _direct_conversations(trial: Trial) -> None:
    messages = (
        {"room": f"@{OWNER}", "text": "message", "nick": f"person{index}"}
        for _ in range(MESSAGES_PER_ROOM)
        for index in range(trial.size)
    )
    with trial.once("API", "send to all", Job.ALL):
        trial.api.many("say", messages)
    trial.request("list conversations", Job.ALL, "conversations")
    trial.request("search", Job.ONE, "search", words="message", limit=20)
    trial.request("say", Job.ONE, "say", room="@person0", text="hello")
    with trial.once("API", "mark all as read", Job.ALL):
        trial.api.call("read_all")


def _api_clients(trial: Trial) -> None:
    with trial.once("API", "follow the messages", Job.ALL):
        clients = [trial.connect() for _ in range(trial.size)]
        for client in clients:
            client.send("tail", follow=True, last=0)
            client.call("version")
    _measure_bursts(trial, "API", clients)
    with trial.once("API", "follow the conversations", Job.ALL):
        for client in clients:
            client.send("conversations", follow=True)
            client.read_until(ROOM)
    trial.request("say to all", Job.ALL, "say", room=ROOM, text="hello", nick="bot")


def _irc_clients(trial: Trial) -> None:
    passwords = [trial.irc_password(f"person{index}") for index in range(trial.size)]
    with trial.once("IRC", "sign in all", Job.ALL):
        clients = [trial.irc(password) for password in passwords]
        for client in clients[:-1]:
            client.read_until(f":person{trial.size - 1}!")
    _measure_bursts(trial, "IRC", clients)
    with trial.once("IRC", "AWAY to all", Job.ALL):
        clients[0].command("AWAY :lunch")
        for client in clients[1:]:
            client.read_until("lunch")
    with trial.once("IRC", "disconnect all", Job.ALL):
        for client in clients:
            client.close()


def _measure_bursts(trial: Trial, interface: str, clients: Sequence[Api | Irc]) -> None:
    def send(do: str, **fields: object) -> None:
        texts = (f"{do} {index}." for index in range(BURST))
        with trial.once(interface, f"a burst of {do} to all", Job.ALL):
            trial.api.many(do, ({"text": t, "nick": "bot", **fields} for t in texts))
            for client in clients:
                client.read_until(f"{do} {BURST - 1}.")

    (target,) = say_many(trial, 1)
    send("say", room=ROOM)
    send("reply", target=target)
    send("edit", target=target)


def _webhooks(trial: Trial) -> None:
    hooks = ({"room": ROOM, "nick": f"alerts{index}"} for index in range(trial.size))
    with trial.once("API", "add all", Job.ALL):
        urls = [trial.api.call("add_webhook", **hook)["url"] for hook in hooks]
    trial.request("list webhooks", Job.ALL, "webhooks")
    alert = partial(post, urls[-1], numbered_alert(0))
    trial.repeat("webhook", "post", Job.ONE, alert)


SCENARIOS = (
    Scenario("rooms", 50, _rooms),
    Scenario("private-rooms", 20, partial(_rooms, prefix="&")),
    Scenario("direct-conversations", 20, _direct_conversations),
    Scenario("people", 20, _people),
    Scenario("private-room-people", 20, _private_room_people),
    Scenario("api-clients", 12, _api_clients),
    Scenario("irc-clients", 20, _irc_clients),
    Scenario("webhooks", 15, _webhooks, in_team=(False,)),
)
