"""People in browsers, on real nodes."""

from functools import partial

import pytest
from selenium.webdriver.common.keys import Keys

from gossipchat.wire.memberlist import OUR_VSN
from tests.e2e.harness import Lab, NodeProcess
from tests.e2e.harness.browser import (
    WEB_UI_OPTIONS,
    open_browsers,
    wait_for_all_browsers,
)
from tests.e2e.harness.namespaces import OPEN, NamespaceLab
from tests.interop.fake_member import FakeMember

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]

ON_8080 = ("--web", "tcp:8080")
"""Where the page of a node stays when it is started again: each has its own machine."""

TRICK = "<img src=x onerror=document.title='tricked'>"
TURNED = "\u202egnp.exe"


def test_three_people_talk_through_a_death_a_freeze_and_a_cut(
    wired: NamespaceLab,
) -> None:
    """Each page says what is true, and all end with one history."""
    anna, ben, cleo = nodes = wired.cluster(
        "anna", "ben", "cleo", options=OPEN + ON_8080
    )
    with open_browsers(*nodes) as (at_anna, at_ben, at_cleo):
        pages = [at_anna, at_ben, at_cleo]
        for page in pages:
            page.say(f"hello from {page.node.name}")
        wait_for_all_browsers(
            pages, lambda page: len(page.messages) == 3, "three lines"
        )
        wait_for_all_browsers(
            pages, lambda page: page.texts(".got.all"), "all have the own one"
        )

        cleo.kill()
        others = (at_anna, at_ben)
        wait_for_all_browsers(
            others, lambda page: "cleo is offline" in page.status_text, "cleo died"
        )
        at_cleo.wait_for(
            lambda: "does not answer" in at_cleo.status_text, "its node is gone"
        )
        at_cleo.say("said while my node was dead")
        cleo.restart()
        wait_for_all_browsers(
            pages, lambda page: "whole" in page.status_text, "cleo is back"
        )
        wait_for_all_browsers(
            pages, lambda page: len(page.messages) == 4, "its line came, once"
        )

        ben.freeze()
        at_anna.wait_for(lambda: "cut off from ben" in at_anna.status_text, "ben froze")
        at_ben.wait_for(lambda: "hangs" in at_ben.status_text, "its node hangs")
        ben.thaw()
        wait_for_all_browsers(
            pages, lambda page: "whole" in page.status_text, "ben goes on"
        )

        wired.partition(["anna", "ben"], ["cleo"])
        at_anna.wait_for(
            lambda: "cut off from cleo" in at_anna.status_text, "cleo is cut off"
        )
        at_cleo.wait_for(
            lambda: "alone" in at_cleo.status_text, "so are the others from it"
        )
        at_anna.say("can you hear me?")
        at_anna.wait_for(lambda: "2/3" in at_anna.texts(".got"), "two of three have it")
        at_anna.open()
        at_anna.wait_for(lambda: "2/3" in at_anna.texts(".got"), "after a reload, too")
        at_anna.wait_for(
            lambda: len(at_anna.texts("td [role=img]")) == 2, "and in the table"
        )
        at_cleo.say("nobody here")
        wired.heal()
        wait_for_all_browsers(
            pages, lambda page: "whole" in page.status_text, "the cut is healed"
        )
        wait_for_all_browsers(
            pages, lambda page: len(page.messages) == 6, "all lines are there"
        )
        assert at_anna.messages == at_ben.messages == at_cleo.messages == anna.texts()
        assert not [problem for page in pages for problem in page.console_errors()]


def test_what_strangers_write_is_text_wherever_it_is_shown(lab: Lab) -> None:
    """As a line, a nick, a room, a topic, a tag, a member's name, and so on."""
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    evil = lab.start("<b>evil", "--tag", f"role={TRICK}", seeds=[anna])
    lab.wait_for_all_alive([anna, evil])
    said = [TRICK, f"{TURNED} javascript:alert(1) https://a.example/{TRICK}"]
    evil.run_json("topic", "lobby", TRICK)
    for text in said:
        evil.run_json("say", "lobby", text, "--nick", "<b>bold</b>")
    evil.run_json("say", f"#{TRICK.replace(' ', '_')}", "x")
    with open_browsers(anna) as (page,):
        page.wait_for(lambda: len(page.messages) == 3, "all was said")
        page.wait_for(lambda: len(page.texts(".cluster tr")) == 2, "both are there")
        page.wait_for(lambda: len(page.texts(".rooms li")) >= 3, "the rooms are there")
        assert page.messages[1] == TRICK
        assert page.messages[2].startswith("\\u202egnp.exe javascript:alert(1)")
        assert page.texts(".nick")[1:] == ["<b>bold</b>"] * 2
        page.click(".cluster tr:last-child button")
        page.wait_for(
            lambda: TRICK in page.texts(".cluster p.soft")[0], "its tag is shown"
        )
        with evil.connect() as client:
            client.request("login", nick="<img>", real_name=TRICK)
            client.request("away", text=TRICK + TURNED)
            line = client.request("say", room="@anna", text="psst")["id"]
            client.request("edit", target=line, text=TRICK + TURNED)
            client.request("react", target=line, text="<img>")
            page.wait_for(lambda: page.texts(".rooms .hot"), "a private line waits")
            page.press(Keys.ALT, "a")
            page.wait_for(
                lambda: page.texts(".reactions") == ["<img> 1"], "the reaction"
            )
            page.wait_for(lambda: TRICK in page.messages[0], "the edit")
            page.wait_for(lambda: TRICK in page.texts(".about")[0], "why they are away")
            assert "\u202e" not in page.texts("body")[0]
            assert not page.texts("img")
        page.say("/join lobby")
        page.wait_for(lambda: len(page.messages) == 3, "the lobby again")
        page.click(".find")
        page.type(".finder input", "onerror")
        page.wait_for(lambda: page.texts(".finder small"), "and as what is found")
        assert not page.texts("img, iframe, .log b, [onerror]")
        links = "return [...document.links].map((one) => one.protocol)"
        assert set(page.driver.execute_script(links)) == {"https:"}
        asked = "return performance.getEntriesByType('resource').map((one) => one.name)"
        for address in page.driver.execute_script(asked):
            assert address.startswith(page.driver.current_url)
        assert "tricked" not in page.driver.title
        assert not page.console_errors()


def test_query_opens_a_conversation_as_in_the_terminal(lab: Lab) -> None:
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    with open_browsers(anna) as (page,), anna.connect() as client:
        client.request("login", nick="ben")
        page.say("/query ben")
        page.wait_for(lambda: "ben" in page.driver.title, "the conversation")
        page.say("psst")
        lab.wait_for(lambda: anna.run_json("history", "@ben"), "it is said to ben")


def test_a_draft_and_what_was_read_outlive_a_reload(lab: Lab) -> None:
    """The text that was not sent, the room, and the line between old and new."""
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    with open_browsers(anna) as (page,), anna.connect() as client:

        def is_marked() -> bool:
            marks = {mark["room"]: mark["n"] for mark in client.stream("marks")}
            return bool(marks.get("#garden"))

        page.say("/join garden")
        page.wait_for(lambda: "#garden" in page.driver.title, "the garden")
        page.say("seen")
        page.wait_for(lambda: page.messages == ["seen"], "the line is there")
        page.wait_for(is_marked, "the node knows that it was read")
        page.composer.send_keys("half a thou")
        page.driver.get("about:blank")
        anna.run_json("say", "garden", "new to you", "--nick", "ben")
        page.open()
        page.wait_for(lambda: page.messages == ["seen", "new to you"], "both lines")
        page.wait_for(lambda: page.texts("li.new"), "the new line")
        assert page.composer.get_attribute("value") == "half a thou"


def test_a_long_past_is_scrolled_and_searched(lab: Lab) -> None:
    """Up to the first line, without gap or repeat, and down again."""
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    with anna.connect() as client:
        for n in range(600):
            client.request("say", room="lobby", text=f"line {n}", nick=f"user{n % 40}")
    with open_browsers(anna) as (page,):
        page.wait_for(
            lambda: page.messages and page.messages[-1] == "line 599", "the last lines"
        )
        up = "document.querySelector('.log').scrollTop = 0"
        first = "window.first = document.querySelector('.line')"
        where = "return first.getBoundingClientRect().top"
        held = len(page.messages)
        before = page.driver.execute_script(f"{up}; {first}; {where}")
        page.wait_for(lambda: len(page.messages) > held, "older lines came")
        assert page.driver.execute_script(where) == pytest.approx(before, abs=2)

        def reached_the_top() -> bool:
            page.driver.execute_script(up)
            numbers = [int(row.split()[1]) for row in page.messages]
            assert numbers == list(range(numbers[0], numbers[0] + len(numbers)))
            return numbers[0] == 0

        page.wait_for(reached_the_top, "the first line")
        page.click("button.below")
        page.wait_for(lambda: page.messages[-1] == "line 599", "the last lines again")
        page.say("/search line 123")
        page.wait_for(lambda: page.texts(".finder li"), "it is found")
        page.type(".finder input", "\n")
        page.wait_for(lambda: page.texts("li.found"), "it is shown in its place")
        assert "line 123" in page.texts("li.found")[0]


def test_a_muted_flood_hides_nothing_and_a_dropped_file_is_answered(lab: Lab) -> None:
    """The flood is longer than all that the page holds."""
    anna = lab.start(
        "anna", *WEB_UI_OPTIONS, *lab.config_option("[chat]\nsay_burst = 1000")
    )
    anna.say("before")
    with anna.connect() as client:
        for _ in range(450):
            client.request("say", room="lobby", text="spam", nick="mallory")
    anna.say("after")
    with open_browsers(anna) as (page,):
        page.wait_for(lambda: "spam" in page.messages, "the flood")
        page.say("/mute @mallory")
        page.wait_for(lambda: page.messages == ["before", "after"], "it is gone")
        page.driver.execute_script("""
            const dataTransfer = new DataTransfer();
            dataTransfer.items.add(new File(["x"], "notes.txt"));
            dispatchEvent(new DragEvent("drop", { dataTransfer }));
        """)
        page.wait_for(
            lambda: "Files can't be sent" in page.texts(".problem")[0], "why not"
        )


def test_a_hundred_members_are_drawn_and_filtered(lab: Lab) -> None:
    """Each has its dot; the table has a dozen, and those that are looked for."""
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    with open_browsers(anna) as (page,), FakeMember() as others:
        others.push_pull(
            anna.address, *(others.node_state(f"db{n}", OUR_VSN) for n in range(99))
        )
        page.wait_for(lambda: len(page.texts("svg .dot")) == 100, "all are drawn")
        assert len(page.texts(".cluster tr")) <= 12
        page.type(".cluster input", "DB42")
        page.wait_for(lambda: page.texts(".cluster tr bdi") == ["db42"], "one fits")
        assert not page.console_errors()


def test_the_keyboard_alone_corrects_reacts_and_takes_back(lab: Lab) -> None:
    """And what was mistyped is neither lost nor becomes a room."""
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    with open_browsers(anna) as (page,):
        page.say("helo")
        page.wait_for(lambda: page.texts(".more"), "it is said")
        page.press(Keys.UP, Keys.BACKSPACE, "lo", Keys.ENTER)
        page.wait_for(lambda: page.messages == ["hello"], "it is corrected")
        page.wait_for(
            lambda: page.texts(".chat .send") == ["Send"], "the box is free again"
        )
        page.press(Keys.SHIFT, Keys.TAB)
        for then in (".menu :focus", ".reactions", ".menu :focus"):
            page.press(Keys.ENTER)
            page.wait_for(partial(page.texts, then), f"Enter brings {then}")
        page.press(Keys.TAB * 7, Keys.ENTER)
        page.wait_for(lambda: page.messages == ["taken back"], "it is taken back")
        page.say("/join no such room")
        page.wait_for(
            lambda: page.texts(".problem") and "#lobby" in page.driver.title, "no"
        )
        assert page.texts(".rooms bdi") == ["#lobby"]
        page.say("/etc is full")
        assert page.composer.get_attribute("value") == "/etc is full"
        assert not page.console_errors()


def test_a_phone_comes_by_a_link_and_needs_a_new_one_after_a_restart(
    wired: NamespaceLab,
) -> None:
    """Without TLS browsers give a page less; what its tabs hide is not read."""
    anna = wired.start("anna", *OPEN, "--web", "tcp:8080:interface=0.0.0.0")
    assert "without encryption" in anna.output()
    with open_browsers(anna) as (page,):

        def follow_the_link() -> None:
            with anna.connect() as client:
                link = client.request("link")["url"]
            page.driver.get(link.replace("127.0.0.1", wired.host_of("anna")))
            page.wait_for(lambda: page.composer, "the link opens it")

        page.resize(360, 640)
        follow_the_link()
        page.say("x" * 200)
        page.wait_for(lambda: page.texts(".more"), "it is said")
        assert page.driver.execute_script("return document.body.scrollWidth") == 360
        page.click(".tabs button:nth-child(2)")
        page.wait_for(lambda: page.texts(".show-rooms"), "the rooms hide the chat")
        anna.run_json("say", "lobby", "lab: look", "--nick", "ben")
        page.wait_for(lambda: page.texts(".hot") == ["1"], "so that is unread")
        anna.stop()
        anna.restart()
        page.wait_for(lambda: "no longer valid" in page.texts("body")[0], "it says why")
        follow_the_link()


class PlainNode(NodeProcess):
    """Started as somebody does who has read nothing, but with a folder of its own."""

    def command(self) -> tuple[str, ...]:
        return ("gossipchat", "node", "--data", str(self.data_dir), "--irc", "none")


def test_a_second_machine_comes_in_by_one_line(wired: NamespaceLab) -> None:
    """Nothing is typed but what the page of the first one shows."""
    for name in ("first", "second"):
        wired.add_default_route(name)
        node = PlainNode(wired, name, ())
        wired.nodes.append(node)
        node.launch()
        node.wait_until_up()
    with open_browsers(*wired.nodes) as (first, second):
        for page in (first, second):
            page.type("header .send", Keys.ENTER)
        line = "dialog input[readonly]"
        first.wait_for(
            lambda: "network" in first.texts("dialog")[0], "it is closed yet"
        )
        first.click("dialog p + button")
        first.wait_for(lambda: first.texts(line), "it has a line")
        invitation = first.driver.find_element("css selector", line)
        second.type("dialog [name=line]", f"{invitation.get_property('value')}\n")
        both = (first, second)
        wait_for_all_browsers(
            both, lambda page: page.status_text.startswith("whole"), "all are there"
        )
        second.say("hello")
        first.wait_for(lambda: first.messages == ["hello"], "the first line came")

        # both users have the same login name, and still can talk in private
        first.press(Keys.ESCAPE)
        second.wait_for(
            lambda: len(second.texts(".rooms li")) == 2, "the other is listed"
        )
        second.click(".rooms ul:last-of-type button")
        second.wait_for(lambda: "@lab@" in second.driver.title, "their conversation")
        second.say("psst")
        first.wait_for(lambda: first.texts(".hot"), "a private line waits")
        first.press(Keys.ALT, "a")
        first.wait_for(lambda: first.messages == ["psst"], "it is read")
        first.say("yes?")
        wait_for_all_browsers(
            both, lambda page: page.messages == ["psst", "yes?"], "and answered"
        )


def test_a_line_is_not_only_here_once_somebody_has_joined(lab: Lab) -> None:
    """The page does not wait for its next round of asking: here it has none."""
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    with open_browsers(anna) as (page,):
        page.say("anybody?")
        page.wait_for(lambda: anna.texts() == ["anybody?"], "it is said")
        no_rounds = {"source": "window.setInterval = () => 0"}
        page.driver.execute_cdp_cmd("Page.addScriptToEvaluateOnNewDocument", no_rounds)
        page.open()
        page.wait_for(lambda: page.texts(".got") == ["only here"], "nobody else has it")
        page.wait_for(lambda: page.texts(".cluster tr"), "the members are listed")
        lab.start("ben", seeds=[anna])
        page.wait_for(lambda: page.texts(".got") in (["✓"], ["1/2"]), "ben is counted")
