"""The status pill, the network panel and the partition banner, on real nodes."""

import pytest
from selenium.webdriver.common.keys import Keys

from tests.e2e.harness.browser import WEB_UI_OPTIONS, Browser, open_browsers
from tests.e2e.harness.controls import activate, click, text_of
from tests.e2e.harness.namespaces import NamespaceLab
from tests.teams import TeamBuilder

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]


def device_row(ui: Browser, name: str) -> str:
    """Return the table row of the device with this name."""
    rows = [row.split() for row in ui.texts(".device-table tbody tr")]
    return next((" ".join(row) for row in rows if name in row), "")


def wait_for_device(ui: Browser, name: str, words: str) -> None:
    ui.wait_for(lambda: words in device_row(ui, name), f"{name} shows {words!r}")


def test_partition_shows_one_banner_but_a_closed_laptop_is_just_offline(
    wired: NamespaceLab,
) -> None:
    """Anna has a second device, which accepts no connections."""
    team = TeamBuilder.of("anna", "bert", "cleo")
    team.link("desk", to="anna")
    anna, bert, cleo = wired.start_team(
        team, "anna", "bert", "cleo", options=WEB_UI_OPTIONS
    )
    team.install("desk", wired.home / "desk")
    desk = wired.start("desk", "--reachable", "no", seeds=[anna])

    with open_browsers(anna) as (ui,):
        ui.wait_for_text("Connected 4 of 4 devices", ".status-pill")
        activate(ui, "Connected 4 of 4 devices")
        wait_for_device(ui, "desk", "anna desk relayed")
        assert len(ui.texts(".ring-device")) == 4
        ui.press(Keys.ESCAPE)
        ui.wait_for(lambda: ui.texts(".status-pill:focus"), "the focus has returned")
        ui.say("before")
        ui.wait_for_text("Delivered", ".delivery")

        wired.partition(["anna", "desk"], ["bert", "cleo"])
        ui.wait_for_text("2 unreachable", ".status-pill")
        (banner,) = ui.texts(".banner")
        assert banner.startswith("Lost contact with bert and cleo at ")
        ui.say("during")
        ui.wait_for_text("2 of 4", ".delivery")
        ui.open()
        click(ui, "2 of 4")
        assert "during" in text_of(ui, ".message-preview")
        wait_for_device(ui, "desk", "Delivered")
        wait_for_device(ui, "bert", "Unreachable Waiting")
        ui.assert_accessible_in_all_layouts()

        wired.heal()
        ui.wait_for_text("4 of 4\ndevices have it", ".ring-center")
        ui.wait_for_text("Connected 4 of 4 devices", ".status-pill")
        assert not ui.texts(".banner")
        wired.wait_for_all_alive([anna, bert, cleo, desk])

        cleo.freeze()
        wait_for_device(ui, "cleo", "Offline")
        assert text_of(ui, ".status-pill") == "Connected 3 of 4 devices"
        assert not ui.texts(".banner")
        cleo.thaw()
        wired.wait_for_all_alive([anna, bert, cleo, desk])

        bert.leave()
        wait_for_device(ui, "bert", "Offline")
        ui.say("after")
        ui.wait_for_text("3 of 4", ".delivery")
        assert ui.messages == ["before", "during", "after"]
        assert not ui.console_errors()
