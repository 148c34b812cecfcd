"""The status pill, the network panel and their banners, on real nodes."""

import re
from contextlib import closing
from urllib.parse import urlsplit

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from selenium.webdriver.common.keys import Keys

from gossipchat.base.types import NodeName
from gossipchat.chat.storage.engine.database import connect
from gossipchat.chat.storage.engine.marks import set_mark
from gossipchat.cluster.wire.frames import Frame, Want, encode_frame
from gossipchat.cluster.wire.keyring import format_key
from testbed.lab import Lab, NodeProcess
from testbed.lab.browser import WEB_UI_OPTIONS, Browser, open_browsers
from testbed.lab.controls import activate, click, text_of
from testbed.lab.namespaces import NamespaceLab
from testbed.team_builder import TeamBuilder
from tests.e2e.hostile.link import RawLink
from tests.e2e.web.chat_page import open_conversation
from tests.unit.cluster.replication.builders import batches_frame, have, make_batches

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]

CLUSTER_KEY = bytes(range(32))


def device_row(ui: Browser, name: str) -> str:
    """Return the table row of the device with this name."""
    rows = [row.split() for row in ui.texts(".device-table tbody tr")]
    return next((" ".join(row) for row in rows if name in row), "")


def wait_for_device(ui: Browser, name: str, words: str) -> None:
    ui.wait_for(lambda: words in device_row(ui, name), f"{name} shows {words!r}")


def test_team_without_a_server_sees_calmly_who_went_offline_and_lacks_a_message(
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
        wait_for_device(ui, "desk", "anna desk")
        ui.wait_for(lambda: "relayed" not in device_row(ui, "desk"), "it has a link")
        assert len(ui.texts(".ring-device")) == 4
        ui.press(Keys.ESCAPE)
        ui.wait_for(lambda: ui.texts(".status-pill:focus"), "the focus has returned")
        ui.say("before")
        ui.wait_for_text("Delivered", ".delivery")

        wired.partition(["anna", "desk"], ["bert", "cleo"])
        ui.wait_for_text("2 went offline", ".status-pill")
        assert not ui.texts(".warning-banner, .status-pill.warning")
        ui.say("during")
        ui.wait_for_text("2 of 4", ".delivery")
        ui.open()
        click(ui, "2 of 4")
        assert "during" in text_of(ui, ".message-preview")
        wait_for_device(ui, "desk", "Delivered")
        wait_for_device(ui, "bert", "Offline Waiting")
        rows = ui.texts(".device-table tbody tr")
        assert ["Since" in row for row in rows] == [True, True, False, False]
        assert {"bert", "cleo"} <= {*ui.texts(".ring-device .owner")}
        ui.wait_for_text("cleo went offline", ".listed-warning")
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
        open_conversation(ui, "cleo")
        ui.say("direct")
        ui.wait_for_text("Delivered", ".delivery")
        click(ui, "People")
        ui.wait_for_text("Last seen", ".device-status")
        assert not ui.console_errors()


def test_device_is_called_relayed_only_while_its_relay_works(lab: Lab) -> None:
    team = TeamBuilder.of("anna", "bert")
    (anna,) = lab.start_team(team, "anna")
    team.install("bert", lab.home / "bert")
    bert = lab.start("bert", "--reachable", "no", *WEB_UI_OPTIONS, seeds=[anna])

    with open_browsers(bert) as (ui,):
        ui.click(".status-pill")
        wait_for_device(ui, "bert", "relayed")
        anna.kill()
        wait_for_device(ui, "anna", "Offline")
        assert "relay" not in text_of(ui, ".device-table") + text_of(ui, ".ring")


def test_web_ui_shows_delivery_and_backfill_progress_until_each_is_complete(
    lab: Lab,
) -> None:
    lab.install_key(format_key(CLUSTER_KEY), "anna", "bert")
    anna = lab.start("anna", "--nick", "anna", *WEB_UI_OPTIONS)
    bert = lab.start("bert", "--nick", "bert", seeds=[anna])
    with open_browsers(anna) as (ui,):
        deliver_across_a_restart(ui, bert)
        backfill_from_a_slow_neighbor(ui)
        assert not ui.console_errors()


def test_banner_names_the_person_whose_messages_are_paused(lab: Lab) -> None:
    team = TeamBuilder.of("anna", "bert")
    allowance = lab.config_option("replication.allowance_bytes = 600_000")
    anna, bert = lab.start_team(team, options=(*WEB_UI_OPTIONS, *allowance))

    with open_browsers(anna) as (ui,):
        for _ in range(3):
            bert.say("x" * 20_000)

        ui.wait_for(lambda: ui.texts(".messages-refused-banner"), "the banner")
        assert (
            "messages from bert are paused" in ui.texts(".messages-refused-banner")[0]
        )
        assert not ui.console_errors()


def deliver_across_a_restart(ui: Browser, bert: NodeProcess) -> None:
    """
    Check the delivery status of messages sent before and after the node restarts.

    The node is made to begin a new feed, because a receipt covers only one.
    """
    anna = ui.node
    bert.say("hello")
    ui.wait_for_text("hello", ".message-text")
    bert.kill()
    ui.say("before the restart")
    ui.wait_for_text("1 of 2", ".delivery")

    # The page can only reconnect to the same port.
    anna.options = (*anna.options[:-1], f"tcp:{urlsplit(ui.url).port}")
    anna.kill()
    with closing(connect(anna.data_dir / "gossipchat.db")) as database:
        set_mark(database, "written", 0)
    anna.restart()
    ui.say("after the restart")
    # The restarted node cannot know who had confirmed the first message.
    hedged = '.delivery[title*="at least"]'
    ui.wait_for(lambda: ui.texts(hedged), "the first status has been updated")
    ui.wait_for(lambda: len(ui.texts(".delivery")) == 2, "two delivery statuses")

    bert.restart()
    ui.wait_for(lambda: ui.texts(".delivery") == ["Delivered"], "both are delivered")


def backfill_from_a_slow_neighbor(ui: Browser) -> None:
    """Check the progress display while a neighbor slowly sends 2,000 entries."""
    node = ui.node
    batches = make_batches(1, 1000, entries=2)
    received: list[Frame] = []
    with RawLink(
        node.socket_address,
        identity=Ed25519PrivateKey.generate(),
        name=NodeName("slow"),
        cluster_key=CLUSTER_KEY,
        on_frame=received.append,
    ) as link:

        def send_and_read_status() -> str:
            link.send(encode_frame(batches_frame(batches.pop(0))))
            return node.run_in_process("status").stdout

        link.send(encode_frame(have(1, 2000)))
        link.wait_until(lambda: any(isinstance(frame, Want) for frame in received))
        assert node.status()["behind"]
        assert node.status()["backfill"] is None

        link.send(encode_frame(batches_frame(*batches[-32:])))
        row = re.compile(r"catching up  \d+% \(\d+ of about \d+ entries\)")
        ui.wait_for(lambda: row.search(send_and_read_status()), "a row in the status")
        backfill = node.status()["backfill"]
        assert 0 < backfill["received"] <= 2000 - backfill["remaining"]
        ui.wait_for(
            lambda: send_and_read_status() and "%" in ui.texts(".backfill-banner")[0],
            "the banner",
        )
        ui.assert_accessible()

        link.send(b"".join(encode_frame(batches_frame(batch)) for batch in batches))
        ui.wait_for(lambda: not node.status()["behind"], "all entries have arrived")
        ui.wait_for(lambda: not ui.texts(".backfill-banner"), "the banner is gone")
