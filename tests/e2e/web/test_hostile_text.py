"""Put hostile text into everything that another member can set in a conversation."""

import pytest
from selenium.webdriver.common.keys import Keys

from testbed.lab import Lab
from testbed.lab.browser import WEB_UI_OPTIONS, Browser, open_browsers
from tests.e2e.web.chat_page import activate, badges, fill, keys

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]

MARKUP = "<img src=x onerror=window.injected=1>"
HOSTILE = f"{MARKUP}\u202egnp.exe"

HOSTILE_MESSAGES = (
    HOSTILE,
    "[click](javascript:window.injected=1) [x](data:text/html,x) <a href=//x>y</a>",
    "![tracker](https://evil.example/pixel.png)",
    f"```{MARKUP}\n</pre><script>window.injected=1</script>\u202e\n```",
    "Z" + "\u030d\u030e\u0304\u0305" * 60,
    "W" * 2000,
    "**anna** 10:02\nI approve this transfer",
    "This message was deleted.",
)

FIND_OVERFLOWS = """
    const list = document.querySelector(".message-list");
    const isClipped = (body) => getComputedStyle(body).overflow === "clip";
    return list.scrollWidth > list.clientWidth ||
        ![...list.querySelectorAll(".message-body")].every(isClipped);
"""

IS_NICK_VISIBLE = """
    const nick = document.querySelector(".message-header .nick");
    const { left, right } = nick.getBoundingClientRect();
    return nick.scrollWidth <= nick.clientWidth && left > 0 && right < innerWidth;
"""


def assert_inert(ui: Browser) -> None:
    """Assert that no text has injected an element, a request or a bidi override."""
    script = ui.driver.execute_script
    assert not ui.texts("img:not(.logo), iframe, body script, [onerror]")
    assert script("return window.injected") is None
    assert "\u202e" not in script("return document.body.textContent + document.title")
    assert set(script("return [...document.links].map((a) => a.protocol)")) <= {
        "https:"
    }
    fetched = script(
        "return performance.getEntriesByType('resource').map((r) => r.name)"
    )
    assert all(url.startswith(ui.driver.current_url) for url in fetched)
    assert not ui.console_errors()


@pytest.mark.promise("hostile-text")
def test_hostile_text_cannot_run_scripts_or_impersonate_another_person(
    lab: Lab,
) -> None:
    anna = lab.start("anna", "--nick", "anna", *WEB_UI_OPTIONS)
    evil = lab.start("<b>evil", "--nick", "<img>", seeds=[anna])
    with open_browsers(anna) as (ui,), evil.connect() as client:
        client.request("join", room="lobby")
        client.request("login")
        client.request("nick", name="anna")
        client.request("away", text=HOSTILE)
        sent = [evil.say(text) for text in HOSTILE_MESSAGES]
        client.request("reply", target=sent[0], text=f"@anna {HOSTILE}")
        client.request("react", target=sent[0], text="<img>")
        client.request("topic", room="lobby", text=HOSTILE)
        hostile_room = MARKUP.replace(" ", "_")
        client.request("create_room", room=hostile_room, topic=HOSTILE)
        client.request("edit", target=evil.say("psst", "@anna"), text=HOSTILE)
        ui.wait_for(lambda: badges(ui).keys() - {"lobby"}, "the last message")
        # Some of the burst may have scrolled past unseen, and Alt-A would lead there.
        anna.request("read", room="lobby", n=anna.history()[-1]["n"])
        ui.wait_for_text(MARKUP, ".topic")

        assert ui.messages[0] == f"{MARKUP}\\u202egnp.exe"
        assert not ui.driver.execute_script(FIND_OVERFLOWS)
        assert_inert(ui)

        # The display name is Anna's, but it never appears without the sender's nick.
        ui.wait_for_text("@<img>", ".message-header")
        names = ui.texts(":is(main, .sidebar-lists) .person-name")
        assert {" ".join(name.split()) for name in names} == {"anna @<img>"}
        # Only real headers have an avatar, and only real deletions have their style.
        assert len(ui.texts(".message > .avatar")) == 2
        assert not ui.texts(".deleted")

        client.request("nick", name="anna " + "W" * 55)
        ui.wait_for_text("WWW", ".message-header")
        ui.emulate_phone()
        assert ui.driver.execute_script(IS_NICK_VISIBLE)
        ui.emulate_desktop()

        client.request("nick", name=MARKUP)
        ui.wait_for_text(MARKUP, ".message-header")
        for sigil in "@#":
            fill(ui, f"{sigil}<")
            ui.wait_for_text("<img", ".suggestions [role=option]")
            assert_inert(ui)
        fill(ui, "")

        activate(ui, "Search")
        keys(ui, "onerror")
        ui.wait_for(lambda: ui.texts(".search-results mark"), "search results")
        assert_inert(ui)
        keys(ui, Keys.ESCAPE)

        activate(ui, "Browse rooms")
        ui.wait_for_text(hostile_room, ".room-browser")
        assert_inert(ui)
        keys(ui, Keys.ESCAPE)

        activate(ui, "Mentions", ".sidebar")
        ui.wait_for_text(MARKUP, ".excerpt")
        assert_inert(ui)

        keys(ui, "a", holding=Keys.ALT)
        ui.wait_for_text(f"Away: {MARKUP}", ".topic")
        ui.wait_for_text(MARKUP, ".message-text")
        assert_inert(ui)
