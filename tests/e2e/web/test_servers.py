"""Add and remove a server in the web UI."""

import socket

import pytest

from testbed.lab import Lab
from testbed.lab.browser import WEB_UI_OPTIONS, open_browsers
from testbed.lab.controls import activate, click, close_dialogs, fill
from testbed.lab.servers import start_server
from testbed.lab.webhooks import add_webhook, post
from testbed.team_builder import TeamBuilder
from tests.e2e.team.hosting import add_hub, run
from tests.e2e.team.phones import open_link

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]


def test_admin_adds_a_server_sees_its_warning_and_removes_it(lab: Lab) -> None:
    (anna,) = lab.start_team(TeamBuilder.of("anna"), options=WEB_UI_OPTIONS)
    with occupy_https_port(lab), open_browsers(anna) as (ui,):
        server = start_server(lab, "hub", "--no-certificate")
        click(ui, "Lab", "Add a server")
        fill(ui, "Server code", server.code()[:-1])
        click(ui, "Add server")
        ui.wait_for_text("mistyped or incomplete", "dialog .error")
        ui.assert_accessible()
        fill(ui, "Server code", server.code())
        click(ui, "Add server")
        ui.wait_for_text("Added the server hub")

        ui.wait_for_text("hub needs attention", ".server-warning-banner")
        activate(ui, "Connected 2 of 2 devices")
        ui.wait_for_text("server", ".device-table .owner + .dim")
        click(ui, "Lab", "Servers")
        ui.wait_for_text(f"Online · {server.address}", "dialog")
        ui.wait_for_text("port 443 is in use", "dialog")
        warnings = [warning["text"] for warning in anna.status()["warnings"]]
        (report,) = [text for text in warnings if "port 443 is in use" in text]
        assert report.startswith("The server hub needs attention. Not at the usual")
        assert report.endswith(" (port_changed).")
        close_dialogs(ui)

        server.kill()
        ui.wait_for_text("The server hub is unreachable", ".banner")
        assert ui.texts(".status-pill.warning") == ["Server unreachable"]
        assert len(ui.texts(".banner")) == 1
        ui.click(".more-banners")
        ui.wait_for_text("hub needs attention", ".banner-list")
        assert "The server hub is unreachable" in ui.texts(".banner")[0]
        click(ui, "Lab", "Servers")
        ui.wait_for_text("Address of a new server", "dialog")
        ui.assert_accessible()
        click(ui, "Remove hub", "Continue")
        ui.wait_for_text("The team loses the server hub", "dialog.roster-change")
        ui.wait_for_text("cannot reach each other", "dialog.roster-change")
        click(ui, "Go ahead without catching up", "Confirm and remove")
        ui.wait_for_text("Your team has no server", "dialog")
        assert not ui.console_errors()


def test_removal_of_a_laptop_can_keep_its_sign_ins_and_revoke_a_webhook(
    lab: Lab,
) -> None:
    team = TeamBuilder.of("anna", "bert", admins=["bert"])
    anna, bert = lab.start_team(team, options=WEB_UI_OPTIONS)
    hub = add_hub(anna, "hub", bert)
    kept = add_webhook(bert, "#ops", "--on=hub", nick="grafana")
    revoked = add_webhook(bert, "#ops", "--on=hub", nick="thief")
    with open_link(run(bert, "phone", "--yes")) as phone, open_browsers(anna) as (ui,):
        click(ui, "People", "Options for bert", "Profile and devices")
        ui.wait_for(lambda: len(ui.texts(".person-devices li")) == 2, "two devices")
        ui.click(".person-devices li:first-child button")
        click(ui, "Remove device", "Continue")
        ui.wait_for_text("bert has no other computer", "dialog.roster-change")
        ui.assert_accessible()
        activate(ui, "Keep the sign-ins", "Revoke thief in #ops")
        click(ui, "Confirm and remove")

        lab.wait_for(lambda: len(hub.stream("members")) == 2, "the server knows")
        lab.wait_for(lambda: post(hub, revoked, {"text": "boo"})[0] == 404)
        assert post(hub, kept, {"text": "firing"}) == (200, "ok")
        assert phone.request("link_computer")["ok"]["code"]
        assert not ui.console_errors()


def occupy_https_port(lab: Lab) -> socket.socket:
    """Keep a server from port 443. If this user cannot bind it, neither can a node."""
    try:
        return socket.create_server((lab.host, 443))
    except PermissionError:
        return socket.socket()
