"""Start this version on copies of the data directories that each release wrote."""

import shutil
import time
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.types import Address
from gossipchat.chat.node.datadir.team_files import FORMAT_VERSION
from gossipchat.chat.storage.engine.database import connect
from gossipchat.chat.storage.log.local_feed import renew_marker
from gossipchat.chat.storage.schema import SCHEMA_VERSION
from gossipchat.chat.team.joining.join_code import JoinCode
from testbed.lab import Lab, NodeProcess
from testbed.lab.invites import start_alone
from testbed.lab.irc import Irc
from testbed.lab.processes import skewed_clock_prefix
from testbed.lab.servers import start_server
from testbed.lab.webhooks import post
from tests.compat.contents import read_contents, read_files, read_messages
from tests.compat.releases import RELEASES, Release, project
from tests.compat.scenario import FRONTENDS, SERVER_OPTIONS
from tests.unit.server.web.clients import WebSocketClient

pytestmark = pytest.mark.processes

HOUR = 3600
YEAR = 365 * 24 * HOUR


def set_clocks(lab: Lab, release: Release, age: int, *names: str) -> None:
    """
    Set the nodes' clocks to ``age`` seconds after the fixtures were recorded.

    Sessions and invites expire, so the tests must not depend on today's date.
    """
    offset = release.contents()["recorded_at"] + age - int(time.time())
    prefix = skewed_clock_prefix(lab.home / "clock-offset", offset)
    lab.command_prefixes.update(dict.fromkeys(names, prefix))


def start_copy(lab: Lab, release: Release, name: str, *options: str) -> NodeProcess:
    release.unpack(name, lab.home)
    return lab.start(name, *options)


def unpack_in_place(lab: Lab, release: Release, name: str) -> None:
    """Unpack data that its node does not take for a restore, which ends invites."""
    path = release.unpack(name, lab.home) / "gossipchat.db"
    with closing(connect(path)) as database:
        renew_marker(database, path)


def assert_recorded_contents(node: NodeProcess, release: Release) -> None:
    recorded = release.contents()["nodes"][node.name]
    assert project(read_contents(node), recorded) == recorded
    assert not list(node.data_dir.glob("*.damaged-*"))


def read_all_files(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_team_keeps_its_data_and_still_works_after_an_upgrade(
    lab: Lab, release: Release
) -> None:
    set_clocks(lab, release, HOUR, "anna", "bert", "desktop", "cara", "erik")
    # Each node is checked while it is alone, so that it cannot fetch what it has lost.
    unpack_in_place(lab, release, "anna")
    anna = lab.start("anna", *FRONTENDS)
    bert = start_copy(lab, release, "bert")
    cara = start_copy(lab, release, "cara")
    assert_recorded_contents(anna, release)
    assert_recorded_contents(bert, release)
    assert cara.stream("team")[0]["is_removed"]
    assert "it opens at nine" in bert.texts()
    assert "a deleted password" not in bert.texts()

    secrets = release.contents()["public_test_secrets"]
    with closing(Irc(anna, secrets["password"])) as dora:
        dora.wait_for(" 001 dora ")
    web_port = urlsplit(anna.status()["frontends"]["web"]).port
    with closing(WebSocketClient(web_port)) as browser:
        assert browser.sign_in(token=secrets["web_token"])["nick"] == "anna"

    bert.request("join_cluster", seeds=[anna.address])
    bert.say("a new message", "&plans")
    lab.wait_for(lambda: "a new message" in anna.texts("&plans"))

    # Only the key that the release derived can erase one of its messages.
    (old,) = (row for row in bert.history() if row["text"] == "it opens at nine")
    bert.request("redact", target=old["id"])
    lab.wait_for(lambda: "it opens at nine" not in anna.texts())

    erik = start_alone(lab, "erik", "--nick=erik")
    code = JoinCode.parse(secrets["invite_code"])
    erik.accept(replace(code, addresses=(Address(*anna.socket_address),)).format())
    lab.wait_for(lambda: erik.ids() == anna.ids())


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_server_keeps_its_phones_and_webhooks_after_an_upgrade(
    lab: Lab, release: Release
) -> None:
    set_clocks(lab, release, HOUR, "hub", "anna")
    secrets = release.contents()["public_test_secrets"]
    unpack_in_place(lab, release, "hub")
    hub = start_server(lab, "hub", *SERVER_OPTIONS)
    assert_recorded_contents(hub, release)

    web_port = urlsplit(hub.status()["frontends"]["web"]).port
    webhook = f"http://127.0.0.1:{web_port}{secrets['webhook_path']}"
    assert post(hub, webhook, {"text": "a new alert"}) == (200, "ok")
    with closing(WebSocketClient(web_port)) as phone:
        assert phone.sign_in(token=secrets["phone_token"])["nick"] == "bert"
        push = phone.request("push")["ok"]
        assert push["key"] == secrets["push_key"]
        assert push["endpoint"] == secrets["push_endpoint"]
        assert "ok" in phone.request("say", room="&plans", text="a new message")

    anna = start_copy(lab, release, "anna")
    anna.request("join_cluster", seeds=[hub.address])
    lab.wait_for(lambda: "a new alert" in anna.texts("#ops"))
    lab.wait_for(lambda: "a new message" in anna.texts("&plans"))


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_linked_device_fetches_and_decrypts_the_history_after_losing_it(
    lab: Lab, release: Release
) -> None:
    """
    A database stores messages in decrypted form. The device must therefore lose its
    database and refetch them to show that this version can decrypt a release's
    messages.
    """
    set_clocks(lab, release, HOUR, "anna", "desktop")
    desktop = start_copy(lab, release, "desktop")
    assert_recorded_contents(desktop, release)
    assert desktop.stop() == 0
    shutil.rmtree(desktop.data_dir / "files")
    for path in desktop.data_dir.glob("gossipchat.db*"):
        path.unlink()

    anna = start_copy(lab, release, "anna")
    desktop.restart()
    desktop.request("join_cluster", seeds=[anna.address])

    recorded = release.contents()["nodes"]["desktop"]
    messages = recorded["messages"]
    assert messages.keys() >= {"#lobby", "&plans", "@bert"}
    lab.wait_for(lambda: project(read_messages(desktop), messages) == messages)
    assert project(read_files(desktop), recorded["files"]) == recorded["files"]


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_shared_key_cluster_can_read_stored_release_fixtures_twenty_years_later(
    lab: Lab, release: Release
) -> None:
    set_clocks(lab, release, 20 * YEAR, "sam", "agent")
    sam = start_copy(lab, release, "sam")
    agent = start_copy(lab, release, "agent", "--no-chat")

    assert_recorded_contents(sam, release)
    assert "a private message" in sam.texts("&family")
    for node in (sam, agent):
        listed = node.run_in_process("kv", "list", "--stale")
        assert listed.stdout == "flags/größe\tlarge\n"
    agent.request("join_cluster", seeds=[sam.address])
    lab.wait_for_all_alive([sam, agent])
    assert not agent.log_lines("cannot read")


@pytest.mark.parametrize("release", RELEASES, ids=str)
@pytest.mark.parametrize("name", ["desktop", "sam"])
def test_upgrade_repairs_earlier_damage_instead_of_giving_it_a_checksum(
    lab: Lab, release: Release, name: str
) -> None:
    """Nobody reads the messages, so the node has to find the damage by itself."""
    set_clocks(lab, release, HOUR, name)
    path = release.unpack(name, lab.home) / "gossipchat.db"
    contents = "SELECT n, wall, sender, kind, text, body, spans FROM entries"
    unchecked = (
        "SELECT n FROM entries WHERE NOT erased EXCEPT SELECT entry FROM checksums"
    )

    def query(statement: str) -> list[object]:
        with closing(connect(path)) as database:
            return database.execute(statement).fetchall()

    intact = query(contents)
    assert query("UPDATE entries SET text = text || '!' WHERE text != '' RETURNING n")

    node = lab.start(name)
    lab.wait_for(lambda: not query(unchecked), "every message has been checked")

    assert query(contents) == intact
    assert_recorded_contents(node, release)


@pytest.mark.parametrize(
    ("name", "version", "writer"),
    [
        ("gossipchat.db", SCHEMA_VERSION - 1, "an older"),
        ("gossipchat.db", SCHEMA_VERSION + 1, "a newer"),
        ("team/state.msgpack", FORMAT_VERSION - 1, "an older"),
        ("team/state.msgpack", FORMAT_VERSION + 1, "a newer"),
    ],
)
def test_data_directory_with_an_unsupported_format_is_refused_and_left_unchanged(
    lab: Lab, name: str, version: int, writer: str
) -> None:
    data_dir = RELEASES[-1].unpack("anna", lab.home)
    path = data_dir / name
    if path.suffix == ".db":
        with closing(connect(path)) as database:
            database.execute(f"PRAGMA user_version = {version}")
    else:
        path.write_bytes(msgpack.encode({"version": version}))
    before = read_all_files(data_dir)

    node = lab.launch("anna")

    assert node.wait_for_exit() != 0
    assert f"{path} has format {version} from {writer} gossipchat" in node.output()
    assert read_all_files(data_dir) == before
