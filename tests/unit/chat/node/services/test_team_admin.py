"""Tests for the changes to the roster that a node refuses, or makes by itself."""

from collections.abc import Callable

import pytest

from gossipchat.base.errors import ConfirmationNeededError, RefusedError
from gossipchat.chat.node.datadir.recovery_key import format_recovery_key
from gossipchat.chat.node.machines import chat_of, team_of
from gossipchat.chat.node.services.team.team_admin import MIN_ID_DIGITS, TURN_SECONDS
from gossipchat.chat.team.roster.edits import RosterEdit
from gossipchat.chat.team.roster.statements import TeamRank
from testbed.team_builder import TeamBuilder
from tests.unit.chat.node.services.administered_team import (
    MAX_WAIT_SECONDS,
    AdministeredTeam,
)


@pytest.mark.full
def test_edit_that_needs_more_authority_is_refused_with_an_explanation() -> None:
    builder = TeamBuilder.of("anna", "bert", "cleo", admins=["bert"])
    builder.link("laptop", to="bert")
    team = AdministeredTeam(builder)
    anna, bert, cleo = map(builder.person, ("anna", "bert", "cleo"))
    laptop = builder.device("laptop")
    statements = list(builder.statements)
    cases = [
        ("bert", RosterEdit(person=anna, is_removal=True), "owner cannot be removed"),
        ("anna", RosterEdit(person=bert, role=TeamRank.OWNER), "recovery key can"),
        ("cleo", RosterEdit(person=bert, is_removal=True), "only the owner can make"),
        ("laptop", RosterEdit(person=bert, primary=laptop), "primary-device bert lap"),
        ("laptop", RosterEdit(person=cleo, is_removal=True), "device, bert-host, can"),
    ]

    for name, edit, reason in cases:
        with pytest.raises(RefusedError, match=reason):
            team.wait(team.admin(name).edit(edit, keep=()))

    assert builder.statements == statements


def test_ownership_changes_only_with_the_recovery_key_of_this_team() -> None:
    builder = TeamBuilder.of("anna", "bert")
    team = AdministeredTeam(builder)
    admin = team.admin("bert")
    edit = RosterEdit(person=builder.person("bert"), role=TeamRank.OWNER)
    other_key = format_recovery_key(TeamBuilder(seed=1).recovery_key)
    own_key = format_recovery_key(builder.recovery_key)

    with pytest.raises(RefusedError, match="recovery key of another team"):
        team.wait(admin.edit(edit, None, other_key))
    review = team.wait(admin.edit(edit, None, own_key))

    assert review is not None
    assert "This removes anna and their devices" in review.warning
    assert builder.person("anna") in admin.roster.people


def test_node_that_reaches_nobody_removes_a_person_only_after_a_confirmation() -> None:
    builder = TeamBuilder.of("anna", "bert", "cleo")
    team = AdministeredTeam(builder)
    team.disconnect("anna")
    admin = team.admin("anna")
    removal = RosterEdit(person=builder.person("bert"), is_removal=True)

    with pytest.raises(ConfirmationNeededError, match="may be out of date"):
        team.wait(admin.edit(removal, None))
    assert removal.person in admin.roster.people

    team.wait(admin.edit(removal, None, out_of_date=True))
    assert removal.person not in admin.roster.people


@pytest.mark.full
@pytest.mark.parametrize(
    "change", ["removal", "unlinking", "promotion", "demotion", "primary", "handover"]
)
def test_every_change_to_the_only_colleague_waits_for_contact_with_them(
    change: str,
) -> None:
    """Bert may have linked a device that Anna does not know, and would lock out."""
    builder = TeamBuilder.of("anna", "bert", admins=["bert"] * (change == "demotion"))
    if change == "primary":
        builder.link("laptop", to="bert")
    team = AdministeredTeam(builder)
    bert = builder.person("bert")
    device = builder.device("laptop" if change == "primary" else "bert")
    edit = {
        "removal": RosterEdit(person=bert, is_removal=True),
        "unlinking": RosterEdit(person=bert, unlink=frozenset([device])),
        "promotion": RosterEdit(person=bert, role=TeamRank.ADMIN),
        "demotion": RosterEdit(person=bert, role=TeamRank.MEMBER),
        "primary": RosterEdit(person=bert, primary=device),
        "handover": RosterEdit(person=bert, role=TeamRank.OWNER),
    }[change]
    key = format_recovery_key(builder.recovery_key)
    admin = team.admin("anna")
    statements = list(builder.statements)

    team.disconnect("anna")
    with pytest.raises(ConfirmationNeededError, match="has reached nobody"):
        team.wait(admin.edit(edit, None, key))
    assert builder.statements == statements

    team.connect("anna", "bert")
    if review := team.wait(admin.edit(edit, None, key)):
        keep = [each.statement.id.hex() for each in review.changes]
        team.wait(admin.edit(edit, keep, key))
    assert builder.statements != statements


@pytest.mark.full
def test_device_is_found_only_by_a_name_or_id_that_fits_no_other() -> None:
    builder = TeamBuilder.of("anna")
    for name in ("laptop-lost", "laptop-new", "impostor"):
        builder.link(name, to="anna")
    team = AdministeredTeam(builder)
    builder.unlink("laptop-lost", by="anna", tips=team.tips_on("anna"))
    team.announce("anna")
    admin = team.admin("anna")
    anna = builder.person("anna")
    new = builder.device("laptop-new")

    for text in ("laptop-new-host", "laptop-n", new.hex()[:MIN_ID_DIGITS]):
        assert admin.find_device(anna, text) == new
    with pytest.raises(RefusedError, match="'laptop' is ambiguous"):
        admin.find_device(anna, "laptop")
    for text in ("", "desk", new.hex()[: MIN_ID_DIGITS - 1]):
        with pytest.raises(RefusedError, match="anna has no device named"):
            admin.find_device(anna, text)

    devices = chat_of(team["anna"].peer).people.devices
    devices.set_name(builder.device("impostor"), new.hex())
    assert admin.find_device(anna, new.hex()) == new


def test_undone_change_is_reported_until_it_is_dismissed_by_its_id() -> None:
    builder = TeamBuilder.of("anna", "bert", "cleo", admins=["bert"])
    team = AdministeredTeam(builder)
    before = builder.roster
    builder.remove("bert")
    undone = builder.remove("cleo", by="bert", view=before).id.hex()
    team.announce("anna")
    admin = team.admin("anna")

    with pytest.raises(RefusedError, match="does not identify one"):
        team.wait(admin.dismiss(undone[: MIN_ID_DIGITS - 1]))
    (warning,) = admin.warnings()
    assert "cleo is back in the team" in warning.detail

    team.wait(admin.dismiss(undone[:MIN_ID_DIGITS]))
    team["anna"].restart()
    assert list(team.admin("anna").warnings()) == []


def test_request_to_leave_needs_the_primary_device_and_a_node_that_hears_it() -> None:
    builder = TeamBuilder.of("anna", "bert")
    builder.link("laptop", to="bert")
    team = AdministeredTeam(builder)

    assert not team.wait(team.admin("laptop").ask_for_removal())
    assert team.admin("laptop").leaving() == []

    team.disconnect("bert")
    assert not team.wait(team.admin("bert").ask_for_removal())
    assert team.admin("bert").leaving() == [builder.person("bert")]


@pytest.mark.parametrize("obstacle", [None, "full roster", "stopped", "missing entry"])
def test_person_who_asks_to_leave_is_removed_unless_there_is_an_obstacle(
    obstacle: str | None,
) -> None:
    builder = TeamBuilder.of("anna", "bert")
    team = AdministeredTeam(builder)
    admin = team.admin("anna")
    if obstacle == "full roster":
        vars(team_of(team["anna"].member.peer))["is_nearly_full"] = True
    elif obstacle == "stopped":
        admin.stop()
    elif obstacle == "missing entry":
        team.disconnect("bert")
        team["bert"].say("goodbye")

    team.wait(team.admin("bert").ask_for_removal())
    team.announce("anna")
    team.run(TURN_SECONDS)

    assert (builder.person("bert") in admin.roster.people) == bool(obstacle)
    warnings = " ".join(each.summary + each.detail for each in admin.warnings())
    assert ("bert has asked to leave" in warnings) == bool(obstacle)
    assert ("nearly full" in warnings) == (obstacle == "full roster")
    if obstacle == "missing entry":
        team.connect("anna", "bert")
        team.run(TURN_SECONDS)
        assert builder.person("bert") not in admin.roster.people
        assert team["anna"].texts() == ["goodbye"]


@pytest.mark.full
def test_preview_of_a_removal_names_everyone_affected_and_changes_nothing() -> None:
    builder = TeamBuilder.of("anna", "bert", admins=["bert"])
    builder.invite("cleo", by="bert")
    builder.add_server("hub")
    builder.host("wren", on="hub")
    builder.host("phone", on="hub", to="bert")
    team = AdministeredTeam(builder)
    statements = list(builder.statements)

    def preview(name: str, keep: list[str] | None) -> str:
        removal = RosterEdit(person=builder.person(name), is_removal=True)
        review = team.wait(team.admin("anna").preview_removal(removal, keep))
        return " ".join(review.consequences)

    assert "their invitation" not in preview("bert", keep=None)
    assert "their invitation is discarded: cleo." in preview("bert", keep=[])
    assert "webhooks that bert added to a server stop" in preview("bert", keep=None)
    assert "for lack of a host: bert." in preview("hub", keep=None)
    assert "wren" in preview("hub", keep=None)
    with pytest.raises(RefusedError, match="the owner cannot be removed"):
        preview("anna", keep=None)
    assert builder.statements == statements


def test_removal_is_published_only_after_the_log_is_on_disk(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The removal names entries of which the admin may have the only copy."""
    builder = TeamBuilder.of("anna", "bert")
    team = AdministeredTeam(builder)
    admin = team.admin("anna")
    removal = RosterEdit(person=builder.person("bert"), is_removal=True)
    waiting: list[Callable[[None], None]] = []
    monkeypatch.setattr(team["anna"].database, "when_written", waiting.append)

    pending = admin.edit(removal, None, out_of_date=True)
    team.run(MAX_WAIT_SECONDS)
    assert removal.person in admin.roster.people

    waiting.pop()(None)
    team.wait(pending)
    assert removal.person not in admin.roster.people
