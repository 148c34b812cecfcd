"""The web UI's screens for people, devices, accounts and rooms, on real nodes."""

from collections.abc import Iterator

import pytest
from selenium.webdriver.common.keys import Keys

from gossipchat.chat.node.datadir.recovery_key import format_recovery_key
from gossipchat.chat.team.roster.statements import TeamRank
from gossipchat.cluster.wire.memberlist import OUR_VSN
from testbed.lab import Lab, NodeProcess
from testbed.lab.browser import WEB_UI_OPTIONS, Browser, open_browsers
from testbed.lab.controls import (
    activate,
    click,
    close_dialogs,
    fill,
    has_control,
    text_of,
)
from testbed.lab.fake_member import FakeMember
from testbed.team_builder import TeamBuilder

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]

MARKUP = "<img src=x onerror=alert(1)>"
BIDI_OVERRIDE = "\u202e"


@pytest.fixture(scope="module")
def browser(shared: Lab) -> Iterator[Browser]:
    """One browser for the module. Each test signs it in to nodes of its own."""
    with open_browsers(NodeProcess(shared, "browser", ()), sign_in=False) as (browser,):
        yield browser


@pytest.fixture
def ui(browser: Browser, lab: Lab) -> Iterator[Browser]:
    browser.emulate_desktop()
    yield browser
    browser.driver.get("about:blank")
    assert not browser.console_errors()


def roster_of(node: NodeProcess) -> dict[str, str]:
    """Return the role of everyone who is on the roster, by nick."""
    people = node.stream("people")
    return {person["nick"]: person["role"] for person in people if person["role"]}


def row_of(ui: Browser, nick: str) -> str:
    """Return a person's row on the People screen, or an empty string."""
    rows = [" ".join(row.split()) for row in ui.texts(".person-row")]
    return next((row for row in rows if row.startswith(nick)), "")


def wait_for_row(ui: Browser, nick: str, words: str) -> None:
    ui.wait_for(lambda: words in row_of(ui, nick), f"{nick}'s row shows {words!r}")


def test_owner_changes_roles_and_removes_people_with_the_keyboard_alone(
    lab: Lab, ui: Browser
) -> None:
    """
    Bert is an admin who has invited Cara and Mallory. When the owner removes Bert, she
    chooses to let Cara stay in the team, but not Mallory, and hides his last hour.
    """
    team = TeamBuilder.of("anna", "bert", "dan", admins=["bert"])
    team.invite("cara", by="bert")
    team.invite("mallory", by="bert")
    # Without Cara, nobody who stays could tell Anna that she is up to date.
    anna, bert, _ = lab.start_team(team, "anna", "bert", "cara", options=WEB_UI_OPTIONS)
    bert_number = bert.request("verify", user="anna")["own_safety_number"]
    ui.sign_in(anna)

    activate(ui, "People")
    wait_for_row(ui, "anna", "Online Owner")
    wait_for_row(ui, "dan", "Offline Member")
    ui.assert_accessible_in_all_layouts()
    activate(ui, "Options for bert", "Verify safety number")
    assert text_of(ui, ".safety-number p") == bert_number
    ui.assert_accessible_in_all_layouts()
    ui.press(Keys.ESCAPE)

    activate(ui, "Options for dan", "Make admin", "Make admin")
    wait_for_row(ui, "dan", "Admin")

    bert.say("buy my coins")
    lab.wait_for_texts([anna], "buy my coins")
    activate(ui, "Options for bert", "Remove from team")
    activate(ui, "Also hide recent messages", "Continue")
    ui.wait_for_text("1 message", ".to-hide")
    assert len(ui.texts(".review label")) == 2
    assert "bert" in roster_of(anna)
    ui.assert_accessible_in_all_layouts()
    activate(ui, "bert invited mallory as a member.")
    ui.wait_for_text("invitation is discarded: mallory.", ".consequences")
    activate(ui, "Confirm and remove")
    lab.wait_for(
        lambda: anna.stream("history", room="#lobby")[0]["text"] == "",
        "Bert's message is hidden",
    )
    ui.wait_for(lambda: len(ui.texts(".person-row")) == 3, "two people are gone")
    assert roster_of(anna) == {"anna": "owner", "dan": "admin", "cara": "member"}
    fill(ui, "Search people", "CAR")
    ui.wait_for(lambda: len(ui.texts(".person-row")) == 1, "one match")

    ui.sign_in(bert, wait=False)
    ui.wait_for_text("This device was removed from Lab")
    ui.assert_accessible_in_all_layouts()
    click(ui, "Read earlier messages")
    ui.wait_for_text("can't send or receive messages", ".device-removed-banner")


def test_device_that_starts_after_the_page_has_loaded_is_shown_by_name(
    lab: Lab, ui: Browser
) -> None:
    team = TeamBuilder.of("anna", "bert")
    team.link("tablet", to="bert")
    anna, _ = lab.start_team(team, "anna", "bert", options=WEB_UI_OPTIONS)
    ui.sign_in(anna)
    click(ui, "People")
    wait_for_row(ui, "bert", team.device("tablet").hex()[:8])

    team.install("tablet", lab.home / "tablet")
    lab.start("tablet", "--seed", anna.address)

    wait_for_row(ui, "bert", "tablet")


def test_devices_and_ownership_are_managed_from_a_persons_profile(
    lab: Lab, ui: Browser
) -> None:
    team = TeamBuilder.of("anna", "bert")
    team.link("tablet", to="bert")
    (anna,) = lab.start_team(team, "anna", options=WEB_UI_OPTIONS)
    ui.sign_in(anna)

    def bert() -> dict[str, bool]:
        (person,) = [row for row in anna.stream("people") if row["nick"] == "bert"]
        return {device["id"]: device["is_primary"] for device in person["devices"]}

    laptop, tablet = (team.device(name).hex() for name in ("bert", "tablet"))
    click(ui, "People", "Options for bert", "Profile and devices")
    ui.wait_for(lambda: len(ui.texts(".person-devices li")) == 2, "two devices")
    ui.assert_accessible_in_all_layouts()
    ui.click(".person-devices li:not(:has(.tag)) button")
    click(
        ui,
        "Make primary",
        "Make primary",
        "Go ahead without catching up",
        "Make primary",
    )
    confirm_any_review(ui, "Confirm and make primary")
    assert bert() == {laptop: False, tablet: True}
    ui.wait_for(lambda: ui.texts(".person-devices .tag") == ["Primary"], "the tag")
    ui.click(".person-devices li:not(:has(.tag)) button")
    click(ui, "Remove device", "Continue", "Go ahead without catching up")
    confirm_any_review(ui, "Confirm and remove")
    assert bert() == {tablet: True}
    ui.wait_for(lambda: len(ui.texts(".person-devices li")) == 1, "one device")
    click(ui, "Close")

    click(ui, "Options for bert", "Make owner")
    fill(ui, "Recovery key", "not the key")
    click(ui, "Make owner")
    ui.wait_for_text("recovery key", "[role=alert]")
    ui.assert_accessible_in_all_layouts()
    fill(ui, "Recovery key", format_recovery_key(team.recovery_key).splitlines()[-1])
    click(ui, "Make owner", "Go ahead without catching up", "Make owner")
    confirm_any_review(ui, "Confirm and make owner")
    wait_for_row(ui, "bert", "Owner")
    wait_for_row(ui, "anna", "Admin")
    click(ui, "Options for bert")
    assert has_control(ui, "Send a message")
    assert not has_control(ui, "Remove from team")


def confirm_any_review(ui: Browser, label: str) -> None:
    """Wait for a roster change to finish, confirming its review step if one appears."""

    def is_done() -> bool:
        return not ui.texts(".roster-change")

    ui.wait_for(lambda: is_done() or has_control(ui, label), "the node's response")
    if not is_done():
        click(ui, label)
    ui.wait_for(is_done, "the change is done")


def test_web_ui_reports_overruled_removals_and_people_who_ask_to_leave(
    lab: Lab, ui: Browser
) -> None:
    """
    Bert removed Cara and Dan while Anna was removing Bert. Bert's removals are
    overruled, so Cara and Dan are back in the team.
    """
    team = TeamBuilder.of("anna", "bert", "cara", "dan", admins=["bert"])
    team.invite("eve", TeamRank.ADMIN)
    team.invite("finn", by="eve")
    before_partition = team.roster
    team.remove("cara", by="bert", view=before_partition)
    team.remove("dan", by="bert", view=before_partition)
    team.remove("bert", view=before_partition)
    anna, eve = lab.start_team(team, "anna", "eve", options=WEB_UI_OPTIONS)
    ui.sign_in(anna)

    ui.wait_for_text("(1 of 2)", ".void-change")
    repeated, _, report = text_of(ui, ".void-change").partition(" ")
    assert report.startswith("is back in the team")
    ui.assert_accessible_in_all_layouts()
    click(ui, "Repeat", "Repeat")
    (dismissed,) = {"cara", "dan"} - {repeated}
    ui.wait_for_text(f"{dismissed} is back in the team", ".void-change")
    click(ui, "Dismiss")
    ui.wait_for(lambda: not ui.texts(".void-change"), "no more reports")
    assert set(roster_of(anna)) == {"anna", dismissed, "eve", "finn"}

    eve.request("leave_team")
    ui.wait_for_text("eve has asked to leave the team.")
    eve.kill()  # Otherwise her node may or may not still answer Anna's.
    click(ui, "Review and remove", "Continue")
    click(ui, "Go ahead without catching up", "Confirm and remove")
    ui.wait_for(lambda: not ui.texts(".leave-request"), "the request is handled")
    assert set(roster_of(anna)) == {"anna", dismissed, "finn"}


def test_hosted_person_is_told_who_hosts_them_and_cannot_manage_the_team(
    lab: Lab, ui: Browser
) -> None:
    options = (*WEB_UI_OPTIONS, "--irc", "tcp:0")
    (anna,) = lab.start_team(TeamBuilder.of("anna", "bert"), "anna", options=options)
    ui.sign_in(anna)
    click(ui, "People", "Add someone who will use only a browser")
    fill(ui, "Colleague’s name", "Wren 林")
    ui.press(Keys.ENTER)
    ui.wait_for_text("Sign-in link for Wren")
    ui.assert_accessible_in_all_layouts()
    click(ui, "Cancel")
    ui.wait_for_text("you can read them")
    ui.assert_accessible_in_all_layouts()

    ui.sign_in(anna, account="Wren")
    ui.wait_for_text("Your host, anna, can read, write and delete as you")
    ui.wait_for_text("Admins can issue sign-in links for you")
    click(ui, "Got it")
    ui.driver.refresh()
    ui.wait_for_text("Wren", ".sidebar")
    assert not ui.texts(".host-banner")
    click(ui, "Profile menu", "Edit profile")
    fill(ui, "Name", "林 Wren")
    fill(ui, "Nick", "小林")
    ui.assert_accessible_in_all_layouts()
    ui.press(Keys.ENTER)
    ui.wait_for_text("林 Wren", ".sidebar")

    click(ui, "Profile menu", "IRC settings", "Generate a password")
    assert text_of(ui, ".irc-settings code")
    irc_port = anna.status()["frontends"]["irc"].rpartition(":")[2]
    assert ui.texts(".irc-settings dd")[1] == irc_port
    ui.assert_accessible_in_all_layouts()
    close_dialogs(ui)

    click(ui, "People")
    wait_for_row(ui, "林 Wren", "Member via anna")
    ui.wait_for_text("Only admins can invite people.")
    assert not has_control(ui, "Link another device")
    click(ui, "Options for bert")
    assert not has_control(ui, "Remove from team")

    ui.sign_in(anna)
    click(ui, "Lab", "Browser-only people", "Remove", "Remove from team")
    close_dialogs(ui)
    click(ui, "People")
    ui.wait_for(lambda: not row_of(ui, "林 Wren"), "the account is gone")
    lab.wait_for(lambda: not anna.stream("accounts"), "the node has removed it")


def test_members_and_settings_of_private_and_public_rooms_can_be_managed(
    lab: Lab, ui: Browser
) -> None:
    team = TeamBuilder.of("anna", "bert")
    anna, bert = lab.start_team(team, options=WEB_UI_OPTIONS)
    anna.request("create_room", room="leads", private=True)
    anna.request("create_room", room="ops")

    def berts_rank() -> str | None:
        members = anna.request("room", room="&leads")["private"]["members"]
        return next((row["rank"] for row in members if row["nick"] == "bert"), None)

    ui.sign_in(anna)
    click(ui, "leads", "1 member. Show members and settings")
    fill(ui, "Add people", "ber")
    activate(ui, "Let them read earlier messages", "Invite bert")
    ui.wait_for_text("Invited", ".room-member-list")
    anna.request("add_account", account="wren")
    ui.wait_for_text("Connects through anna", ".add-people")
    anna.request("remove_account", account="wren")
    fill(ui, "Topic", "採用")
    ui.press(Keys.ENTER)
    ui.wait_for_text("採用", "main header")
    ui.assert_accessible_in_all_layouts()

    ui.sign_in(bert)
    click(ui, "leads")
    ui.wait_for_text("anna invited you to this private room.")
    ui.assert_accessible_in_all_layouts()
    click(ui, "Join", "2 members. Show members and settings")
    ui.wait_for(
        lambda: "Invited" not in text_of(ui, ".room-member-list"), "Bert joined"
    )
    assert not has_control(ui, "Add people")

    ui.sign_in(anna)
    click(ui, "leads", "2 members. Show members and settings")
    activate(ui, "Options for bert", "Make room admin")
    ui.wait_for_text("Room admin", ".room-member-list")
    assert berts_rank() == "admin"
    activate(ui, "Options for bert", "Remove from room")
    lab.wait_for(lambda: berts_rank() is None, "Bert is removed")
    click(ui, "Leave room", "Leave")
    ui.wait_for(lambda: not ui.texts("dialog"), "the dialogs are closed")

    click(ui, "ops", "1 member. Show members and settings", "Add bert")
    ui.wait_for_text("bert", ".room-member-list")
    click(ui, "Only admins can post")
    lab.wait_for(
        lambda: bert.request("room", room="#ops")["is_restricted"], "restricted"
    )
    ui.assert_accessible_in_all_layouts()
    click(ui, "Archive room", "Archive")
    lab.wait_for(lambda: anna.request("room", room="#ops")["is_archived"], "archived")


def test_moderator_hides_a_message_and_shows_it_again(lab: Lab, ui: Browser) -> None:
    team = TeamBuilder.of("anna", "bert")
    anna, bert = lab.start_team(team, "anna", "bert", options=WEB_UI_OPTIONS)
    bert.say("buy my coins")
    ui.sign_in(anna)
    ui.wait_for_text("buy my coins", ".message")

    ui.click(".message-text")
    click(ui, "More actions")
    click(ui, "Hide for everyone")
    ui.wait_for_text("Hidden by an admin (anna)", ".message")
    ui.assert_accessible()
    lab.wait_for(lambda: bert.history()[-1].get("hidden_by") == "anna", "it is hidden")

    click(ui, "Unhide")
    ui.wait_for_text("buy my coins", ".message")


def assert_harmless(ui: Browser) -> None:
    """Check that hostile text has created no element and reordered nothing."""
    assert not ui.texts("img:not(.logo), [onerror]")
    assert BIDI_OVERRIDE not in ui.driver.execute_script(
        "return document.body.innerText"
    )
    overflowing = """
        const boxes = document.querySelectorAll(".roster, .dialog-body, .sidebar");
        return [...boxes].some((box) => box.scrollWidth > box.clientWidth);
    """
    assert not ui.driver.execute_script(overflowing)


def test_hostile_names_and_messages_stay_text_and_cannot_pose_as_a_colleague(
    lab: Lab, ui: Browser
) -> None:
    device = "<i>laptop"
    team = TeamBuilder("anna", name=MARKUP)
    team.invite("bert")
    team.invite("<b>evil")
    (anna,) = lab.start_team(team, "anna", options=WEB_UI_OPTIONS)
    team.install("<b>evil", lab.home / device)
    evil = lab.start(device, "--tag", f"role={MARKUP}{BIDI_OVERRIDE}", seeds=[anna])
    lab.wait_for_all_alive([anna, evil])
    ui.sign_in(anna)
    assert text_of(ui, ".team-menu") == MARKUP

    with evil.connect() as client:
        client.request("login")
        client.request("join", room="#lobby")
        client.request("nick", name="bert")
        client.request("away", text=MARKUP + BIDI_OVERRIDE + "x" * 100)
        client.request("topic", room="#lobby", text=MARKUP + BIDI_OVERRIDE)
        click(ui, "People")
        ui.wait_for_text("bert\n@<b>evil", ".person-name")
        ui.wait_for_text(f"Away · {MARKUP}\\u202e", ".person-row")
        ui.wait_for_text(device, ".chip")
        assert_harmless(ui)

        client.request("nick", name=MARKUP * 3)
        click(ui, "Options for <b>evil", "Profile and devices")
        ui.wait_for_text(MARKUP * 3, ".person-card")
        assert_harmless(ui)
        close_dialogs(ui)
        click(ui, "3 members. Show members and settings")
        ui.wait_for_text("@<b>evil", ".room-member-list")
        assert_harmless(ui)
        close_dialogs(ui)

    ui.click(".status-pill")
    click(ui, "<b>evil")
    ui.wait_for_text(f"role = {MARKUP}\\u202e", ".device-details")
    assert_harmless(ui)


def test_web_ui_of_a_shared_key_cluster_hides_team_features_and_shows_200_members(
    lab: Lab, ui: Browser
) -> None:
    anna = lab.start("anna", "--open", *WEB_UI_OPTIONS)
    ui.sign_in(anna, wait=False)
    click(ui, "People")
    ui.wait_for_text("This cluster has no invites.")
    assert not has_control(ui, "Link another device")
    close_dialogs(ui)

    ui.click(".status-pill")
    with FakeMember() as others:
        agents = (others.node_state(f"db{number}", OUR_VSN) for number in range(199))
        others.push_pull(anna.address, *agents)
        ui.wait_for_text("of 200", ".ring-center")
        assert len(ui.texts(".ring .dot")) in (100, 101)
        listed = anna.stream("members", names=["db42", "unknown"])
        assert [member["name"] for member in listed] == ["db42"]
        assert len(ui.texts(".device-table tbody tr")) == 20
        fill(ui, "Filter devices", "DB42")
        ui.wait_for(lambda: ui.texts(".device-table bdi") == ["db42"], "one match")


def test_moved_nick_is_announced_in_rooms_and_confirmed_with_one_click(
    lab: Lab, ui: Browser
) -> None:
    (anna,) = lab.start_team(TeamBuilder.of("anna"), options=WEB_UI_OPTIONS)
    ui.sign_in(anna)
    anna.request("add_account", account="finn")
    anna.request("remove_account", account="finn")

    anna.request("say", room="#lobby", text="hello again", nick="finn")

    ui.wait_for_text("The nick finn used to be someone else’s", ".moved-nick")
    ui.wait_for_text("This nick used to be someone else’s", ".message-note")
    assert "used to be someone else's" in anna.run_in_process("history", "lobby").stdout
    assert anna.run_in_process("say", "@finn", "hi").returncode == 1
    ui.assert_accessible()

    click(ui, "Confirm")

    ui.wait_for(lambda: not ui.texts(".moved-nick"), "the banner is gone")
    assert anna.run_in_process("say", "@finn", "hi").returncode == 0


def test_removal_from_a_computer_that_has_reached_nobody_needs_its_own_consent(
    lab: Lab, ui: Browser
) -> None:
    team = TeamBuilder.of("anna", "bert", "cara")
    anna, cara = lab.start_team(team, "anna", "cara", options=WEB_UI_OPTIONS)
    lab.wait_for_nicks([anna], "cara")
    anna.request("create_room", room="&ops", private=True)
    anna.request("invite_to", room="&ops", user="cara")
    cara.kill()
    ui.sign_in(anna)

    click(ui, "ops", "2 members. Show members and settings")
    activate(ui, "Options for cara", "Remove from room")
    ui.wait_for_text("Whatever cara wrote in &ops", "dialog")
    click(ui, "Go ahead")
    ui.wait_for(lambda: "cara" not in text_of(ui, ".room-member-list"), "Cara is out")
    close_dialogs(ui)

    click(ui, "Profile menu", "Link another device")
    ui.wait_for_text("restored from a backup", ".out-of-date")
    assert not anna.stream("invites")
    click(ui, "Go ahead without catching up")
    ui.wait_for_text("gossipchat:", ".invite-code")
    close_dialogs(ui)

    click(ui, "People", "Options for bert", "Remove from team", "Continue")
    ui.wait_for_text("has reached nobody", ".out-of-date")
    ui.wait_for_text("cannot reach", ".consequences")
    ui.assert_accessible_in_all_layouts()
    click(ui, "Confirm and remove")
    assert "bert" in roster_of(anna)

    click(ui, "Go ahead without catching up", "Confirm and remove")
    lab.wait_for(lambda: "bert" not in roster_of(anna), "Bert is removed")
