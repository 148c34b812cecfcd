"""On a phone, only the user's own input may read an alert or close its notification."""

import pytest

from testbed.lab import Lab
from testbed.lab.browser import WEB_UI_OPTIONS, open_browsers
from testbed.lab.webhooks import add_webhook, post
from testbed.team_builder import TeamBuilder
from tests.e2e.web.chat_page import activate, open_conversation

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]

FAKE_TRAY = """
    window.tray = new Map();
    window.Notification = class {
        static permission = "granted";
        constructor(title, options) {
            Object.assign(this, options);
            tray.set(this.body, this);
        }
        close() {
            tray.delete(this.body);
        }
    };
"""
"""A headless browser shows no notifications that could be selected."""

RECORD_REPORTS = """
    window.reported = new Set();
    const { send } = WebSocket.prototype;
    WebSocket.prototype.send = function (text) {
        if (JSON.parse(text).is_hidden) reported.add("hidden");
        for (const n of JSON.parse(text).seen ?? []) reported.add(n);
        send.call(this, text);
    };
"""

SET_FOCUS = """
    document.hasFocus = () => arguments[0];
    dispatchEvent(new Event(arguments[0] ? "focus" : "blur"));
"""

PASS_A_MINUTE = "const { now } = Date; Date.now = () => now() + 60_000;"


def test_alert_on_a_phone_outlasts_everything_but_input_in_its_room(lab: Lab) -> None:
    (anna,) = lab.start_team(TeamBuilder.of("anna"), options=WEB_UI_OPTIONS)
    anna.request("create_room", room="ops")
    urls = {room: add_webhook(anna, f"#{room}") for room in ("lobby", "ops")}

    def alert(room: str, text: str) -> None:
        assert post(anna, urls[room], {"text": f"<@anna> {text}"})[0] == 200

    def unread_rooms() -> set[str]:
        return {room for room in urls if anna.stream("unread", room=room)}

    with open_browsers(anna) as (ui,):
        run = ui.driver.execute_script

        def tray() -> set[str]:
            return set(run("return [...tray.keys()]"))

        def wait_until_reported(room: str) -> None:
            (message,) = lab.wait_for(lambda: anna.stream("unread", room=room))
            script = "return reported.has(arguments[0])"
            ui.wait_for(lambda: run(script, message["n"]), "the page has shown it")

        run("localStorage.setItem('preference notifications', '\"on\"')")
        ui.driver.execute_cdp_cmd(
            "Page.addScriptToEvaluateOnNewDocument", {"source": FAKE_TRAY}
        )
        ui.emulate_phone()
        ui.open()
        run(RECORD_REPORTS)
        activate(ui, "Back")
        open_conversation(ui, "lobby")

        run(SET_FOCUS, False)
        ui.wait_for(lambda: run("return reported.has('hidden')"), "the node is told")
        run(PASS_A_MINUTE)
        alert("lobby", "first")
        ui.wait_for(lambda: tray() == {"@anna first"}, "the first notification")
        alert("ops", "second")
        ui.wait_for(lambda: "@anna second" in tray(), "the second notification")
        ui.wait_for(lambda: ui.texts(".unread-elsewhere") == ["1"], "#ops is counted")

        # Selecting a notification first brings up the page as it was left.
        run(SET_FOCUS, True)
        wait_until_reported("lobby")
        assert "@anna first" in tray()
        run("tray.get('@anna second').onclick()")
        lab.wait_for(lambda: "ops" not in unread_rooms(), "the selected alert is read")
        ui.wait_for(lambda: "@anna second" not in tray(), "its notification is closed")
        assert unread_rooms() == {"lobby"}
        assert tray() == {"@anna first"}

        alert("ops", "third")
        wait_until_reported("ops")
        run("history.back()")
        lab.wait_for(lambda: unread_rooms() == {"lobby"}, "the back gesture reads it")

        assert "@anna first" in tray()
        anna.request("read_all")
        ui.wait_for(lambda: not tray(), "reading elsewhere closes the notification")
        assert not ui.console_errors()
