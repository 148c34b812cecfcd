"""Add, use, lose and replace a team's server, with real processes."""

import os
import re
import shutil
import socket
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import AuthorKey
from gossipchat.chat.team.joining.join_code import JoinCode
from gossipchat.chat.team.joining.join_messages import (
    DenialReason,
    JoinApproval,
    JoinDenial,
    JoinExchange,
    JoinOffer,
    ServerApproval,
    ServerOffer,
    ServerRequest,
    ServerResponse,
)
from gossipchat.client.files import upload_file
from gossipchat.cluster.member.net.joins import JOIN_MARKER
from gossipchat.cluster.membership.identity import RUN_TAG
from gossipchat.cluster.wire.frames import (
    MAX_EVIDENCE_BYTES,
    MAX_FRAME_BYTES,
    InviteQuery,
    InviteReply,
    encode_frame,
    take_frame,
)
from testbed.lab import DEFAULT_TIMEOUT, Lab, NodeProcess
from testbed.lab.browser import WEB_UI_OPTIONS
from testbed.lab.disks import fill, small_disk
from testbed.lab.invites import found_team
from testbed.lab.nat import NatLab
from testbed.lab.push import Phone, PushService
from testbed.lab.remote_team import deliver, wait_for_message
from testbed.lab.servers import (
    DOMAIN,
    ServerProcess,
    TeamWithServer,
    add_server,
    join_behind,
    paste_server_code,
    start_server,
    wait_for_server,
)
from testbed.team_builder import TeamBuilder

pytestmark = pytest.mark.processes


@pytest.mark.promise("nat")
def test_team_behind_nat_adds_a_server_and_survives_its_loss(internet: NatLab) -> None:
    team = TeamWithServer.start(internet)
    anna = team.anna
    cleo = team.cleo

    check_server_is_not_a_person(team)
    restore_and_start_without_options(team.server)
    exchange_without_meeting(anna, cleo, team.server)

    # The server is destroyed, and the office keeps chatting.
    cleo.start()
    bert = join_behind(internet, team.office, "bert", inviter=anna)
    internet.wait_for_all_alive([anna, bert, cleo])
    team.server.destroy()
    anna.wait_for_status("hub", "dead")
    in_the_office = deliver(anna, [bert])
    at_home = cleo.say("is anybody there?")

    # Cleo finds a replacement that has the same domain, but another address.
    second = start_server(internet, "hub2", f"--domain={DOMAIN}", "--no-certificate")
    add_server(anna, second)
    review = anna.run_in_process("server", "remove", "hub", "--yes").stderr
    assert "Any webhooks on it have to be added again" in review
    assert "cannot reach each other" not in review
    team.names.point(DOMAIN, "hub2")
    wait_for_message([cleo], in_the_office)
    wait_for_message([anna, bert], at_home)
    wait_for_server(cleo, second)
    internet.wait_for(
        lambda: [row["name"] for row in cleo.run_json("server", "list")] == ["hub2"]
    )

    # For a replacement without a domain, she needs its address.
    second.destroy()
    anna.wait_for_status("hub2", "dead")
    third = start_server(internet, "hub3", "--name=hub2")
    add_server(anna, third)
    ambiguous = anna.run_in_process("server", "remove", "hub2").stderr
    (offline,) = re.findall(r"(hub2~\w+) \(offline\)", ambiguous)
    anna.run_json("server", "remove", offline)
    assert [row["online"] for row in anna.run_json("server", "list")] == [True]
    missed = anna.say("the new address is on the wiki")
    cleo.run_json("join", internet.host_of("hub3"))
    wait_for_message([cleo], missed)
    deliver(cleo, [anna, bert])


@pytest.mark.promise("nat")
def test_only_servers_with_a_public_address_are_relays(internet: NatLab) -> None:
    """The admin is behind NAT, and already has a relay when she adds each server."""
    office = internet.add_router("office")
    internet.place("anna", office)
    internet.place("monitor", office)
    anna = found_team(internet, "anna")
    servers = [start_server(internet, name) for name in ("hub", "hub2", "monitor")]
    for server in servers:
        add_server(anna, server)
    hub, second, monitor = servers
    assert [server.status()["relayed"] for server in servers] == [False, False, True]

    hub.kill()
    internet.wait_for_each(
        [anna, monitor], lambda node: node.status()["relays"] == ["hub2"]
    )
    deliver(anna, [second, monitor])


def check_server_is_not_a_person(team: TeamWithServer) -> None:
    cleo = team.cleo
    (listed,) = cleo.run_json("server", "list")
    assert listed["address"] == f"{DOMAIN}:7946"
    assert listed["web_url"] == f"https://{DOMAIN}/"
    assert "hub (server)" in cleo.run_in_process("members").stdout
    for node in (cleo, team.server):
        nicks = [row["nick"] for row in node.run_json("people")]
        assert nicks == ["anna", "cleo"]
    assert "no user named hub" in cleo.run_in_process("say", "@hub", "hi").stderr
    assert "is a server" in team.server.run_in_process("say", "lobby", "hi").stderr
    with pytest.raises(RefusedError, match="is a server"):
        team.server.request("create_room", room="secret", private=True)
    wait_for_message(
        [cleo], team.server.request("say", room="lobby", text="up", nick="bot")["id"]
    )

    recovery_key = (team.anna.data_dir / "recovery-key.txt").read_bytes().split()[-1]
    files = filter(Path.is_file, team.server.data_dir.rglob("*"))
    assert not any(recovery_key in path.read_bytes() for path in files)


def restore_and_start_without_options(server: ServerProcess) -> None:
    before = server.stream("servers")
    backup = str(server.lab.home / "backup")
    server.run_json("backup", backup)
    assert server.stop() == 0
    shutil.rmtree(server.data_dir)
    server.run_json("restore", backup)
    server.options = ()
    server.start()
    assert server.status()["name"] == "hub"
    assert server.status()["frontends"]["web"].endswith(":443/")
    server.lab.wait_for(lambda: server.stream("servers") == before)
    assert "gossipchat:" not in server.output()


def exchange_without_meeting(
    anna: NodeProcess, cleo: NodeProcess, server: NodeProcess
) -> None:
    """Take turns at being online. Cleo's laptop is off afterward."""
    lab = anna.lab
    contents = Random(1).randbytes(300_000)
    upload = lab.home / "plan.bin"
    upload.write_bytes(contents)

    cleo.stop()
    anna.say("just between us", room="@cleo")
    with anna.connect() as client:
        file_id = upload_file(client.typed, "lobby", upload).id
    wait_for_message([server], file_id)
    lab.wait_for(
        lambda: anna.request("fetch_file", target=file_id)["copies"] == 1,
        "the server has the file",
    )
    lab.wait_for(lambda: "hub" in anna.request("receipt", target=file_id)["have"])
    receipt = anna.request("receipt", target=file_id)
    assert (sorted(receipt["have"]), receipt["of"]) == (["anna", "hub"], 3)
    anna.stop()

    cleo.start()
    wait_for_message([cleo], file_id)
    lab.wait_for(lambda: cleo.texts("@anna") == ["just between us"])
    download = lab.home / "download.bin"
    cleo.run_json("download", file_id, "--output", str(download))
    assert download.read_bytes() == contents
    reply = deliver(cleo, [server])
    cleo.stop()

    anna.start()
    wait_for_message([anna], reply)


def test_bad_server_codes_are_explained_and_change_nothing(lab: Lab) -> None:
    anna, bert = lab.start_team(TeamBuilder.of("anna", "bert"))
    zoe = found_team(lab, "zoe")
    server = start_server(lab, "hub")
    code = server.code()
    parsed = JoinCode.parse_server_code(code)
    unused_port = parsed.addresses[0]._replace(port=1)

    def assert_refused(node: NodeProcess, text: str, reason: str) -> None:
        roster = node.status()["team"]["roster"]
        with pytest.raises(RefusedError, match=reason):
            node.request("add_server", code=text)
        assert node.status()["team"]["roster"] == roster

    assert_refused(anna, code[:-3], "mistyped or incomplete")
    assert_refused(anna, anna.request("invite")["code"], "is an invite code")
    assert_refused(anna, replace(parsed, secret=bytes(16)).format(), "no longer valid")
    assert_refused(anna, replace(parsed, inviter=bytes(16)).format(), "is not the one")
    assert_refused(anna, replace(parsed, addresses=(unused_port,)).format(), "firewall")
    assert "this node is a server" in server.run_in_process("invite").stderr
    assert_refused(bert, code, "only the team's owner and admins")

    assert send_large_forged_approval(parsed) == JoinDenial(reason=DenialReason.INVALID)

    with server.restarting():
        added = paste_server_code(anna, code)
    assert added.stdout.startswith("Added the server hub. Its address is"), added
    assert_refused(anna, code, "already been used")
    assert_refused(zoe, code, "no longer valid")

    # A removed server has to start over.
    anna.run_json("server", "remove", "hub")
    assert anna.run_json("server", "list") == []
    assert_refused(anna, code, "has been removed")
    with server.restarting():
        server.request("leave_team")
    add_server(zoe, server)

    anna.stop()
    misplaced = lab.run("gossipchat", "server", "run", f"--data={anna.data_dir}")
    assert misplaced.returncode == 1
    assert "belongs to a person's device" in misplaced.stderr


def test_server_does_not_remember_options_with_which_it_cannot_start(lab: Lab) -> None:
    data_dir = lab.home / "hub"
    options = (f"--data={data_dir}", "--listen=127.0.0.1:0", "--web=tcp:99999")

    failed = lab.run("gossipchat", "server", "run", *options)

    assert failed.returncode == 1
    assert "--web tcp:99999" in failed.stderr
    assert not (data_dir / "options.json").exists()


def test_admin_is_told_of_a_servers_private_address_and_of_its_full_disk(
    lab: Lab,
) -> None:
    anna = found_team(lab, "anna", *lab.no_rate_limit())

    def is_warned() -> bool:
        return "The server hub cannot store" in str(anna.status()["warnings"])

    def overflows() -> bool:
        anna.say("x" * 4000)
        return not hub.status()["storage"]["ok"]

    with small_disk(lab.home / "hub", "64m"):
        hub = start_server(lab, "hub")
        added = paste_server_code(anna, hub.code())
        assert "Its address is private" in added.stdout
        wait_for_server(anna, hub)
        assert not is_warned()

        filler = fill(hub.data_dir)
        lab.wait_for(overflows)
        lab.wait_for(is_warned, "anna is warned")
        filler.unlink()
        lab.wait_for(lambda: not is_warned(), "the warning has ended")


def test_admin_is_warned_before_a_server_has_used_up_its_allowance(lab: Lab) -> None:
    anna = found_team(lab, "anna")
    # The server's first feed costs more than four fifths of this.
    config = lab.config_option("replication.allowance_bytes = 600_000")
    add_server(
        anna, start_server(lab, "hub", "--no-certificate", "--web=none", *config)
    )

    warning = "hub needs attention. Storage limit: you have used most of your allowance"
    lab.wait_for(lambda: warning in str(anna.status()["warnings"]), "anna is warned")


def test_only_other_member_is_warned_of_a_server_that_restarts_three_times(
    lab: Lab,
) -> None:
    """Without a witness, only the server's new run shows whose fault it was."""
    team = TeamBuilder.of("anna")
    team.add_server("hub")
    anna, hub = lab.start_team(team, "anna", "hub")

    def run_seen_by(node: NodeProcess) -> str:
        return str(node.member("hub")["tags"][RUN_TAG])

    for _ in range(3):
        assert "on and off" not in str(anna.status()["warnings"])
        hub.kill()
        hub.start()
        lab.wait_for(lambda: run_seen_by(anna) == run_seen_by(hub), "it is back")

    assert "is unreachable, on and off" in str(anna.status()["warnings"])


def test_phone_is_notified_once_by_its_own_server_that_keeps_crashing(lab: Lab) -> None:
    team = TeamBuilder.of("anna")
    team.add_server("hub")
    summary = "The server hub is unreachable, on and off"
    with PushService(lab) as service:
        grace = lab.config_option("chat.server_grace = 0")
        options = (*WEB_UI_OPTIONS, *grace, *service.trust("hub"))
        anna, hub = lab.start_team(team, "anna", "hub", options=options)
        wait_for_server(anna, hub)
        signed_in = anna.run_in_process("phone", "--on=hub", "--yes")
        phone = Phone(service, hub, signed_in.stdout.splitlines()[-1])
        phone.subscribe()

        for _ in range(3):
            assert summary not in str(hub.status()["warnings"])
            hub.kill()
            hub.start()
        lab.wait_for(lambda: phone.notifications, "the phone is notified")
        lab.wait_for((hub.data_dir / "notified.json").exists, "that is saved")
        hub.kill()
        hub.start()

        assert summary in str(phone.request("status")["ok"]["warnings"])
        assert "ok" in phone.request("send_test_push")
        titles = [each["title"] for each in phone.notifications]
        assert titles == [summary, "gossipchat"]

        assert hub.stop() == 0
        hub.start()
        assert summary not in str(hub.status()["warnings"])


@pytest.mark.skipif(shutil.which("strace") is None, reason="strace isn't installed")
def test_server_on_a_slow_disk_counts_a_crash_right_after_its_start(lab: Lab) -> None:
    team = TeamBuilder.of("anna")
    team.add_server("hub")
    (hub,) = lab.start_team(team, "hub")
    # With -D, the process that is started, and killed, is still the node.
    strace = ["strace", "-Df", "--seccomp-bpf", "-o", os.devnull]
    strace += ["-P", str(hub.data_dir / "crashes.json.new"), "-etrace=fsync,fdatasync"]
    hub.program = (*strace, "-einject=fsync,fdatasync:delay_enter=1s", *hub.program)

    for _ in range(3):
        hub.kill()
        hub.start()

    assert "hub is unreachable, on and off" in str(hub.status()["warnings"])


def test_server_stays_healthy_when_the_last_laptop_has_gone(lab: Lab) -> None:
    anna = found_team(lab, "anna")
    hub = start_server(lab, "hub", "--no-certificate", "--web=none")
    add_server(anna, hub)
    hub.wait_for_status("anna", "alive")

    anna.kill()
    hub.wait_for_status("anna", "dead")

    lab.wait_for(lambda: hub.status()["healthy"], "the server is healthy")


def send_large_forged_approval(code: JoinCode) -> ServerResponse:
    """Return a server's response to as much evidence as an old team can have."""
    offer = JoinOffer(
        recovery_public_key=AuthorKey(bytes(32)),
        team_name="",
        person=None,
        inviter_handle="",
    )
    approval = JoinApproval(
        statements=(bytes(MAX_EVIDENCE_BYTES),), handle="", addresses=()
    )
    send_to_new_server(code, ServerOffer(offer=offer))
    return send_to_new_server(code, ServerApproval(offer=offer, approval=approval))


def send_to_new_server(code: JoinCode, request: ServerRequest) -> ServerResponse:
    exchange = JoinExchange(code, os.urandom)
    payload = exchange.encrypt(request)
    query = InviteQuery(inviter=code.inviter, payload=payload)
    with socket.create_connection(code.addresses[0], DEFAULT_TIMEOUT) as connection:
        connection.sendall(JOIN_MARKER + encode_frame(query))
        with connection.makefile("rb") as stream:
            reply = take_frame(bytearray(stream.read()), MAX_FRAME_BYTES)
    assert isinstance(reply, InviteReply)
    return exchange.decrypt_from_server(reply.payload)
