"""End-to-end tests of the web UI, with real browsers and real nodes."""

from functools import partial

import pytest
from selenium.webdriver.common.keys import Keys

from gossipchat.wire.memberlist import OUR_VSN
from tests.e2e.harness import Lab, NodeProcess
from tests.e2e.harness.browser import (
    WEB_UI_OPTIONS,
    Browser,
    open_browsers,
    sign_in_link,
    wait_for_all_browsers,
)
from tests.e2e.harness.namespaces import OPEN, NamespaceLab
from tests.interop.fake_member import FakeMember

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]

FIXED_WEB_PORT = ("--web", "tcp:8080")
"""Keeps a node's URL stable across restarts. Each node has its own namespace."""

XSS_PAYLOAD = "<img src=x onerror=document.title='injected'>"
BIDI_SPOOF = "\u202egnp.exe"


def wait_until_all_online(browsers: list[Browser]) -> None:
    """Wait until every browser reports a healthy cluster that is fully synced."""
    expected = f"{len(browsers)} online"
    wait_for_all_browsers(browsers, lambda ui: ui.status_text == expected, expected)


def test_web_ui_reports_crash_freeze_and_partition_and_histories_converge(
    wired: NamespaceLab,
) -> None:
    """
    Three people keep chatting through a crash, a frozen node and a partition. Their
    histories converge, and no message is lost.
    """
    anna, ben, cleo = nodes = wired.cluster(
        "anna", "ben", "cleo", options=OPEN + FIXED_WEB_PORT
    )
    with open_browsers(*nodes) as (anna_ui, ben_ui, cleo_ui):
        browsers = [anna_ui, ben_ui, cleo_ui]
        for ui in browsers:
            ui.say(f"hello from {ui.node.name}")
        wait_for_all_browsers(
            browsers, lambda ui: len(ui.messages) == 3, "three messages"
        )
        wait_for_all_browsers(
            browsers, lambda ui: ui.texts(".got.all"), "full delivery"
        )

        cleo.kill()
        others = (anna_ui, ben_ui)
        wait_for_all_browsers(
            others, lambda ui: "cleo is offline" in ui.status_text, "cleo is offline"
        )
        cleo_ui.wait_for(
            lambda: "Reconnecting" in cleo_ui.status_text, "the reconnect notice"
        )
        cleo_ui.say("sent while my node was down")
        cleo.restart()
        wait_until_all_online(browsers)
        wait_for_all_browsers(
            browsers,
            lambda ui: len(ui.messages) == 4,
            "the queued message arrives once",
        )

        ben.freeze()
        anna_ui.wait_for(
            lambda: "ben not responding" in anna_ui.status_text, "ben is suspected"
        )
        ben_ui.wait_for(
            lambda: "not responding" in ben_ui.status_text, "the freeze is noticed"
        )
        ben.thaw()
        wait_until_all_online(browsers)

        wired.partition(["anna", "ben"], ["cleo"])
        anna_ui.wait_for(
            lambda: "cleo unreachable" in anna_ui.status_text, "cleo is unreachable"
        )
        cleo_ui.wait_for(
            lambda: "No one else online" in cleo_ui.status_text, "cleo is isolated"
        )
        anna_ui.say("can you hear me?")
        anna_ui.wait_for(lambda: "2/3" in anna_ui.texts(".got"), "a 2/3 receipt")
        anna_ui.open()
        anna_ui.wait_for(
            lambda: "2/3" in anna_ui.texts(".got"), "the receipt after a reload"
        )
        anna_ui.wait_for(
            lambda: len(anna_ui.texts("td [role=img]")) == 2,
            "check marks in the member list",
        )
        cleo_ui.say("nobody here")
        wired.heal()
        wait_until_all_online(browsers)
        wait_for_all_browsers(
            browsers, lambda ui: len(ui.messages) == 6, "all six messages"
        )
        assert anna_ui.messages == ben_ui.messages == cleo_ui.messages == anna.texts()
        assert not [error for ui in browsers for error in ui.console_errors()]


def test_untrusted_input_is_always_rendered_as_plain_text(lab: Lab) -> None:
    """HTML is injected into messages, nicks, room names, topics, tags and more."""
    anna = lab.start("anna", "--nick", "anna", *WEB_UI_OPTIONS)
    evil = lab.start("<b>evil", "--tag", f"role={XSS_PAYLOAD}", seeds=[anna])
    lab.wait_for_all_alive([anna, evil])
    hostile_texts = [
        XSS_PAYLOAD,
        f"{BIDI_SPOOF} javascript:alert(1) https://a.example/{XSS_PAYLOAD}",
    ]
    evil.run_json("topic", "lobby", XSS_PAYLOAD)
    for text in hostile_texts:
        evil.run_json("say", "lobby", text, "--nick", "<b>bold</b>")
    evil.run_json("say", f"#{XSS_PAYLOAD.replace(' ', '_')}", "x")
    with open_browsers(anna) as (ui,):
        ui.wait_for(lambda: len(ui.messages) == 3, "all messages")
        ui.wait_for(lambda: len(ui.texts(".cluster tr")) == 2, "both members")
        ui.wait_for(lambda: len(ui.texts(".rooms li")) >= 3, "the room list")
        assert ui.messages[1] == XSS_PAYLOAD
        assert ui.messages[2].startswith("\\u202egnp.exe javascript:alert(1)")
        assert ui.texts(".nick")[1:] == ["<b>bold</b>"] * 2
        ui.click(".cluster tr:last-child button")
        ui.wait_for(
            lambda: XSS_PAYLOAD in ui.texts(".cluster p.soft")[0], "the member's tag"
        )
        with evil.connect() as client:
            client.request("login", nick="<img>")
            client.request("nick", name=XSS_PAYLOAD)
            client.request("away", text=XSS_PAYLOAD + BIDI_SPOOF)
            message_id = client.request("say", room="@anna", text="psst")["id"]
            client.request("edit", target=message_id, text=XSS_PAYLOAD + BIDI_SPOOF)
            client.request("react", target=message_id, text="<img>")
            ui.wait_for(lambda: ui.texts(".rooms .hot"), "an unread direct message")
            ui.press(Keys.ALT, "a")
            ui.wait_for(lambda: ui.texts(".reactions") == ["<img> 1"], "the reaction")
            ui.wait_for(lambda: XSS_PAYLOAD in ui.messages[0], "the edit")
            ui.wait_for(
                lambda: XSS_PAYLOAD in ui.texts(".about")[0], "the away message"
            )
            assert "\u202e" not in ui.texts("body")[0]
            assert not ui.texts("img")
        ui.say("/join lobby")
        ui.wait_for(lambda: len(ui.messages) == 3, "the lobby again")
        ui.click(".find")
        ui.type(".finder input", "onerror")
        ui.wait_for(lambda: ui.texts(".finder small"), "search results")
        assert not ui.texts("img, iframe, .log b, [onerror]")
        links = "return [...document.links].map((link) => link.protocol)"
        assert set(ui.driver.execute_script(links)) == {"https:"}
        fetched = "return performance.getEntriesByType('resource').map((r) => r.name)"
        for url in ui.driver.execute_script(fetched):
            assert url.startswith(ui.driver.current_url)
        assert "injected" not in ui.driver.title
        assert not ui.console_errors()


def test_query_command_opens_a_direct_message_conversation(lab: Lab) -> None:
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    with open_browsers(anna) as (ui,), anna.connect() as client:
        client.request("login", nick="ben")
        ui.say("/query ben")
        ui.wait_for(lambda: "ben" in ui.driver.title, "the conversation")
        ui.say("psst")
        lab.wait_for(lambda: anna.run_json("history", "@ben"), "the direct message")


def test_web_ui_state_survives_a_reload(lab: Lab) -> None:
    """The draft, the open room and the read position are all restored."""
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    with open_browsers(anna) as (ui,), anna.connect() as client:

        def has_read_mark() -> bool:
            conversations = client.stream("conversations")
            return "#garden" in [row["name"] for row in conversations if row["read"]]

        ui.say("/join garden")
        ui.wait_for(lambda: "#garden" in ui.driver.title, "#garden is open")
        ui.say("seen")
        ui.wait_for(lambda: ui.messages == ["seen"], "the message")
        ui.wait_for(has_read_mark, "the node stores the read mark")
        ui.composer.send_keys("half a thou")
        ui.driver.get("about:blank")
        anna.run_json("say", "garden", "new to you", "--nick", "ben")
        ui.open()
        ui.wait_for(lambda: ui.messages == ["seen", "new to you"], "both messages")
        ui.wait_for(lambda: ui.texts("li.new"), "the unread divider")
        assert ui.composer.get_attribute("value") == "half a thou"


def test_resizing_the_window_keeps_the_latest_message_in_view(lab: Lab) -> None:
    """Rotating a phone rewraps the messages, which is not the user scrolling up."""
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    with anna.connect() as client:
        for n in range(20):
            client.request("say", room="lobby", text=f"message {n} " * 30)
    with open_browsers(anna) as (ui,):
        ui.wait_for(lambda: len(ui.messages) == 20, "the messages")
        find_log = "const log = document.querySelector('.log');"
        # The browser can report a scroll before it reports the new size.
        resize = "log.style.width = '450px'; log.dispatchEvent(new Event('scroll'))"
        is_at_end = "return log.scrollHeight - log.scrollTop - log.clientHeight < 2"

        ui.driver.execute_script(find_log + resize)

        ui.wait_for(
            lambda: ui.driver.execute_script(find_log + is_at_end), "the last message"
        )


def test_long_history_can_be_scrolled_and_searched(lab: Lab) -> None:
    """Loading older messages keeps the scroll position, with no gaps or duplicates."""
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    with anna.connect() as client:
        for n in range(600):
            client.request(
                "say", room="lobby", text=f"message {n}", nick=f"user{n % 40}"
            )
    with open_browsers(anna) as (ui,):
        ui.wait_for(
            lambda: ui.messages and ui.messages[-1] == "message 599",
            "the latest messages",
        )
        scroll_to_top = "document.querySelector('.log').scrollTop = 0"
        mark_first = "window.first = document.querySelector('.line')"
        get_position = "return first.getBoundingClientRect().top"
        initial_count = len(ui.messages)
        before = ui.driver.execute_script(
            f"{scroll_to_top}; {mark_first}; {get_position}"
        )
        ui.wait_for(lambda: len(ui.messages) > initial_count, "older messages")
        assert ui.driver.execute_script(get_position) == pytest.approx(before, abs=2)

        def reached_the_top() -> bool:
            ui.driver.execute_script(scroll_to_top)
            numbers = [int(row.split()[1]) for row in ui.messages]
            assert numbers == list(range(numbers[0], numbers[0] + len(numbers)))
            return numbers[0] == 0

        ui.wait_for(reached_the_top, "the oldest message")
        ui.click("button.below")
        ui.wait_for(
            lambda: ui.messages[-1] == "message 599", "the latest messages again"
        )
        ui.say("/search message 123")
        ui.wait_for(lambda: ui.texts(".finder li"), "a search result")
        ui.type(".finder input", "\n")
        ui.wait_for(lambda: ui.texts("li.found"), "the highlighted message")
        assert "message 123" in ui.texts("li.found")[0]


def test_muting_a_spammer_reveals_the_other_messages(
    lab: Lab,
) -> None:
    """
    The spammer sends more messages than the web UI keeps in memory for one room.

    The test also checks that dropping a file on the page shows a notice.
    """
    anna = lab.start(
        "anna", *WEB_UI_OPTIONS, *lab.config_option("[chat]\nsay_burst = 1000")
    )
    anna.say("before")
    with anna.connect() as client:
        for _ in range(450):
            client.request("say", room="lobby", text="spam", nick="mallory")
    anna.say("after")
    with open_browsers(anna) as (ui,):
        ui.wait_for(lambda: "spam" in ui.messages, "the flood")
        ui.say("/mute @mallory")
        ui.wait_for(lambda: ui.messages == ["before", "after"], "the flood is hidden")
        ui.driver.execute_script("""
            const dataTransfer = new DataTransfer();
            dataTransfer.items.add(new File(["x"], "notes.txt"));
            dispatchEvent(new DragEvent("drop", { dataTransfer }));
        """)
        ui.wait_for(
            lambda: "File sharing isn't supported" in ui.texts(".problem")[0],
            "the notice",
        )


def test_cluster_panel_draws_and_filters_a_hundred_members(lab: Lab) -> None:
    """The diagram shows every member, but the list shows at most twelve."""
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    with open_browsers(anna) as (ui,), FakeMember() as others:
        others.push_pull(
            anna.address, *(others.node_state(f"db{n}", OUR_VSN) for n in range(99))
        )
        ui.wait_for(lambda: len(ui.texts("svg .dot")) == 100, "100 dots")
        assert len(ui.texts(".cluster tr")) <= 12
        ui.type(".cluster input", "DB42")
        ui.wait_for(lambda: ui.texts(".cluster tr bdi") == ["db42"], "one match")
        assert not ui.console_errors()


def test_message_actions_work_with_the_keyboard_alone(lab: Lab) -> None:
    """
    A message is edited, reacted to and deleted without using the mouse.

    The test also checks that an invalid /join creates no room, and returns to the
    composer.
    """
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    with open_browsers(anna) as (ui,):
        ui.say("helo")
        ui.wait_for(lambda: ui.texts(".more"), "the message is sent")
        ui.press(Keys.UP, Keys.BACKSPACE, "lo", Keys.ENTER)
        ui.wait_for(lambda: ui.messages == ["hello"], "the edit")
        ui.wait_for(lambda: ui.texts(".chat .send") == ["Send"], "editing has ended")
        ui.press(Keys.SHIFT, Keys.TAB)
        for selector in (".menu :focus", ".reactions", ".menu :focus"):
            ui.press(Keys.ENTER)
            ui.wait_for(partial(ui.texts, selector), f"{selector} appears")
        ui.press(Keys.TAB * 8, Keys.ENTER)
        ui.wait_for(
            lambda: ui.messages == ["This message was deleted."], "the deletion"
        )
        ui.say("/join a,b")
        ui.wait_for(
            lambda: ui.texts(".problem") and "#lobby" in ui.driver.title, "an error"
        )
        assert ui.texts(".rooms bdi") == ["#lobby"]
        assert ui.composer.get_attribute("value") == "/join a,b"
        assert not ui.console_errors()


def test_phone_signs_in_over_https_and_is_signed_out_from_the_laptop(
    wired: NamespaceLab,
) -> None:
    """
    Both sessions survive a restart of the node. A message that arrives while another
    tab covers the phone's chat must stay unread.
    """
    wired.add_default_route("anna")
    web = ("--web", "tcp:8080:interface=0.0.0.0")
    anna = wired.start("anna", "--nick", "anna", *OPEN, *web)
    accept_certificate = ("--ignore-certificate-errors",)
    with open_browsers(anna, anna, arguments=accept_certificate, sign_in=False) as uis:
        laptop, phone = uis
        phone.resize(360, 640)
        phone.driver.get(f"http://{wired.host_of('anna')}:8080/")
        phone.wait_for_text("gossipchat web --link")
        assert phone.driver.current_url.startswith("https://")

        phone.driver.get(sign_in_link(anna))
        phone.wait_until_loaded()
        phone.say("x" * 200)
        phone.wait_for(lambda: phone.texts(".more"), "the message is sent")
        assert phone.driver.execute_script("return document.body.scrollWidth") == 360
        phone.click(".tabs button:nth-child(2)")
        phone.wait_for(lambda: phone.texts(".show-rooms"), "the Rooms tab")
        anna.run_json("say", "lobby", "anna: look", "--nick", "ben")
        phone.wait_for(lambda: phone.texts(".hot") == ["1"], "an unread mention")

        laptop.sign_in()
        anna.stop()
        anna.restart()
        anna.say("back again")
        wait_for_all_browsers(uis, lambda ui: "back again" in ui.messages, "news")

        laptop.click(".self")
        laptop.wait_for(lambda: len(laptop.texts(".sessions li")) == 2, "two sessions")
        laptop.click_button("Sign out")
        phone.wait_for_text("You have been signed out")
        assert phone.driver.execute_script("return localStorage.length") == 0
        laptop.wait_for(lambda: len(laptop.texts(".sessions li")) == 1, "one session")
        assert "this browser" in laptop.texts(".sessions li")[0]


def test_colleague_gets_an_account_and_loses_access_when_it_is_removed(
    lab: Lab,
) -> None:
    anna = lab.start("anna", "--nick", "anna", "--irc", "tcp:0", *WEB_UI_OPTIONS)
    anna.run_json("say", "@anna", "for the owner only", "--nick", "bot")
    with open_browsers(anna, anna, sign_in=False) as (owner, cara):
        owner.sign_in()
        owner.click(".self")
        owner.type("[name=handle]", "cara\n")
        owner.wait_for_text("Send this link to cara")
        link_field = owner.driver.find_element("css selector", "input[readonly]")
        cara.driver.get(str(link_field.get_property("value")))
        cara.wait_for_text("anna runs this node and can read your messages")
        cara.say("/search owner")
        cara.wait_for_text("0 messages found")
        cara.press(Keys.ESCAPE)

        cara.click_button("cara ▾")
        cara.click_button("Generate a password")
        cara.wait_for(lambda: cara.texts(".irc code"), "the IRC password")
        irc_port = anna.status()["frontends"]["irc"].rpartition(":")[2]
        assert cara.texts(".irc dd")[1] == irc_port
        assert not cara.texts(".accounts")

        owner.click_button("Remove")
        owner.driver.switch_to.alert.accept()
        cara.wait_for_text("You have been signed out")
        assert not owner.console_errors() + cara.console_errors()


def test_formatting_and_links_are_rendered_from_the_nodes_spans(lab: Lab) -> None:
    """IRC's control codes do not break a mention or a search."""
    anna = lab.start("anna", "--nick", "anna", *WEB_UI_OPTIONS)
    texts = (
        "\x02anna\x02: \x0304deploy\x03 \x02now",
        "```sh\nmake  *all*\n```\n> quoted\n\n1. one\n2. `two`",
        "请看https://a.example/x。 (https://b.example/y_(z)), «https://c.example/»",
        "[https://bank.example](https://evil.example/)",
    )
    with anna.connect() as client:
        for text in texts:
            client.request("say", room="#lobby", text=text, nick="ben")
    with open_browsers(anna) as (ui,):
        ui.wait_for(lambda: len(ui.messages) == len(texts), "all messages")
        assert ui.texts(".call .text") == ["anna: deploy now"]
        assert ui.texts(".text strong") == ["anna", "now"]
        assert ui.texts(".text pre") == ["make  *all*"]
        assert ui.texts(".text blockquote, .text li") == ["quoted", "one", "two"]
        links = ui.driver.execute_script("return [...document.links].map(String)")
        assert links[:3] == [
            "https://a.example/x",
            "https://b.example/y_(z)",
            "https://c.example/",
        ]
        assert "https://evil.example/" in ui.messages[3]

        ui.say("/search deplo from:ben")
        ui.wait_for(lambda: ui.texts(".finder mark"), "a marked match")
        ui.press(Keys.ESCAPE)
        ui.wait_for(lambda: not ui.texts("dialog"), "the search is closed")
        ui.press("thanks", Keys.ENTER)
        ui.wait_for(lambda: ui.messages[-1] == "thanks", "typing works again")
        assert not ui.console_errors()


def test_two_tabs_follow_deletions_edits_mutes_and_renames(lab: Lab) -> None:
    """The badge of a mention goes away with the mention, however that happens."""
    anna = lab.start("anna", "--nick", "anna", *WEB_UI_OPTIONS)
    with open_browsers(anna, anna) as tabs, anna.connect() as ben:
        first = tabs[0]

        def wait_for_badges(*badges: str) -> None:
            wait_for_all_browsers(
                tabs, lambda ui: ui.texts(".hot") == list(badges), f"badges {badges}"
            )

        def mention() -> str:
            sent = ben.request("say", room="#ops", text="anna: look")
            wait_for_badges("1")
            return str(sent["id"])

        ben.request("login", nick="ben")
        ben.request("say", room="#lobby", text="hello")
        ben.request("redact", target=mention())
        wait_for_badges()
        edited = mention()
        ben.request("edit", target=edited, text="never mind")
        wait_for_badges()
        ben.request("redact", target=edited)

        mention()
        first.say("/mute @ben")
        wait_for_badges()
        wait_for_all_browsers(tabs, lambda ui: not ui.messages, "ben is hidden")
        ben.request("nick", nick="benno")
        first.say("/unmute @benno")
        wait_for_badges("1")
        ben.request("nick", nick="bennet")
        wait_for_all_browsers(
            tabs, lambda ui: ui.texts(".line .nick") == ["bennet"], "the new nick"
        )

        ben.request("logout")
        first.wait_for_text("bennet\noffline", ".rooms li")
        first.press(Keys.ALT, "a")
        wait_for_badges()
        first.say("/archive")
        wait_for_all_browsers(
            tabs, lambda ui: "#ops" not in ui.texts(".rooms bdi"), "#ops is archived"
        )


class DefaultOptionsNode(NodeProcess):
    """A node with default options, except for its data directory and disabled IRC."""

    def command(self) -> tuple[str, ...]:
        return ("gossipchat", "node", "--data", str(self.data_dir), "--irc", "none")


def test_second_device_joins_with_an_invite_code(wired: NamespaceLab) -> None:
    """Both nodes start unconfigured, and the whole setup happens in the web UI."""
    for name in ("first", "second"):
        wired.add_default_route(name)
        node = DefaultOptionsNode(wired, name, ())
        wired.nodes.append(node)
        node.launch()
        node.wait_until_up()
    with open_browsers(*wired.nodes) as (first, second):
        for ui in (first, second):
            ui.type("header .send", Keys.ENTER)
        code_field = "dialog input[readonly]"
        first.wait_for(
            lambda: "network" in first.texts("dialog")[0],
            "the offer to allow connections",
        )
        first.click("dialog p + button")
        first.wait_for(lambda: first.texts(code_field), "the invite code")
        code_input = first.driver.find_element("css selector", code_field)
        second.type("dialog [name=line]", f"{code_input.get_property('value')}\n")
        both = [first, second]
        wait_until_all_online(both)
        second.say("hello")
        first.wait_for(lambda: first.messages == ["hello"], "the first message")

        # Direct messages must work even though both users have the same login name.
        first.press(Keys.ESCAPE)
        second.wait_for(
            lambda: len(second.texts(".rooms li")) == 2, "the other user is listed"
        )
        second.click(".rooms ul:last-of-type button")
        second.wait_for(lambda: "@" in second.driver.title, "their conversation")
        second.say("psst")
        first.wait_for(lambda: first.texts(".hot"), "an unread direct message")
        first.press(Keys.ALT, "a")
        first.wait_for(lambda: first.messages == ["psst"], "the direct message")
        first.say("yes?")
        wait_for_all_browsers(
            both, lambda ui: ui.messages == ["psst", "yes?"], "the reply"
        )


def test_delivery_receipt_is_updated_when_the_first_peer_joins(lab: Lab) -> None:
    """Polling is disabled, so the join itself must trigger the update."""
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    with open_browsers(anna) as (ui,):
        ui.say("anybody?")
        ui.wait_for(lambda: anna.texts() == ["anybody?"], "the message is sent")
        no_polling = {"source": "window.setInterval = () => 0"}
        ui.driver.execute_cdp_cmd("Page.addScriptToEvaluateOnNewDocument", no_polling)
        ui.open()
        ui.wait_for(lambda: ui.texts(".got") == ["local only"], "the receipt")
        ui.wait_for(lambda: ui.texts(".cluster tr"), "the members are listed")
        lab.start("ben", seeds=[anna])
        ui.wait_for(lambda: ui.texts(".got") in (["✓"], ["1/2"]), "ben is counted")
