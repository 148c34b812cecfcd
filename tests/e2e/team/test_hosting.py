"""Hosted devices on real nodes: phones that work while a laptop is off."""

import json
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import pytest

from gossipchat.base.errors import RefusedError
from testbed.lab import Lab, NodeProcess
from testbed.lab.invites import start_alone
from testbed.lab.servers import wait_for_server
from testbed.team_builder import TeamBuilder
from tests.e2e.team.hosting import add_hub, run
from tests.e2e.team.phones import open_link
from tests.unit.server.web.clients import WebSocketClient

pytestmark = pytest.mark.processes


def link_for(node: NodeProcess, nick: str) -> str:
    return str(node.request("link", account=nick)["url"])


def accepts(server: NodeProcess, token: str) -> bool:
    port = urlsplit(server.status()["frontends"]["web"]).port
    with closing(WebSocketClient(port or 0)) as tab:
        return "nick" in tab.sign_in(token=token)


def has_text(node: NodeProcess, text: str) -> bool:
    """Return whether a node's database, or its journal, contains a text."""
    files = node.data_dir.glob("gossipchat.db*")
    return any(text.encode() in path.read_bytes() for path in files)


def hosted_people(server: NodeProcess) -> list[str]:
    path = server.data_dir / "hosted.json"
    devices = json.loads(path.read_text())["devices"] if path.exists() else []
    return [device["person"] for device in devices]


def describe(node: NodeProcess, nick: str) -> Any:
    return next((row for row in node.stream("people") if row["nick"] == nick), {})


@pytest.mark.promise("private-text")
def test_server_reads_only_what_a_person_who_agreed_takes_part_in(lab: Lab) -> None:
    team = TeamBuilder.of("anna", "bert", "cleo")
    anna, bert, cleo = lab.start_team(team)
    hub = add_hub(anna, "hub", bert, cleo)
    for room, user in (("&plans", "bert"), ("&board", "cleo")):
        anna.request("create_room", room=room[1:], private=True)
        anna.request("invite_to", room=room, user=user)
        anna.say(f"in the room with {user}", room)
        anna.say(f"directly to {user}", f"@{user}")
    lab.wait_for(lambda: bert.stream("private_rooms"))
    bert.request("join", room="&plans")
    lab.wait_for(lambda: bert.texts("&plans") and bert.texts("@anna"))
    seen = [message["n"] for message in bert.stream("history", room="@anna")]
    bert.request("read", room="@anna", seen=seen)
    anna.say("public")
    lab.wait_for(lambda: has_text(hub, "public"))

    refusal = bert.run_in_process("phone")
    assert refusal.returncode == 1
    assert "can then read, write and delete as you" in " ".join(refusal.stderr.split())
    assert hosted_people(hub) == []
    assert not has_text(hub, "with bert")

    with open_link(run(bert, "phone", "--yes")) as phone:
        assert phone.nick == "bert"
        lab.wait_for(lambda: phone.texts("&plans") == ["in the room with bert"])
        lab.wait_for(lambda: phone.texts("@anna") == ["directly to bert"])

        def unread() -> dict[str, int]:
            rows = phone.stream("conversations")
            return {row["name"]: row["unread"] for row in rows}

        lab.wait_for(lambda: (unread()["@anna"], unread()["&plans"]) == (0, 1))
        # Anna encrypts only for the devices that she knows of.
        lab.wait_for(lambda: describe(anna, "bert").get("host") == "the server hub")
        bert.kill()
        anna.say("while your laptop is off", "@bert")
        lab.wait_for(lambda: len(phone.texts("@anna")) == 2)
        for room in ("@anna", "&plans"):
            assert "ok" in phone.request("say", room=room, text="from my phone")
        lab.wait_for(lambda: anna.texts("@bert")[-1] == "from my phone")
        lab.wait_for(lambda: anna.texts("&plans")[-1] == "from my phone")
        assert describe(anna, "bert")["host"] == "the server hub"
        for do in ("phone", "invite", "link_computer"):
            assert "error" in phone.request(do)
        with pytest.raises(RefusedError, match="has or had a computer"):
            link_for(anna, "bert")
        assert hosted_people(hub) == [team.person("bert")]
        assert not has_text(hub, "with cleo")
        assert not has_text(hub, "to cleo")

        bert.restart()
        wait_for_server(bert, hub)
        assert "hub has erased your keys" in run(bert, "phone", "--end")
        phone.wait_until_signed_out()
    assert hosted_people(hub) == []
    lab.wait_for(
        lambda: not has_text(hub, "with bert") and not has_text(hub, "to bert")
    )
    lab.wait_for(lambda: bert.texts("@anna")[-1] == "from my phone")
    lab.wait_for(lambda: not describe(anna, "bert").get("host"))


@pytest.mark.promise("no-essential-node")
def test_hosted_people_sign_in_again_after_the_server_is_replaced(lab: Lab) -> None:
    (anna,) = lab.start_team(TeamBuilder.of("anna"))
    hub = add_hub(anna, "hub")
    run(anna, "account", "add", "wren", "--on", "hub", "--name", "Wren Lin")
    run(anna, "phone", "--yes")
    with open_link(link_for(anna, "wren")) as phone:
        phone.request("say", room="@anna", text="hello")
    lab.wait_for(lambda: anna.texts("@wren") == ["hello"])
    lab.wait_for(lambda: describe(anna, "wren").get("name") == "Wren Lin")
    lost = describe(anna, "wren")

    hub.destroy()
    review = anna.request("remove", user="hub", server=True, preview=True)
    assert "no other device: wren" in " ".join(review["consequences"])
    run(anna, "server", "remove", "hub", "--yes", "--out-of-date")
    add_hub(anna, "spare")

    with open_link(run(anna, "phone", "--yes")) as phone:
        lab.wait_for(lambda: phone.texts(lost["conversation"]) == ["hello"])
    run(anna, "account", "add", "wren", "--on", "spare")
    with open_link(link_for(anna, "wren")) as phone:
        assert phone.nick == "wren"
        assert phone.texts("@anna") == []
    lab.wait_for(lambda: describe(anna, "wren").get("has_changed_key"))


def test_hosted_people_carry_on_after_an_old_backup_of_the_server_is_restored(
    lab: Lab,
) -> None:
    """Wren writes after the backup, and Anna's device is created after it."""
    (anna,) = lab.start_team(TeamBuilder.of("anna"))
    hub = add_hub(anna, "hub")
    run(anna, "account", "add", "wren", "--on", "hub")
    run(hub, "backup", str(lab.home / "backup"))
    run(anna, "phone", "--yes")
    with open_link(link_for(anna, "wren")) as phone:
        phone.request("say", room="@anna", text="before")
    lab.wait_for(lambda: anna.texts("@wren") == ["before"])

    assert hub.stop() == 0
    shutil.rmtree(hub.data_dir)
    run(hub, "restore", str(lab.home / "backup"))
    hub.restart()
    wait_for_server(anna, hub)

    with open_link(link_for(anna, "wren")) as phone:
        lab.wait_for(lambda: phone.texts("@anna") == ["before"])
        phone.request("say", room="@anna", text="after")
    with open_link(run(anna, "phone")) as phone:
        lab.wait_for(lambda: phone.texts("@wren") == ["before", "after"])
    assert len(describe(anna, "anna")["devices"]) == 2


@pytest.mark.promise("revocation")
def test_signing_out_a_browser_signs_out_its_phones_even_after_a_restore(
    lab: Lab,
) -> None:
    (anna,) = lab.start_team(TeamBuilder.of("anna"), options=["--web=tcp:0"])
    hub = add_hub(anna, "hub")
    with open_link(run(anna, "phone", "--yes")) as phone:
        annas_token = phone.token
    with open_link(run(anna, "web", "--link")) as browser:
        link = browser.request("phone")["ok"]["link"]["url"]
    with open_link(link) as phone:
        thiefs_token = phone.token
    run(hub, "backup", str(lab.home / "backup"))
    assert accepts(hub, thiefs_token)

    (session,) = anna.stream("sessions")
    run(anna, "sessions", "--revoke", session["id"])
    lab.wait_for(lambda: not accepts(hub, thiefs_token))
    assert accepts(hub, annas_token)

    assert hub.stop() == 0
    shutil.rmtree(hub.data_dir)
    listing = run(hub, "restore", str(lab.home / "backup"))
    assert len(re.findall(r"browser +\w+ +anna", listing)) == 2
    hub.restart()
    lab.wait_for(lambda: not accepts(hub, thiefs_token))
    assert accepts(hub, annas_token)


@pytest.mark.promise("impostors")
def test_phone_only_person_gets_announced_links_and_later_a_computer(lab: Lab) -> None:
    (anna,) = lab.start_team(TeamBuilder.of("anna"))
    add_hub(anna, "hub")
    run(anna, "account", "add", "wren", "--on", "hub")
    with open_link(link_for(anna, "wren")) as phone:
        anna.say("welcome", "@wren")
        lab.wait_for(lambda: phone.texts("@anna") == ["welcome"])
        run(anna, "account", "sign-out", "wren")
        phone.wait_until_signed_out()

    link = link_for(anna, "wren")
    lab.wait_for(lambda: describe(anna, "wren")["admin_sign_ins"] == 2)
    assert not describe(anna, "wren")["has_changed_key"]
    with open_link(link) as phone:
        code = phone.request("link_computer")["ok"]["code"]
    laptop = start_alone(lab, "laptop")
    with ThreadPoolExecutor() as pool:
        joining = pool.submit(laptop.accept, code)
        approve = partial(anna.run_in_process, "account", "approve", "wren")
        lab.wait_for(lambda: approve().returncode == 0)
        joining.result()

    lab.wait_for(
        lambda: describe(laptop, "anna") and laptop.texts("@anna") == ["welcome"]
    )
    devices = describe(anna, "wren")["devices"]
    assert [(each["is_primary"], bool(each["host"])) for each in devices] == [
        (True, False),
        (False, True),
    ]
    with pytest.raises(RefusedError, match="has or had a computer"):
        link_for(anna, "wren")
