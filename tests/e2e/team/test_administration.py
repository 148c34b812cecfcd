"""Tests of the commands that change a team, on real nodes."""

from collections.abc import Iterable
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from gossipchat.chat.data_files import RECOVERY_KEY_FILE
from gossipchat.chat.node.datadir.recovery_key import format_recovery_key
from gossipchat.chat.team.roster.statements import TeamRank
from gossipchat.server.data_files import ADVERTISE_FILE
from testbed.lab import Lab, NodeProcess
from testbed.lab.irc import WITH_IRC, connect_as_bot
from testbed.lab.terminal import PtyProcess
from testbed.team_builder import TeamBuilder

pytestmark = pytest.mark.processes

Roster = dict[str, tuple[str, set[str]]]
"""The role and the device names of each person, by nick."""


def roster_on(node: NodeProcess) -> Roster:
    return {
        row["nick"]: (row["role"], {device["name"] for device in row["devices"]})
        for row in node.stream("people")
    }


def wait_for_roster(lab: Lab, nodes: Iterable[NodeProcess], expected: Roster) -> None:
    lab.wait_for_each(list(nodes), lambda node: roster_on(node) == expected)


def succeed(node: NodeProcess, *words: str) -> str:
    result = node.run_cli(*words)
    assert result.returncode == 0, result
    return result.stdout + result.stderr


def refusal(node: NodeProcess, *words: str) -> str:
    result = node.run_in_process(*words)
    assert result.returncode != 0, result
    return result.stderr


def write_recovery_key(team: TeamBuilder, path: Path) -> str:
    path.write_text(format_recovery_key(team.recovery_key))
    return str(path)


def test_roles_decide_who_can_remove_people_and_ownership_can_be_transferred(
    lab: Lab,
) -> None:
    team = TeamBuilder.of("anna", "bert", "cara")
    team.link("desktop", to="cara")
    anna, bert, cara, desktop = lab.start_team(team)
    key = write_recovery_key(team, lab.home / "key")
    other_key = write_recovery_key(TeamBuilder(seed=1), lab.home / "other-key")
    roster = {
        "anna": ("owner", {"anna"}),
        "bert": ("member", {"bert"}),
        "cara": ("member", {"cara", "desktop"}),
    }
    wait_for_roster(lab, [anna, bert, cara, desktop], roster)
    number = bert.request("verify", user="cara")["safety_number"]
    assert desktop.request("verify", user="bert")["own_safety_number"] == number

    assert "only an admin" in refusal(bert, "team", "remove", "cara")
    assert "team leave" in refusal(bert, "team", "remove", "bert")
    assert "primary-device cara desktop" in refusal(
        cara, "team", "primary-device", "desktop"
    )
    assert "no device named" in refusal(
        anna, "team", "remove", "cara", "--device", "phone"
    )
    assert "another team" in refusal(
        anna, "team", "owner", "bert", "--recovery-key", other_key
    )

    succeed(anna, "team", "role", "bert", "admin")
    roster["bert"] = ("admin", {"bert"})
    wait_for_roster(lab, [bert], roster)
    assert "owner cannot be removed" in refusal(bert, "team", "remove", "anna")

    # Cara replaces her laptop.
    succeed(bert, "team", "primary-device", "cara", "desktop")
    lab.wait_for(lambda: desktop.stream("team")[0]["is_primary_device"])
    succeed(desktop, "team", "remove", "cara", "--device", "cara")
    roster["cara"] = ("member", {"desktop"})
    wait_for_roster(lab, [anna, bert, desktop], roster)
    lab.wait_for(lambda: "was removed" in cara.run_in_process("team").stdout)
    assert bert.request("verify", user="cara")["safety_number"] != number

    succeed(anna, "team", "owner", "bert", "--recovery-key", key)
    roster |= {"anna": ("admin", {"anna"}), "bert": ("owner", {"bert"})}
    wait_for_roster(lab, [anna, bert, desktop], roster)
    assert "Undone" not in succeed(bert, "team")


def test_removing_a_person_interactively_requires_confirmation(lab: Lab) -> None:
    anna, _ = lab.start_team(TeamBuilder.of("anna", "bert"))

    def remove_bert(answer: str) -> int:
        command = ("gossipchat", "team", "remove", "bert", "--data", str(anna.data_dir))
        with closing(PtyProcess(lab, *command)) as terminal:
            terminal.wait_for("Remove bert? [y/N]")
            terminal.type(answer)
            return terminal.wait_for_exit()

    assert remove_bert("") != 0
    assert len(roster_on(anna)) == 2
    assert remove_bert("y") == 0
    assert set(roster_on(anna)) == {"anna"}


def test_removing_an_account_interactively_requires_confirmation(lab: Lab) -> None:
    (anna,) = lab.start_team(TeamBuilder.of("anna"))
    anna.request("add_account", account="pia")
    assert "another user" in refusal(anna, "say", "--nick", "pia", "lobby", "hi")

    def remove_pia(answer: str) -> list[str]:
        command = ("gossipchat", "account", "remove", "pia")
        with closing(PtyProcess(lab, *command, f"--data={anna.data_dir}")) as terminal:
            terminal.wait_for("Remove pia? [y/N]")
            terminal.type(answer)
            terminal.wait_for_exit()
        return list(anna.run_json("account", "list")[0]["accounts"])

    assert remove_pia("") == ["pia"]
    assert remove_pia("y") == []


def test_remove_accepts_a_unique_device_prefix_and_explains_how_to_remove_bots(
    lab: Lab,
) -> None:
    team = TeamBuilder.of("anna", "bert")
    team.link("laptop-old", to="bert")
    team.link("laptop-new", to="bert")
    anna, _, _ = lab.start_team(team, "anna", "laptop-old", "laptop-new")
    remove_device = ("team", "remove", "bert", "--device")
    assert "is ambiguous" in refusal(anna, *remove_device, "laptop")

    anna.request("remove", user="bert", device="laptop-o")

    _, devices = roster_on(anna)["bert"]
    assert devices & {"laptop-old", "laptop-new"} == {"laptop-new"}
    assert "already been removed" in refusal(anna, *remove_device, "laptop-o")
    # The prefix must not select the remaining laptop now.
    assert "is ambiguous" in refusal(anna, *remove_device, "laptop")

    anna.request("say", room="#lobby", text="hi", nick="wren")
    advice = refusal(anna, "team", "remove", "wren", "--yes")
    assert "is a bot of anna" in advice
    assert "run `gossipchat account remove wren`" in advice


def test_owner_cleans_up_after_a_thief_with_an_admins_laptop(lab: Lab) -> None:
    team = TeamBuilder.of("anna", "bert", "cara", "dave", admins=["bert"])
    anna, bert = lab.start_team(team, "anna", "bert")
    bert.request("add_account", account="wren")
    leaving = bert.run_in_process("team", "leave", "--yes")
    assert "hosts the only device of wren" in " ".join(leaving.stderr.split())
    bert.say("good morning")
    lab.wait_for_texts([anna], "good morning")
    since = datetime.now(UTC).isoformat()
    bert.request("nick", nick="evil")
    bert.request("remove", user="cara")
    bert.say("pay the ransom")
    lab.wait_for_texts([anna], "good morning", "pay the ransom")
    lab.wait_for(lambda: "cara" not in roster_on(anna))
    assert (
        "if the nick has changed"
        in anna.run_in_process("team", "remove", "bert").stderr
    )
    preview = anna.request("remove", user="evil", preview=True)
    (theft,) = (each for each in preview["changes"] if "removed cara" in each["text"])

    review = succeed(anna, "team", "remove", "evil", "--discard", theft["id"])
    hidden = succeed(
        anna, "hide", "--from", "evil", "--device", "bert", "--since", since
    )

    assert "they have no other device: wren" in review
    assert "their removal is discarded: cara." in review
    assert "Hid 1 message." in hidden
    assert set(roster_on(anna)) == {"anna", "cara", "dave"}
    history = anna.stream("history", room="#lobby")
    assert [message["text"] for message in history] == ["good morning", ""]
    assert anna.stream("team")[0]["void_changes"] == []


@pytest.mark.promise("theft")
def test_recovery_key_restores_control_of_the_team_after_a_theft(lab: Lab) -> None:
    """The thief has used the owner's laptop to remove every other device."""
    team = TeamBuilder.of("anna", "bert")
    team.link("desktop", to="anna")
    laptop, bert, desktop = lab.start_team(team)
    key = write_recovery_key(team, lab.home / "key")
    roster = {"anna": ("owner", {"anna", "desktop"}), "bert": ("member", {"bert"})}
    wait_for_roster(lab, [laptop, bert, desktop], roster)
    laptop.request("remove", user="bert")
    lab.wait_for(lambda: "bert" not in roster_on(desktop))
    laptop.request("remove", user="anna", device="desktop")
    lab.wait_for_each(
        [bert, desktop], lambda node: node.stream("team")[0]["is_removed"]
    )

    # No node lets a removed device catch up.
    review = desktop.request(
        "owner",
        user="anna",
        recovery_key=format_recovery_key(team.recovery_key),
        out_of_date=True,
    )
    by_thief = [
        change["id"]
        for change in review["changes"]
        if "removed bert" in change["text"] or "removed 'desktop'" in change["text"]
    ]
    assert len(by_thief) == 2
    discard = [f"--discard={change[:12]}" for change in by_thief]
    options = ("--recovery-key", key, "--out-of-date", *discard)
    succeed(desktop, "team", "owner", "anna", *options)
    succeed(desktop, "team", "remove", "anna", "--device", "anna")

    roster["anna"] = ("owner", {"desktop"})
    wait_for_roster(lab, [bert, desktop], roster)
    desktop.say("we are back")
    lab.wait_for_texts([bert, desktop], "we are back")
    assert desktop.stream("team")[0]["void_changes"] == []
    assert "we are back" not in laptop.texts()


@pytest.mark.promise("removal")
def test_removal_by_a_concurrently_removed_admin_is_undone_and_can_be_repeated(
    lab: Lab,
) -> None:
    team = TeamBuilder.of("anna", "bert", "cara", "dave", admins=["bert"])
    team.invite("erin", TeamRank.MEMBER, by="bert")
    anna, bert, dave = lab.start_team(team, "anna", "bert", "dave")

    assert anna.stop() == 0
    succeed(bert, "team", "remove", "cara")
    lab.wait_for(lambda: "cara" not in roster_on(dave))
    assert bert.stop() == 0
    assert dave.stop() == 0
    anna.restart()
    assert "invited erin" in succeed(anna, "team", "remove", "bert", "--out-of-date")
    dave.restart()

    lab.wait_for_each([anna, dave], lambda node: node.stream("team")[0]["void_changes"])
    assert "cara is back in the team" in str(anna.status()["warnings"])
    (change,) = dave.stream("team")[0]["void_changes"]
    assert "only an admin" in refusal(dave, "team", "--repeat", change["id"])
    succeed(dave, "team", "--dismiss", change["id"][:12])
    assert dave.stream("team")[0]["void_changes"] == []

    succeed(anna, "team", "--repeat", change["id"][:12])
    lab.wait_for_each(
        [anna, dave], lambda node: set(roster_on(node)) == {"anna", "dave", "erin"}
    )
    assert anna.stream("team")[0]["void_changes"] == []


def status_for_bot(node: NodeProcess) -> str:
    """Return the status as the node shows it to anyone but its owner."""
    with closing(connect_as_bot(node, "gus")) as bot:
        return "".join(bot.send("PRIVMSG *status :status"))


@pytest.mark.promise("sessions")
def test_bot_learns_nothing_about_the_recovery_key_from_the_status(lab: Lab) -> None:
    team = TeamBuilder.of("anna")
    (anna,) = lab.start_team(team, options=WITH_IRC)
    write_recovery_key(team, anna.data_dir / RECOVERY_KEY_FILE)

    assert RECOVERY_KEY_FILE.name in str(anna.status()["warnings"])
    assert team.team.id.hex() not in str(anna.stream("team"))
    reply = status_for_bot(anna)
    assert "1 member alive" in reply
    assert "recovery" not in reply


def test_only_the_owner_sees_the_warning_about_a_missing_advertise_option(
    lab: Lab,
) -> None:
    """The warning names a file in the data directory."""
    (anna,) = lab.start_team(TeamBuilder.of("anna"), options=WITH_IRC)
    anna.stop()
    (anna.data_dir / ADVERTISE_FILE).write_text('"203.0.113.1:443"')
    anna.restart()

    assert "--advertise 203.0.113.1:443" in anna.status()["warnings"][0]["text"]
    assert "--advertise 203.0.113.1:443" in anna.run_in_process("invite").stderr
    reply = status_for_bot(anna)
    assert "1 member alive" in reply
    assert "--advertise" not in reply
