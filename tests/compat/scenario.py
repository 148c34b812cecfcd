"""The activity of real nodes that is recorded as a release's fixtures."""

from contextlib import closing
from functools import partial
from io import BytesIO
from random import Random
from urllib.parse import urlsplit

import pytest
from PIL import Image

from gossipchat.base.errors import RefusedError
from gossipchat.cluster.wire.keyring import format_key
from testbed.lab import Lab, NodeProcess
from testbed.lab.browser import WEB_UI_OPTIONS, sign_in_link
from testbed.lab.invites import found_team, start_alone
from testbed.lab.irc import Irc, connect_as_owner
from testbed.lab.push import Phone, PushService
from testbed.lab.servers import add_server, start_server, wait_for_server
from testbed.lab.teams import wait_for_common_key
from testbed.lab.webhooks import add_webhook, numbered_alert, post
from tests.compat.contents import upload
from tests.unit.server.web.clients import WebSocketClient

TEAM = ("anna", "desktop", "bert")
"""The devices that remain in the team. The first two are Anna's."""

CHAT_NODES = (*TEAM, "hub", "sam")
NODES = (*CHAT_NODES, "agent", "cara")
"""The hub is the team's server, and Cara has been removed from the team. Sam's node and
the agent, which has no chat, share a key."""

FRONTENDS = ("--irc", "tcp:0", *WEB_UI_OPTIONS)
SERVER_OPTIONS = ("--no-certificate", "--web=tcp:0")
RELAYED = ("--reachable", "no")


def run_team(lab: Lab) -> dict[str, str]:
    """
    Create a team, exercise its features, and return the credentials that it issued.
    """
    anna = found_team(lab, "anna", "--nick", "anna", *FRONTENDS)
    bert = _join(anna, "bert", "--nick", "bert", *RELAYED)
    cara = _join(anna, "cara", "--nick", "cara")
    anna.request("role", user="bert", role="admin")
    anna.request("nick", name="Anna Example")
    anna.request("add_account", account="dora")
    for node in (anna, bert, cara):
        _wait_for_people(node, "anna", "bert", "cara", "dora")

    _use_public_rooms(anna, bert, cara)
    _use_private_conversations(anna, bert, cara)
    password = _use_irc(anna)
    _set_preferences(anna)

    server_secrets = _use_server(anna, bert)
    desktop = _join(anna, "desktop", *RELAYED, is_device=True)
    desktop.say("sent from the desktop")
    desktop.request("set_notifications", room="lobby", level="all")
    upload(bert, "lobby", "two-chunks.bin", Random(0).randbytes(66_000))
    upload(anna, "&plans", "chart.png", _image())

    cara.say("goodbye")
    _wait_for_text(anna, "goodbye")
    assert anna.request("remove", user="cara")["is_done"]
    lab.wait_for(lambda: cara.stream("team")[0]["is_removed"])
    wait_for_common_key([anna, bert, desktop])
    bert.say("after the removal", "&plans")
    _wait_for_text(anna, "after the removal", "&plans")
    for room in ("#lobby", "&plans", "@bert"):
        lab.wait_for(partial(_agree_on, room, anna, desktop), f"handover of {room}")

    return {
        "password": password,
        "web_token": _sign_in(anna),
        "invite_code": anna.request("invite")["code"],
        **server_secrets,
    }


def run_shared_key_cluster(lab: Lab) -> None:
    """Start a cluster with a shared key and use it, including Serf's features."""
    lab.install_key(format_key(b"public test key!"), "sam", "tina", "agent")
    sam = lab.start("sam", "--nick", "sam")
    tina = lab.start("tina", "--nick", "tina", seeds=[sam])
    handler = "--event-handler=query:who=echo here"
    agent = lab.start("agent", "--no-chat", "--tag", "role=db", handler, seeds=[sam])
    lab.wait_for_all_alive([sam, tina, agent])
    _wait_for_people(sam, "sam", "tina")
    _wait_for_people(tina, "sam", "tina")

    tina.say("the harbor is open")
    tina.say("a direct message", "@sam")
    sam.request("create_room", room="family", private=True)
    _invite_to(sam, tina, "&family")
    tina.say("a private message", "&family")
    _wait_for_text(sam, "a private message", "&family")
    tina.request("leave_room", room="&family")
    tina.request("nick", nick="tina2")
    _wait_for_people(sam, "sam", "tina2")
    sam.run_json("event", "deploy", "v2")
    sam.run_json("query", "who", "--timeout=2")
    _use_key_value_store(sam, agent)
    tina.leave()
    sam.wait_for_status("tina", "left")


def _use_key_value_store(sam: NodeProcess, agent: NodeProcess) -> None:
    """Leave a permanent value, a tombstone and a value that expires after a year."""
    sam.run_json("kv", "put", "flags/old", "on")
    sam.run_json("kv", "delete", "flags/old")
    sam.run_json("kv", "put", "flags/größe", "large")
    agent.run_json("kv", "put", "presence/agent", "here", f"--ttl={365 * 86_400}")
    sam.lab.wait_for(lambda: sam.stream("kv_list") == agent.stream("kv_list"))


def _join(
    inviter: NodeProcess, name: str, *options: str, is_device: bool = False
) -> NodeProcess:
    node = start_alone(inviter.lab, name, *options)
    revoked = inviter.request("invite")
    inviter.request("revoke_invite", invite=revoked["id"])
    with pytest.raises(RefusedError):
        node.stream("accept", code=revoked["code"])
    node.accept(inviter.request("invite", device=is_device)["code"])
    inviter.lab.wait_for_all_alive([inviter, node])
    return node


def _use_public_rooms(anna: NodeProcess, bert: NodeProcess, cara: NodeProcess) -> None:
    question = anna.say("Is the **harbor** open, @bert? Grüße 🚢")
    _wait_for_text(bert, "Is the **harbor** open, @bert? Grüße 🚢")
    answer = bert.request("reply", target=question, text="not yet", token="t1")["id"]
    bert.request("edit", target=answer, text="it opens at nine")
    bert.request("react", target=question, text="👍")
    bert.request("reply", target=question, text="which pier?", thread=True)
    bert.request("pin", target=question)
    mistake = bert.say("a deleted password")
    _wait_for_text(anna, "a deleted password")
    bert.request("redact", target=mistake)
    cara.request("me", room="lobby", text="waves")
    anna.request("notice", room="lobby", text="build passed", nick="ci")
    post(anna, add_webhook(anna, "#lobby", nick="ci"), numbered_alert(1))

    anna.request("create_room", room="ops", topic="Operations")
    anna.request("invite_to", room="#ops", user="bert")
    spam = cara.say("spam", "#ops")
    _wait_for_text(anna, "spam", "#ops")
    for action in ("pin", "unpin", "hide", "unhide", "hide"):
        anna.request(action, target=spam)
    anna.request("restrict", room="#ops")
    anna.request("restrict", room="#ops", restricted=False)
    cara.request("part", room="#ops")
    anna.request("create_room", room="old")
    anna.request("archive", room="#old")


def _use_private_conversations(
    anna: NodeProcess, bert: NodeProcess, cara: NodeProcess
) -> None:
    anna.say("a direct message", "@bert")
    bert.say("an answer that has been read", "@anna")
    bert.say("a message to an account", "@dora")
    _wait_for_text(anna, "an answer that has been read", "@bert")
    anna.request("read", room="@bert", n=anna.history("@bert")[-1]["n"])
    bert.say("an unread answer", "@anna")

    anna.request("create_room", room="plans", private=True, topic="Next year")
    anna.say("before the invitation", "&plans")
    _invite_to(anna, bert, "&plans")
    _invite_to(anna, cara, "&plans")
    cara.say("a second harbor", "&plans")
    _wait_for_text(anna, "a second harbor", "&plans")
    anna.request("set_room_admin", room="&plans", user="bert")
    anna.request("kick", room="&plans", user="cara")


def _use_irc(anna: NodeProcess) -> str:
    """Write as the owner and as a hosted person, and return the latter's password."""
    with closing(connect_as_owner(anna)) as client:
        client.wait_for(" 001 ")
        client.send("JOIN #ops", "AWAY :at lunch")
        client.send("PRIVMSG #ops :from IRC")
        _wait_for_text(anna, "from IRC", "#ops")
    link = urlsplit(sign_in_link(anna, "dora"))
    assert link.port is not None
    with closing(WebSocketClient(link.port)) as browser:
        browser.sign_in(link=link.fragment)
        browser.receive()
        password = browser.request("irc_settings", new_password=True)["ok"]["password"]
    with closing(Irc(anna, password)) as client:
        client.wait_for(" 001 ")
        client.send("JOIN #lobby", "PRIVMSG #lobby :from an account")
        _wait_for_text(anna, "from an account")
    return str(password)


def _use_server(anna: NodeProcess, bert: NodeProcess) -> dict[str, str]:
    """Add a server that hosts Bert's phone and a webhook, and return their secrets."""
    lab = anna.lab
    with PushService(lab) as push:
        hub = start_server(lab, "hub", *SERVER_OPTIONS, *push.trust("hub"))
        add_server(anna, hub)
        wait_for_server(bert, hub)
        result = bert.run_in_process("phone", "--yes")
        assert result.returncode == 0, result.stderr
        phone = Phone(push, hub, result.stdout.splitlines()[-1])
        assert "ok" in phone.subscribe()
        lab.wait_for(lambda: phone.request("history", room="&plans").get("items"))
        assert "ok" in phone.request("say", room="&plans", text="sent from a phone")
        _wait_for_text(anna, "sent from a phone", "&plans")

        webhook = add_webhook(anna, "#ops", "--on=hub")
        assert post(hub, webhook, {"text": "posted to the server"}) == (200, "ok")
        _wait_for_text(anna, "posted to the server", "#ops")
    return {
        "phone_token": phone.token,
        "push_key": phone.channel.key,
        "push_endpoint": phone.endpoint,
        "webhook_path": urlsplit(webhook).path,
    }


def _set_preferences(anna: NodeProcess) -> None:
    anna.request("join", room="#ops")
    anna.request("mute", room="#ops")
    anna.request("mute", room="@ci")
    anna.request("set_notifications", room="&plans", level="none")


def _sign_in(node: NodeProcess) -> str:
    link = urlsplit(sign_in_link(node))
    assert link.port is not None
    with closing(WebSocketClient(link.port)) as browser:
        return str(browser.sign_in(link=link.fragment)["token"])


def _image() -> bytes:
    encoded = BytesIO()
    Image.new("RGB", (1200, 900), "teal").save(encoded, "PNG")
    return encoded.getvalue()


def _invite_to(inviter: NodeProcess, invitee: NodeProcess, room: str) -> None:
    inviter.request("invite_to", room=room, user=invitee.name, history=True)
    inviter.lab.wait_for(lambda: invitee.stream("private_rooms"))
    invitee.request("join", room=room)


def _agree_on(room: str, first: NodeProcess, second: NodeProcess) -> bool:
    has_room = any(row["name"] == room for row in second.stream("conversations"))
    return has_room and first.ids(room) == second.ids(room)


def _wait_for_people(node: NodeProcess, *nicks: str) -> None:
    node.lab.wait_for(
        lambda: {row["nick"] for row in node.stream("people")} >= set(nicks),
        f"{node.name} knows {nicks}",
    )


def _wait_for_text(node: NodeProcess, text: str, room: str = "lobby") -> None:
    node.lab.wait_for(lambda: text in node.texts(room), f"{node.name} has {text!r}")
