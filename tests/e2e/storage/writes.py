"""
Every request that writes to a disk, with what it needs and how its effect is seen.

Each request acts on something of its own, so they can be sent in any order or at once.
"""

import os
from collections.abc import Callable
from concurrent.futures import Executor
from contextlib import suppress
from functools import cached_property, partial
from typing import Any, NamedTuple

from gossipchat.base.errors import RefusedError
from gossipchat.chat.data_files import RECOVERY_KEY_FILE
from gossipchat.chat.node.datadir.recovery_key import format_recovery_key
from gossipchat.chat.team.roster.statements import TeamRank
from gossipchat.client.files import upload_file
from gossipchat.cluster.member.state_files import write_file
from testbed.lab import Lab, NodeProcess
from testbed.lab.invites import start_alone
from testbed.lab.output import Row
from testbed.lab.push import Phone, PushService
from testbed.lab.serf import random_key
from testbed.lab.servers import start_server, wait_for_server
from testbed.team_builder import TeamBuilder

READS = """
    accounts caption commands conversations count_unread events export file files
    history info invites kv_get kv_list kv_watch members mentions message monitor
    node_options notifications outages partition_messages partitions people pins
    private_rooms push reachability receipt receipts room room_members rooms rtt search
    servers sessions status tail team thread threads unread version watch_files
    watch_status watch_typing cluster_outages watch_notices webhooks key_owner
    candidates
""".split()  # noqa: SIM905

KEEP_NOTHING = """
    away cancel_fetch cancel_upload request resume send_test_push stop tags typing
""".split()  # noqa: SIM905

WRITE_LIKE_ANOTHER = {
    "upload": "send_file",
    "upload_data": "send_file",
    "download": "fetch_file",
    "join_cluster": "accept",
}
"""Requests that are a part of another row, or write only through the same code."""

NOT_SENT = {
    "autostart": "It would install a login item for the user who runs the tests.",
    "leave": "A node that has left answers no probes.",
}


class Step(NamedTuple):
    """A request that is ready to be sent."""

    send: Callable[[], object]
    is_done: Callable[[], object] | None = None
    """Returns whether the node has the change. It is None if the API does not show
    that, or another member could supply it."""


class Write(NamedTuple):
    """How to send one kind of request."""

    node: str
    """The name of the node whose disk has the change."""
    prepare: Callable[["Scene"], Step]
    is_local: bool
    """Whether it changes state that no other member could supply again. The tests of
    messages cover the rest."""


WRITES: dict[str, Write] = {}


class Scene:
    """Anna's team, whose other nodes start when a request needs them."""

    def __init__(self, lab: Lab, push: PushService, threads: Executor) -> None:
        self.lab = lab
        self.push = push
        self.threads = threads
        self.team = TeamBuilder.of(
            "anna", "bert", "cara", "dave", "erin", "fred", "gina", "hugo", "leaver"
        )
        self.team.link("erin2", to="erin")
        self.team.add_server("hub")
        # Ivan's removals are undone, because Anna removes him at the same time.
        self.team.invite("ivan", TeamRank.ADMIN)
        before = self.team.roster
        self.team.remove("gina", by="ivan")
        self.team.remove("hugo", by="ivan")
        self.team.remove("ivan", view=before)
        self.recovery_key = format_recovery_key(self.team.recovery_key)

    @cached_property
    def anna(self) -> NodeProcess:
        options = ("--web=tcp:0", "--irc=tcp:0", *self.push.trust("anna"))
        self.team.install("anna", self.lab.home / "anna")
        write_file(
            self.lab.home / "anna", RECOVERY_KEY_FILE, self.recovery_key.encode()
        )
        config = self.lab.config_option("chat.say_rate = 0\nfiles.min_free_bytes = 0")
        return self.lab.start("anna", *options, *config)

    @cached_property
    def bert(self) -> NodeProcess:
        return self.start_teammate("bert")

    @cached_property
    def hub(self) -> NodeProcess:
        return self.start_teammate("hub", "--server", "--no-certificate", "--web=tcp:0")

    def start_teammate(self, name: str, *options: str) -> NodeProcess:
        self.team.install(name, self.lab.home / name)
        node = self.lab.start(name, "--seed", self.anna.address, *options)
        self.lab.wait_for_all_alive([self.anna, node])
        return node

    def server_for(self, node: NodeProcess) -> str:
        """Return the name of a server that a node can reach."""
        wait_for_server(node, self.hub)
        self.lab.wait_for_all_alive([node, self.hub])
        return self.hub.name

    def by_anna(
        self, do: str, is_done: Callable[[], object] | None = None, **fields: object
    ) -> Step:
        return Step(partial(self.anna.request, do, **fields), is_done)

    def message(self, *first: str, **fields: object) -> str:
        """Return a new message of Anna's, after sending some requests about it."""
        target = self.anna.say("hello")
        for do in first:
            self.anna.request(do, target=target, **fields)
        return target

    def unread_message(self, room: str) -> str:
        """Return a new message from Bert, in a room that Anna is in."""
        self.anna.request("join", room=room)
        target = self.bert.say("news", room)
        self.lab.wait_for(lambda: self.conversation(room).get("unread"))
        return target

    def public_room(self, room: str) -> str:
        self.anna.request("create_room", room=room)
        return room

    def private_room(self, name: str, *guests: NodeProcess) -> str:
        room = f"&{name}"
        self.anna.request("create_room", room=room, private=True)
        for guest in guests:
            self.lab.wait_for_nicks([self.anna], guest.name)
            self.anna.request("invite_to", room=room, user=guest.name)
            self.lab.wait_for(partial(_succeeds, guest, "join", room=room, accept=True))
        return room

    def phone_person(self, nick: str) -> str:
        self.anna.request(
            "add_account", account=nick, server=self.server_for(self.anna)
        )
        return nick

    def browser(self, node: NodeProcess, account: str | None = None) -> Phone:
        return Phone(self.push, node, self.anna.request("link", account=account)["url"])

    def conversation(self, name: str) -> Row:
        rows = self.anna.stream("conversations")
        return next((row for row in rows if row["name"] == name), {})

    def lists(self, do: str, text: str, **fields: object) -> bool:
        """Return whether one of Anna's listings contains some text."""
        return text in str(self.anna.stream(do, **fields))

    def person(self, nick: str) -> Row:
        rows = self.anna.stream("people")
        return next((row for row in rows if row["nick"] == nick), {})

    def void_change(self, nick: str) -> str | None:
        changes = self.anna.stream("team")[0]["void_changes"]
        return next((each["id"] for each in changes if nick in each["text"]), None)


def writes(
    do: str, node: str = "anna", *, is_local: bool = True
) -> Callable[[Callable[[Scene], Step]], Callable[[Scene], Step]]:
    """Register the function that prepares a request."""

    def register(prepare: Callable[[Scene], Step]) -> Callable[[Scene], Step]:
        WRITES[do] = Write(node, prepare, is_local=is_local)
        return prepare

    return register


def _succeeds(node: NodeProcess, do: str, **fields: object) -> bool:
    with suppress(RefusedError):
        node.request(do, **fields)
        return True
    return False


# --- Requests that write only to the database -----------------------------------------

DATABASE_WRITES: dict[str, Callable[[Scene], dict[str, Any]]] = {
    "say": lambda s: {"room": "#lobby", "text": "a"},
    "me": lambda s: {"room": "#lobby", "text": "a"},
    "notice": lambda s: {"room": "#lobby", "text": "a"},
    "topic": lambda s: {"room": "#lobby", "text": "a"},
    "reply": lambda s: {"target": s.message(), "text": "a"},
    "edit": lambda s: {"target": s.message(), "text": "a"},
    "react": lambda s: {"target": s.message(), "text": "👍"},
    "unreact": lambda s: {"target": s.message("react", text="👍"), "text": "👍"},
    "redact": lambda s: {"target": s.message()},
    "pin": lambda s: {"target": s.message()},
    "unpin": lambda s: {"target": s.message("pin")},
    "hide": lambda s: {"target": s.unread_message("#hide")},
    "hide_from": lambda s: {"user": "fred", "since": "2020-01-01T00:00:00Z"},
    "restrict": lambda s: {"room": s.public_room("#a")},
    "archive": lambda s: {"room": s.public_room("#b")},
    "create_room": lambda s: {"room": "&new", "private": True},
    "invite_to": lambda s: {"room": s.private_room("a"), "user": s.bert.name},
    "kick": lambda s: {
        "room": s.private_room("b", s.bert),
        "user": "bert",
        "out_of_date": True,
    },
    "set_room_admin": lambda s: {"room": s.private_room("c", s.bert), "user": "bert"},
    "leave_room": lambda s: {"room": s.private_room("d"), "out_of_date": True},
    "login": lambda s: {"nick": "newbot"},
    "event": lambda s: {"name": "deploy"},
    "dismiss_partition": lambda s: {"partition": 1},
}


def _prepare_database_write(do: str, scene: Scene) -> Step:
    return scene.by_anna(do, **DATABASE_WRITES[do](scene))


WRITES |= {
    do: Write("anna", partial(_prepare_database_write, do), is_local=False)
    for do in DATABASE_WRITES
}


@writes("unhide", is_local=False)
def _unhide(s: Scene) -> Step:
    target = s.unread_message("#unhide")
    s.anna.request("hide", target=target)
    return s.by_anna("unhide", target=target)


@writes("continue_room", is_local=False)
def _continue_room(s: Scene) -> Step:
    s.bert.request("create_room", room="&orphan", private=True)
    s.bert.request("invite_to", room="&orphan", user="anna")
    s.lab.wait_for(partial(_succeeds, s.anna, "join", room="&orphan", accept=True))
    s.bert.request("leave_room", room="&orphan")
    s.bert.say("left", "#orphan")  # This arrives after the entry that leaves the room.
    s.lab.wait_for(lambda: s.anna.texts("#orphan"))
    return s.by_anna("continue_room", room="&orphan")


@writes("query", is_local=False)
def _query(s: Scene) -> Step:
    return Step(partial(s.anna.stream, "query", name="load"))


# --- Choices and reading --------------------------------------------------------------


@writes("mute")
def _mute(s: Scene) -> Step:
    return s.by_anna(
        "mute", lambda: "#loud" in str(s.anna.request("mute")), room="#loud"
    )


@writes("unmute")
def _unmute(s: Scene) -> Step:
    s.anna.request("mute", room="#quiet")
    return s.by_anna(
        "unmute", lambda: "#quiet" not in str(s.anna.request("mute")), room="#quiet"
    )


@writes("input")
def _input(s: Scene) -> Step:
    return s.by_anna(
        "input",
        lambda: "#typed" in str(s.anna.request("mute")),
        room="#lobby",
        text="/mute #typed",
    )


@writes("set_notifications")
def _set_notifications(s: Scene) -> Step:
    return s.by_anna(
        "set_notifications",
        lambda: s.conversation("#lobby")["notify"] == "all",
        room="#lobby",
        level="all",
    )


@writes("do_not_disturb")
def _do_not_disturb(s: Scene) -> Step:
    return s.by_anna(
        "do_not_disturb", lambda: s.anna.request("do_not_disturb")["is_on"], state="2h"
    )


@writes("join")
def _join(s: Scene) -> Step:
    return s.by_anna("join", lambda: s.conversation("@dave"), room="@dave")


@writes("part")
def _part(s: Scene) -> Step:
    s.anna.request("join", room="@erin")
    return s.by_anna("part", lambda: not s.conversation("@erin"), room="@erin")


@writes("read")
def _read(s: Scene) -> Step:
    s.unread_message("#read")
    newest = s.conversation("#read")["newest"]
    return s.by_anna(
        "read", lambda: not s.conversation("#read")["unread"], room="#read", n=newest
    )


@writes("read_all")
def _read_all(s: Scene) -> Step:
    s.unread_message("#all")
    return s.by_anna("read_all", lambda: not s.conversation("#all")["unread"])


@writes("mark_unread")
def _mark_unread(s: Scene) -> Step:
    target = s.unread_message("#later")
    s.anna.request("read", room="#later", n=s.conversation("#later")["newest"])
    return s.by_anna(
        "mark_unread", lambda: s.conversation("#later")["unread"], target=target
    )


@writes("follow_thread")
def _follow_thread(s: Scene) -> Step:
    target = s.unread_message("#thread")
    return s.by_anna(
        "follow_thread",
        lambda: s.anna.request("thread", target=target)["is_followed"],
        target=target,
    )


@writes("nick")
def _nick(s: Scene) -> Step:
    return s.by_anna(
        "nick", lambda: s.person("anna")["name"] == "Anna A", name="Anna A"
    )


# --- Files ----------------------------------------------------------------------------


def _send_file(node: NodeProcess, room: str) -> str:
    path = node.lab.home / f"{node.name}.txt"
    path.write_bytes(os.urandom(1000))
    with node.connect() as client:
        return str(upload_file(client.typed, room, path).id)


@writes("send_file")
def _upload(s: Scene) -> Step:
    def is_stored() -> bool:
        files = s.anna.stream("files", room="#files")
        output = s.lab.home / "download"
        return bool(
            files and s.anna.run_json("download", files[0]["id"], f"-o{output}")
        )

    return Step(partial(_send_file, s.anna, "#files"), is_stored)


@writes("fetch_file", is_local=False)
def _fetch_file(s: Scene) -> Step:
    target = _send_file(s.bert, "#lobby")
    s.lab.wait_for(lambda: target in s.anna.ids())
    return s.by_anna("fetch_file", target=target)


# --- Credentials ----------------------------------------------------------------------


@writes("link")
def _sign_in(s: Scene) -> Step:
    """A link is only in memory, but the browser that uses it gets a session."""
    count = len(s.anna.stream("sessions"))
    return Step(
        partial(s.browser, s.anna), lambda: len(s.anna.stream("sessions")) > count
    )


@writes("irc_settings")
def _irc_settings(s: Scene) -> Step:
    return s.by_anna(
        "irc_settings",
        lambda: s.lists("sessions", "weechat"),
        new_password=True,
        label="weechat",
    )


@writes("revoke_session")
def _revoke_session(s: Scene) -> Step:
    session = s.browser(s.anna).session
    return s.by_anna(
        "revoke_session", lambda: not s.lists("sessions", session), session=session
    )


@writes("remove_account")
def _remove_account(s: Scene) -> Step:
    s.anna.request("say", room="#lobby", text="a", nick="oldbot")
    return s.by_anna(
        "remove_account",
        lambda: s.person("oldbot").get("is_removed", True),
        account="oldbot",
    )


@writes("subscribe_push")
def _subscribe_push(s: Scene) -> Step:
    phone = s.browser(s.anna)
    return Step(
        lambda: phone.subscribe()["ok"],
        lambda: phone.endpoint in str(phone.request("push")),
    )


@writes("unsubscribe_push")
def _unsubscribe_push(s: Scene) -> Step:
    phone = s.push.subscribe(s.anna)
    return Step(
        lambda: phone.request("unsubscribe_push")["ok"],
        lambda: phone.endpoint not in str(phone.request("push")),
    )


@writes("add_webhook")
def _add_webhook(s: Scene) -> Step:
    return s.by_anna(
        "add_webhook",
        lambda: "pager" in str(s.anna.request("webhooks")),
        room="#lobby",
        nick="pager",
        confirm=True,
    )


@writes("remove_webhook")
def _remove_webhook(s: Scene) -> Step:
    s.anna.request("add_webhook", room="#old", nick="oldhook", confirm=True)
    (webhook,) = s.anna.request("webhooks", room="#old")["webhooks"]
    return s.by_anna(
        "remove_webhook",
        lambda: webhook["id"] not in str(s.anna.request("webhooks")),
        webhook=webhook["id"],
    )


@writes("invite")
def _invite(s: Scene) -> Step:
    count = len(s.anna.stream("invites"))
    return s.by_anna("invite", lambda: len(s.anna.stream("invites")) > count)


@writes("revoke_invite")
def _revoke_invite(s: Scene) -> Step:
    invite = s.anna.request("invite")["id"]
    return s.by_anna(
        "revoke_invite", lambda: not s.lists("invites", invite), invite=invite
    )


@writes("web_access")
def _web_access(s: Scene) -> Step:
    return s.by_anna(
        "web_access", lambda: s.anna.request("web_access")["is_open"], open=True
    )


@writes("recovery_key")
def _recovery_key(s: Scene) -> Step:
    return s.by_anna(
        "recovery_key", lambda: not _succeeds(s.anna, "recovery_key"), delete=True
    )


# --- The team -------------------------------------------------------------------------


def _change_roster(node: NodeProcess, do: str, **fields: object) -> None:
    """Send a request that first asks which earlier changes to keep, and keep all."""
    review = node.request(do, **fields)
    keep = [change["id"] for change in review["changes"]]
    assert node.request(do, keep=keep, **fields)["is_done"]


@writes("dismiss_change")
def _dismiss_change(s: Scene) -> Step:
    return s.by_anna(
        "dismiss_change",
        lambda: not s.void_change("gina"),
        change=s.void_change("gina"),
    )


@writes("repeat_change")
def _repeat_change(s: Scene) -> Step:
    return s.by_anna(
        "repeat_change", lambda: not s.void_change("hugo"), change=s.void_change("hugo")
    )


@writes("remove")
def _remove(s: Scene) -> Step:
    return s.by_anna(
        "remove",
        lambda: s.person("cara").get("is_removed", True),
        user="cara",
        out_of_date=True,
    )


@writes("role")
def _role(s: Scene) -> Step:
    return s.by_anna(
        "role", lambda: s.person("dave")["role"] == "admin", user="dave", role="admin"
    )


@writes("primary_device")
def _primary_device(s: Scene) -> Step:
    device = s.team.device("erin2").hex()

    def is_done() -> bool:
        devices = s.person("erin")["devices"]
        return any(
            row["is_primary"] and device.startswith(row["id"]) for row in devices
        )

    return Step(
        partial(_change_roster, s.anna, "primary_device", user="erin", device=device),
        is_done,
    )


@writes("owner", node="chief")
def _owner(s: Scene) -> Step:
    team = TeamBuilder("chief", seed=1)
    team.invite("heir")
    team.install("chief", s.lab.home / "chief")
    chief = s.lab.start("chief")
    key = format_recovery_key(team.recovery_key)
    return Step(
        partial(
            _change_roster,
            chief,
            "owner",
            out_of_date=True,
            user="heir",
            recovery_key=key,
        ),
        lambda: chief.stream("team")[0]["role"] != "owner",
    )


@writes("add_account", node="hub")
def _add_account(s: Scene) -> Step:
    server = s.server_for(s.anna)

    def is_hosted() -> bool:
        s.server_for(s.anna)
        return _succeeds(s.anna, "link", account="wren")

    return s.by_anna("add_account", is_hosted, account="wren", server=server)


@writes("phone", node="hub")
def _phone(s: Scene) -> Step:
    return s.by_anna("phone", server=s.server_for(s.anna), agree=True)


@writes("end_hosting", node="hub")
def _end_hosting(s: Scene) -> Step:
    server = s.server_for(s.bert)
    s.bert.request("phone", server=server, agree=True)
    return Step(partial(s.bert.request, "end_hosting", server=server))


@writes("sign_out_hosted", node="hub")
def _sign_out_hosted(s: Scene) -> Step:
    phone = s.browser(s.hub, s.phone_person("xena"))
    return s.by_anna(
        "sign_out_hosted", lambda: "refused" in phone.request("push"), account="xena"
    )


@writes("link_computer", node="hub")
def _link_computer(s: Scene) -> Step:
    phone = s.browser(s.hub, s.phone_person("yves"))
    return Step(lambda: phone.request("link_computer")["ok"])


@writes("verify")
def _verify(s: Scene) -> Step:
    """A new person with a removed person's nick counts as a change of keys."""
    s.phone_person("vera")
    s.anna.request("remove_account", account="vera")
    s.phone_person("vera")
    s.lab.wait_for(lambda: s.person("vera")["has_changed_key"])
    return s.by_anna(
        "verify",
        lambda: not s.person("vera")["has_changed_key"],
        user="vera",
        accept=True,
    )


@writes("approve_computer")
def _approve_computer(s: Scene) -> Step:
    phone = s.browser(s.hub, s.phone_person("zoe"))
    code = phone.request("link_computer")["ok"]["code"]
    s.threads.submit(start_alone(s.lab, "laptop").stream, "accept", code=code)
    s.lab.wait_for(lambda: _succeeds(s.anna, "approve_computer", account="zoe"))
    device = s.anna.request("approve_computer", account="zoe")["device"]
    return s.by_anna("approve_computer", account="zoe", device=device)


# --- Requests that restart a node, and requests outside a team ------------------------


def _is_in_team(node: NodeProcess) -> bool:
    return bool(node.status().get("team"))


@writes("kv_put", node="putter")
def _kv_put(s: Scene) -> Step:
    node = start_alone(s.lab, "putter")
    put = partial(node.request, "kv_put", key="key", value="")
    return Step(put, lambda: node.stream("kv_list"))


@writes("kv_delete", node="deleter")
def _kv_delete(s: Scene) -> Step:
    node = start_alone(s.lab, "deleter")
    node.request("kv_put", key="key", value="")
    delete = partial(node.request, "kv_delete", key="key")
    return Step(delete, lambda: not node.stream("kv_list"))


@writes("create_team", node="founder")
def _create_team(s: Scene) -> Step:
    node = start_alone(s.lab, "founder")
    return Step(partial(node.request, "create_team"), partial(_is_in_team, node))


@writes("accept", node="joiner")
def _accept(s: Scene) -> Step:
    node = start_alone(s.lab, "joiner")
    code = s.anna.request("invite")["code"]
    return Step(partial(node.stream, "accept", code=code), partial(_is_in_team, node))


@writes("leave_team", node="leaver")
def _leave_team(s: Scene) -> Step:
    node = s.start_teammate("leaver")
    return Step(partial(node.request, "leave_team"), lambda: not _is_in_team(node))


@writes("add_server", node="spare")
def _add_server(s: Scene) -> Step:
    node = start_server(s.lab, "spare")
    return s.by_anna("add_server", partial(_is_in_team, node), code=node.code())


@writes("keys", node="keyed")
def _keys(s: Scene) -> Step:
    s.lab.install_key(random_key(), "keyed")
    node = s.lab.start("keyed")
    key = random_key()
    return Step(
        partial(node.request, "keys", operation="install", key=key),
        lambda: key in str(node.request("keys", operation="list")),
    )


@writes("forget", node="survivor")
def _forget(s: Scene) -> Step:
    survivor, gone = s.lab.cluster("survivor", "gone")
    gone.leave()
    survivor.wait_for_status("gone", "left")
    return Step(partial(survivor.request, "forget", name="gone"))
