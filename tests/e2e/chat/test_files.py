"""Share files between real nodes, with every kind of client."""

import json
import os
import re
import shutil
import signal
import subprocess
from contextlib import closing
from http.client import HTTPConnection, HTTPResponse
from random import Random
from urllib.parse import urlsplit

import pytest
from PIL import Image

from testbed.lab import Lab, NodeProcess
from testbed.lab.browser import WEB_UI_OPTIONS, sign_in_link
from testbed.lab.irc import Irc, connect_as_owner
from testbed.lab.terminal import Tmux
from testbed.team_builder import TeamBuilder
from tests.unit.server.web.clients import WebSocketClient

pytestmark = pytest.mark.processes

CONTENT = Random(1).randbytes(3_000_001)

VIDEO = b"\0\0\0\x18ftypmp42"

HOSTILE_NAME = ".\x1b[2J<b>\u202egnp.sh"


def write(lab: Lab, name: str, content: bytes = CONTENT) -> str:
    (lab.home / name).write_bytes(content)
    return str(lab.home / name)


def upload(node: NodeProcess, *words: str) -> str:
    result = node.run_in_process("upload", *words)
    assert result.returncode == 0, result
    return str(json.loads(result.stdout)["id"])


def wait_for_file(node: NodeProcess, message_id: str) -> None:
    node.lab.wait_for(
        lambda: any(row["id"] == message_id for row in node.stream("files")),
        f"{node.name} has the message",
    )


def download(node: NodeProcess, message_id: str) -> bytes:
    wait_for_file(node, message_id)
    path = node.lab.home / "saved"
    result = node.run_in_process("download", message_id, "-o", str(path))
    assert result.returncode == 0, result
    return path.read_bytes()


def http(
    url: str, method: str = "GET", body: bytes | None = None
) -> tuple[HTTPResponse, bytes]:
    parts = urlsplit(url)
    with closing(HTTPConnection(parts.netloc, timeout=60)) as connection:
        connection.request(method, parts.path, body)
        response = connection.getresponse()
        return response, response.read()


def open_tab(node: NodeProcess, account: str) -> WebSocketClient:
    link = urlsplit(sign_in_link(node, account))
    assert link.port is not None
    tab = WebSocketClient(link.port)
    assert "token" in tab.sign_in(link=link.fragment)
    assert tab.receive()["nick"] == account
    return tab


def link_to(client: Irc, name: str) -> str:
    client.wait_for(f"[file] {name}")
    line = next(line for line in client.received if f"[file] {name}" in line)
    return line.split()[-1]


@pytest.mark.promise("files")
def test_private_file_can_be_downloaded_only_by_people_in_its_conversation(
    lab: Lab,
) -> None:
    """Dora and Ivan are hosted on Bert's node. Cara's node only stores replicas."""
    team = TeamBuilder.of("bert", "anna", "cara")
    bert, anna, cara = lab.start_team(team, options=(*WEB_UI_OPTIONS, "--irc", "tcp:0"))
    bert.request("add_account", account="dora")
    with closing(open_tab(bert, "dora")) as dora:
        settings = dora.request("irc_settings", new_password=True)["ok"]
    dora_irc = Irc(bert, settings["password"])
    bert.request("add_account", account="ivan")
    lab.wait_for(lambda: "dora" in [row["nick"] for row in anna.stream("people")])
    path = write(lab, "plan.bin")

    anna.run_json("room", "family", "--private")
    anna.run_json("rooms", "invite", "&family", "bert")
    lab.wait_for(lambda: bert.stream("private_rooms"), "bert is invited")
    bert.request("join", room="&family")
    in_room = upload(anna, "&family", path, "--wait")
    assert anna.request("file", target=in_room)["attachment"]["status"]["is_safe"]
    assert download(bert, in_room) == CONTENT
    assert cara.run_in_process("download", in_room, "-o", os.devnull).returncode == 1

    to_dora = upload(anna, "@dora", path)
    link = link_to(dora_irc, "plan.bin")
    assert http(link)[1] == CONTENT
    assert bert.run_in_process("download", to_dora, "-o", os.devnull).returncode == 1
    with closing(open_tab(bert, "ivan")) as ivan:
        assert ivan.request("files") == {"id": 1, "end": True}
        for target in (in_room, to_dora):
            assert ivan.request("file", target=target)["error"]["kind"] == "refused"

    web_url = bert.status()["frontends"]["web"]
    with closing(open_tab(bert, "dora")) as dora:
        started = dora.request("upload", room="@anna", name="re.bin", size=len(CONTENT))
        put = http(f"{web_url}uploads/{started['ok']['upload']}", "PUT", CONTENT[::-1])
        assert put[0].status == 204
        from_dora = dora.request("send_file", **started["ok"])["ok"]["id"]
    assert download(anna, from_dora) == CONTENT[::-1]
    own_link = link_to(dora_irc, "re.bin")
    dora_irc.close()

    # A test's node gets another port each time that it starts.
    bert.stop()
    bert.restart()
    link = link.replace(web_url, bert.status()["frontends"]["web"])
    own_link = own_link.replace(web_url, bert.status()["frontends"]["web"])
    assert http(link)[1] == CONTENT
    anna.request("redact", target=to_dora)
    lab.wait_for(lambda: http(link, "HEAD")[0].status == 404, "the link is revoked")
    assert http(own_link)[0].status == 200
    bert.request("sign_out_hosted", account="dora")
    assert http(own_link)[0].status == 404


@pytest.mark.cold_start
def test_file_commands_handle_hostile_names_cancellation_and_an_unavailable_file(
    lab: Lab,
) -> None:
    """
    Neither node has a web UI. Anna's node stops before any other node has a copy of her
    first file.
    """
    anna = lab.start("anna", "--nick", "anna", "--web", "none")
    large = lab.home / "large.bin"
    with large.open("wb") as file:
        file.truncate(101 << 20)
    result = anna.run_cli("upload", "lobby", str(large), "--wait")
    assert "too large to be copied" in result.stderr
    uncopied = json.loads(result.stdout)["id"]
    assert anna.peak_memory() - anna.memory() < 30 << 20
    alone = anna.run_cli("upload", "lobby", write(lab, "alone", b"a"), "--wait")
    assert alone.returncode == 1 and "only on this node" in alone.stderr

    bert = lab.start(
        "bert", "--nick", "bert", "--web", "none", "--irc", "tcp:0", seeds=[anna]
    )
    wait_for_file(bert, uncopied)
    irc = connect_as_owner(bert)
    irc.send("JOIN #lobby")
    hostile = upload(
        anna, "lobby", write(lab, HOSTILE_NAME), "--caption", "quetzal", "--wait"
    )
    empty = upload(anna, "lobby", write(lab, "empty", b""))
    assert download(bert, empty) == b""
    irc.wait_for(f"gossipchat download {hostile}")
    irc.close()

    Image.new("RGB", (8, 8)).save(lab.home / "graph.png")
    upload(bert, "ops", str(lab.home / "graph.png"))
    export = lab.home / "export.html"
    bert.run_json("export", "-o", str(export))
    assert export.read_text().count('src="data:image/png;base64,') == 1
    assert "&lt;b&gt;" in export.read_text() and "<b>" not in export.read_text()
    for words in (["files"], ["history", "lobby"], ["tail"], ["search", "quetzal"]):
        shown = bert.run_in_process(*words).stdout
        assert "gnp.sh" in shown and "3.0 MB" in shown, words
        assert not re.search("[\x1b\u202e]", shown), words

    directory = lab.home / "downloads"
    directory.mkdir()
    number = str(bert.request("file", target=hostile)["n"])
    for _ in range(2):
        bert.run_json("download", number, "-o", str(directory))
    saved = set(directory.iterdir())
    assert [path.read_bytes() == CONTENT for path in saved] == [True, True]
    assert all(re.fullmatch(r"[^.][ -~]*\.sh", path.name) for path in saved)

    anna.freeze()
    words = ["download", uncopied, "-o", str(directory), "--data", str(bert.data_dir)]
    process = lab.spawn("gossipchat", *words, output=subprocess.DEVNULL)

    def state() -> str:
        return str(
            bert.request("file", target=uncopied)["attachment"]["status"]["state"]
        )

    lab.wait_for(lambda: state() != "remote", "the download has started")
    process.send_signal(signal.SIGTERM)
    assert process.wait(60) != 0
    assert set(directory.iterdir()) == saved

    anna.kill()
    result = bert.run_in_process("download", uncopied, "-o", str(directory))
    assert result.returncode == 1
    assert "no member that has this file is reachable" in result.stderr
    assert set(directory.iterdir()) == saved


@pytest.mark.skipif(shutil.which("tmux") is None, reason="tmux is not installed")
def test_terminal_uploads_lists_and_downloads_files_in_plain_and_full_screen_mode(
    lab: Lab,
) -> None:
    anna = lab.start("anna", "--nick", "anna")
    path = write(lab, "my notes.txt")
    video = write(lab, "clip", VIDEO)
    with closing(Tmux(lab, anna, (120, 30), "gossipchat chat")) as screen:
        screen.wait_for("#lobby>")
        screen.type("/upload /missing")
        screen.wait_for("cannot read /missing: No such file")
        screen.type(f"/upload '{path}' /mgs anna secret")
        screen.wait_for("the caption looks like a command")
        screen.type(f"/upload '{path}' Anna's notes")
        screen.wait_for("] my notes.txt (3.0 MB)")
        screen.wait_for("Anna's notes")
        screen.type("/files")
        screen.wait_for("only on this device")
        (row,) = anna.stream("files")
        screen.type(f"/download {row['n']} {lab.home}/first")
        screen.wait_for("Saved ")
        screen.type(f"/upload {video} /say Our trip")
        screen.wait_for("Send the original?")
        assert len(anna.stream("files")) == 1
        screen.type("/upload --original")
        screen.wait_for("Uploaded clip to #lobby.")
        assert anna.stream("files")[-1]["text"] == "Our trip"
    assert (lab.home / "first").read_bytes() == CONTENT

    script = f"/upload {path}\n/download {row['n']} {lab.home}/second\n"
    command = ("gossipchat", "chat", "--plain", "--data", str(anna.data_dir))
    result = lab.run(*command, stdin=script)
    assert "Uploaded my notes.txt to #lobby." in result.stdout, result
    assert (lab.home / "second").read_bytes() == CONTENT


@pytest.mark.promise("files")
@pytest.mark.skipif(shutil.which("tmux") is None, reason="tmux is not installed")
def test_upload_command_sends_a_video_only_if_the_user_agrees(lab: Lab) -> None:
    anna = lab.start("anna")
    video = write(lab, "clip", VIDEO)

    refused = anna.run_in_process("upload", "lobby", video)

    assert refused.returncode == 1
    assert "--original" in refused.stderr
    for answer, count in (("n", 0), ("y", 1)):
        command = f"gossipchat upload lobby {video}"
        with closing(Tmux(lab, anna, (120, 30), command)) as screen:
            screen.wait_for("Send the original? [y/N]")
            screen.type(answer)
            screen.wait_for(f"left with {1 - count}")
        assert len(anna.stream("files")) == count
