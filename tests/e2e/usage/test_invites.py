"""Tests for creating, joining and leaving teams with real nodes and commands."""

import os
import re
import signal
import stat
from collections.abc import Iterator
from contextlib import closing

import pytest

from gossipchat.api.launch import IDLE_TIMEOUT_VARIABLE
from gossipchat.base.system.locks import DATA_DIR_LOCK, is_locked
from testbed.lab import NO_FRONTENDS, Lab, child_pids
from testbed.lab.invites import found_team, invite, start_alone
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.nat import PROXY_PASSWORD, PROXY_PORT, PROXY_USER, NatLab
from testbed.lab.output import CommandResult
from testbed.lab.processes import find_program
from testbed.lab.terminal import PtyProcess
from testbed.network.interfaces import HOST_INTERFACE, ip

pytestmark = pytest.mark.processes


class Laptop:
    """A host on which someone runs commands that may start a node in the background."""

    def __init__(self, lab: NamespaceLab, name: str) -> None:
        self.lab = lab
        self.name = name
        self.data_dir = lab.home / name
        lab.host_of(name)

    def run(self, *args: str, stdin: str = "") -> CommandResult:
        command = (find_program("gossipchat"), *args, "--data", str(self.data_dir))
        return self.lab.run(*self.lab.command_prefix(self.name), *command, stdin=stdin)

    def terminal(self, *args: str) -> closing[PtyProcess]:
        command = (find_program("gossipchat"), *args, "--data", str(self.data_dir))
        prefix = self.lab.command_prefix(self.name)
        return closing(PtyProcess(self.lab, *prefix, *command))

    def output(self, *args: str, stdin: str = "") -> str:
        result = self.run(*args, stdin=stdin)
        assert result.returncode == 0, result
        return result.stdout

    def error(self, *args: str, stdin: str = "") -> str:
        result = self.run(*args, stdin=stdin)
        assert result.returncode == 1, result
        return result.stderr


@pytest.fixture
def laptops(wired: NamespaceLab) -> Iterator[list[Laptop]]:
    """Two hosts on a network without a router."""
    hosts = [Laptop(wired, "anna"), Laptop(wired, "bert")]
    yield hosts
    for host in hosts:
        host.run("leave")


def test_two_people_who_each_created_a_team_can_end_up_in_the_same_team(
    wired: NamespaceLab, laptops: list[Laptop]
) -> None:
    """
    Neither host has a running node or network options, and nobody touches a file.

    Bert's earlier message stays out of Anna's team, and his node finds the team again
    when it is next started without any options.
    """
    anna, bert = laptops
    created = anna.run("invite", "--yes", "--name", "anna", *NO_FRONTENDS)
    recovery_key = anna.data_dir / "recovery-key.txt"
    assert str(recovery_key) in created.stderr
    assert stat.S_IMODE(recovery_key.stat().st_mode) == 0o600
    code = created.stdout.splitlines()[-1]
    anna.output("say", "lobby", "anybody there?")
    bert.output("invite", "--yes", "--name", "bert", *NO_FRONTENDS)
    bert.output("say", "lobby", "just for me")

    device_code = anna.output("invite", "--device")
    as_himself = ("accept", "--no-open", "--yes", "--nick", "bertie")
    assert "cannot be used with --nick" in bert.error(*as_himself, stdin=device_code)
    assert "gossipchat accept --yes" in bert.error("accept", "--no-open", stdin=code)
    bert.output(*as_himself, stdin=code)
    bert.output("leave")
    wired.wait_for(lambda: not is_locked(bert.data_dir / DATA_DIR_LOCK), "it exits")
    # On a busy host, the commands below take longer than an idle node keeps running.
    wired.command_prefixes["bert"] = ("env", f"{IDLE_TIMEOUT_VARIABLE}=600")
    bert.output("chat", stdin="yes!\n")

    wired.wait_for(lambda: "anybody" in bert.output("tail"), "bert has the message")
    wired.wait_for(lambda: "<bertie> yes!" in anna.output("tail"), "anna has the reply")
    assert "just for me" not in anna.output("tail") + bert.output("tail")
    assert (bert.data_dir / "former/1/recovery-key.txt").exists()
    assert bert.output("status").startswith("bert has been up")


def test_commands_on_a_terminal_ask_for_names_and_the_chat_restarts_a_crashed_node(
    wired: NamespaceLab, laptops: list[Laptop]
) -> None:
    anna, bert = laptops
    with anna.terminal("invite", *NO_FRONTENDS) as terminal:
        terminal.wait_for("Do this now?")
        terminal.type("y")
        terminal.wait_for("What's your name?")
        terminal.type("Anna Ång")
        terminal.wait_for("Your nick, for mentions [anna]")
        terminal.type("")
        assert terminal.wait_for_exit() == 0
        assert "Add one when someone" in terminal.text
        code = terminal.text.split()[-1]

    with bert.terminal("accept", "--plain", *NO_FRONTENDS) as terminal:
        terminal.wait_for("Invite code:")
        terminal.type(code)
        terminal.wait_for("as a new person.")
        terminal.wait_for("Continue?")
        # A node that nobody is logged in to would stop while Bert is thinking.
        assert bert.run("people", "--json").rows[0]["online"]
        terminal.type("Bert")
        terminal.wait_for("Type y for yes")
        terminal.type("y")
        terminal.wait_for("What's your name?")
        terminal.type("Bert Berg")
        terminal.wait_for("Your nick, for mentions [bert]")
        terminal.type("bb")
        anna.output("say", "lobby", "welcome")
        terminal.wait_for("welcome")
        everyone = re.compile("anna.*Anna Ång.*bb.*Bert Berg", re.DOTALL)
        wired.wait_for(lambda: everyone.search(anna.output("people")), "both names")
        (node_pid,) = child_pids(terminal.process.pid)
        os.kill(node_pid, signal.SIGKILL)

        terminal.wait_for("Reconnected.")


def test_host_without_an_address_cannot_invite_until_it_has_one(
    wired: NamespaceLab,
) -> None:
    anna = found_team(wired, "anna")
    anna.stop()
    address = (f"{wired.host_of('anna')}/16", "dev", HOST_INTERFACE)
    in_namespace = (*wired.command_prefix("anna"), "ip", "address")
    ip(*in_namespace[1:], "delete", *address)
    anna.start()

    refusal = anna.run_in_process("invite")
    assert (refusal.returncode, refusal.stdout) == (1, "")
    assert "has no network address" in refusal.stderr

    ip(*in_namespace[1:], "add", *address)
    wired.wait_for(lambda: anna.run_in_process("invite").returncode == 0)
    assert anna.request("invite")["addresses"] == [f"{wired.host_of('anna')}:7946"]


def test_member_leaves_and_is_invited_again_under_the_same_nick(lab: Lab) -> None:
    anna = found_team(lab, "anna")
    bert = invite(anna, "bert")
    first_key = bert.status()["id"]
    anna.say("hello")
    lab.wait_for_texts([anna, bert], "hello")
    assert "hand it over first" in anna.run_in_process("team", "leave").stderr

    with bert.restarting():
        assert not bert.request("leave_team")["needs_removal"]
    assert bert.stream("team")[0]["mode"] == "alone"
    assert bert.texts() == []
    lab.wait_for(lambda: all(row["nick"] != "bert" for row in anna.stream("people")))

    bert.accept(anna.request("invite")["code"])
    lab.wait_for_texts([anna, bert], "hello")
    assert bert.status()["id"] != first_key
    lab.wait_for(lambda: "bert" in [row["nick"] for row in anna.stream("people")])


def test_device_behind_a_proxy_waits_for_an_inviter_behind_nat(
    internet: NatLab,
) -> None:
    """Only the hub accepts connections, and the inviter is offline at first."""
    hub = start_alone(internet, "hub")
    hub.stop()
    public_address = f"{internet.host_of('hub')}:443"
    hub.options += ("--listen", "0.0.0.0:443", "--advertise", public_address)
    internet.command_prefixes["hub"] = ("env", "GOSSIPCHAT_AWAIT_TEAM=1")
    hub.start()
    hub.create_team()
    internet.place("anna", internet.add_router("home"))
    anna = invite(hub, "anna")
    internet.wait_for(lambda: anna.status()["relays"])
    code = anna.request("invite", device=True)["code"]
    anna.stop()

    office = internet.add_router("office")
    proxy = internet.start_proxy("proxy")
    office.allow_only_tcp(PROXY_PORT)
    internet.place("desktop", office)
    internet.set_https_proxy("desktop", f"http://{PROXY_USER}:{PROXY_PASSWORD}@{proxy}")
    desktop = start_alone(internet, "desktop")
    with desktop.restarting(), desktop.connect() as client:
        progress = client.stream("accept", code=code)
        next(row for row in progress if "inviter is offline." in row["text"])
        anna.start()
        assert list(progress)[-1]["text"] == "Joined Lab as another device of anna."

    internet.wait_for_all_alive([hub, anna, desktop])
    desktop.say("from the office")
    internet.wait_for_texts([hub, anna, desktop], "from the office")
    assert hub.history()[0]["nick"] == "anna"


def test_code_that_leads_only_to_a_removed_member_asks_for_a_new_one(
    internet: NatLab,
) -> None:
    """The inviter is behind NAT, and only carl was online when it created the code."""
    hub = found_team(internet, "hub")
    carl = invite(hub, "carl")
    internet.place("anna", internet.add_router("home"))
    anna = invite(hub, "anna")
    internet.wait_for_all_alive([hub, carl, anna])
    hub.stop()
    internet.wait_for(lambda: set(anna.names("alive")) == {"anna", "carl"})
    code = anna.request("invite", device=True, out_of_date=True)["code"]
    hub.start()
    internet.wait_for_all_alive([hub, carl, anna])
    hub.request("remove", user="carl", out_of_date=True)
    internet.wait_for(
        lambda: "device_removed" in [each["code"] for each in carl.status()["warnings"]]
    )

    desktop = start_alone(internet, "desktop")
    with desktop.connect() as client:
        progress = client.stream("accept", code=code)
        delay = next(row for row in progress if row["stage"] == "waiting")

    assert delay["text"] == (
        f"The computer at {internet.host_of('carl')}:7946 is not in the inviter's team."
        " Ask for a new code."
    )
    desktop.accept(anna.request("invite", device=True)["code"])
    internet.wait_for_all_alive([hub, anna, desktop])
