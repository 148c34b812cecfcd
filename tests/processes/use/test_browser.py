"""People in browsers, on real nodes."""

from functools import partial

import pytest
from selenium.webdriver.common.keys import Keys

from gossipchat.wire.memberlist import OUR_VSN
from tests.interop.stranger import Stranger
from tests.processes.lab import Lab, Node
from tests.processes.lab.browser import PAGE, all_see, browsers
from tests.processes.lab.wires import OPEN, WiredLab

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]

ON_8080 = ("--web", "tcp:8080")
"""Where the page of a node stays when it is started again: each has its own machine."""

TRICK = "<img src=x onerror=document.title='tricked'>"
TURNED = "\u202egnp.exe"


def test_three_people_talk_through_a_death_a_freeze_and_a_cut(wired: WiredLab) -> None:
    """Each page says what is true, and all end with one history."""
    anna, ben, cleo = nodes = wired.cluster(
        "anna", "ben", "cleo", options=OPEN + ON_8080
    )
    with browsers(*nodes) as (at_anna, at_ben, at_cleo):
        pages = [at_anna, at_ben, at_cleo]
        for page in pages:
            page.say(f"hello from {page.node.name}")
        all_see(pages, lambda page: len(page.rows) == 3, "three lines")
        all_see(pages, lambda page: page.find(".got.all"), "all have the own one")

        cleo.kill()
        others = (at_anna, at_ben)
        all_see(others, lambda page: "cleo is offline" in page.summary, "cleo died")
        at_cleo.wait(lambda: "does not answer" in at_cleo.summary, "its node is gone")
        at_cleo.say("said while my node was dead")
        cleo.restart()
        all_see(pages, lambda page: "whole" in page.summary, "cleo is back")
        all_see(pages, lambda page: len(page.rows) == 4, "its line came, once")

        ben.freeze()
        at_anna.wait(lambda: "cut off from ben" in at_anna.summary, "ben froze")
        at_ben.wait(lambda: "hangs" in at_ben.summary, "its node hangs")
        ben.thaw()
        all_see(pages, lambda page: "whole" in page.summary, "ben goes on")

        wired.cut(["anna", "ben"], ["cleo"])
        at_anna.wait(lambda: "cut off from cleo" in at_anna.summary, "cleo is cut off")
        at_cleo.wait(lambda: "alone" in at_cleo.summary, "so are the others from it")
        at_anna.say("can you hear me?")
        at_anna.wait(lambda: "2/3" in at_anna.find(".got"), "two of three have it")
        at_anna.open()
        at_anna.wait(lambda: "2/3" in at_anna.find(".got"), "after a reload, too")
        at_anna.wait(
            lambda: len(at_anna.find("td [role=img]")) == 2, "and in the table"
        )
        at_cleo.say("nobody here")
        wired.heal()
        all_see(pages, lambda page: "whole" in page.summary, "the cut is healed")
        all_see(pages, lambda page: len(page.rows) == 6, "all lines are there")
        assert at_anna.rows == at_ben.rows == at_cleo.rows == anna.texts()
        assert not [problem for page in pages for problem in page.mistakes()]


def test_what_strangers_write_is_text_wherever_it_is_shown(lab: Lab) -> None:
    """As a line, a nick, a room, a topic, a tag, a member's name, and so on."""
    anna = lab.start("anna", *PAGE)
    evil = lab.start("<b>evil", "--tag", f"role={TRICK}", seeds=[anna])
    lab.wait_for_all_alive([anna, evil])
    said = [TRICK, f"{TURNED} javascript:alert(1) https://a.example/{TRICK}"]
    evil.ask("topic", "lobby", TRICK)
    for text in said:
        evil.ask("say", "lobby", text, "--nick", "<b>bold</b>")
    evil.ask("say", f"#{TRICK.replace(' ', '_')}", "x")
    with browsers(anna) as (page,):
        page.wait(lambda: len(page.rows) == 3, "all was said")
        page.wait(lambda: len(page.find(".cluster tr")) == 2, "both are there")
        page.wait(lambda: len(page.find(".rooms li")) >= 3, "the rooms are there")
        assert page.rows[1] == TRICK
        assert page.rows[2].startswith("\\u202egnp.exe javascript:alert(1)")
        assert page.find(".nick")[1:] == ["<b>bold</b>"] * 2
        page.click(".cluster tr:last-child button")
        page.wait(lambda: TRICK in page.find(".cluster p.soft")[0], "its tag is shown")
        with evil.socket() as client:
            client.ask("login", nick="<img>", real=TRICK)
            client.ask("away", text=TRICK + TURNED)
            line = client.ask("say", room="@anna", text="psst")["id"]
            client.ask("edit", target=line, text=TRICK + TURNED)
            client.ask("react", target=line, text="<img>")
            page.wait(lambda: page.find(".rooms .hot"), "a private line waits")
            page.press(Keys.ALT, "a")
            page.wait(lambda: page.find(".reactions") == ["<img> 1"], "the reaction")
            page.wait(lambda: TRICK in page.rows[0], "the edit")
            page.wait(lambda: TRICK in page.find(".about")[0], "why they are away")
            assert "\u202e" not in page.find("body")[0]
            assert not page.find("img")
        page.say("/join lobby")
        page.wait(lambda: len(page.rows) == 3, "the lobby again")
        page.click(".find")
        page.type(".finder input", "onerror")
        page.wait(lambda: page.find(".finder small"), "and as what is found")
        assert not page.find("img, iframe, .log b, [onerror]")
        links = "return [...document.links].map((one) => one.protocol)"
        assert set(page.driver.execute_script(links)) == {"https:"}
        asked = "return performance.getEntriesByType('resource').map((one) => one.name)"
        for address in page.driver.execute_script(asked):
            assert address.startswith(page.driver.current_url)
        assert "tricked" not in page.driver.title
        assert not page.mistakes()


def test_query_opens_a_conversation_as_in_the_terminal(lab: Lab) -> None:
    anna = lab.start("anna", *PAGE)
    with browsers(anna) as (page,), anna.socket() as client:
        client.ask("login", nick="ben")
        page.say("/query ben")
        page.wait(lambda: "ben" in page.driver.title, "the conversation")
        page.say("psst")
        lab.wait_for(lambda: anna.ask("history", "@ben"), "it is said to ben")


def test_a_draft_and_what_was_read_outlive_a_reload(lab: Lab) -> None:
    """The text that was not sent, the room, and the line between old and new."""
    anna = lab.start("anna", *PAGE)
    with browsers(anna) as (page,), anna.socket() as client:

        def is_marked() -> bool:
            marks = {mark["room"]: mark["n"] for mark in client.stream("marks")}
            return bool(marks.get("#garden"))

        page.say("/join garden")
        page.wait(lambda: "#garden" in page.driver.title, "the garden")
        page.say("seen")
        page.wait(lambda: page.rows == ["seen"], "the line is there")
        page.wait(is_marked, "the node knows that it was read")
        page.box.send_keys("half a thou")
        page.driver.get("about:blank")
        anna.ask("say", "garden", "new to you", "--nick", "ben")
        page.open()
        page.wait(lambda: page.rows == ["seen", "new to you"], "both lines")
        page.wait(lambda: page.find("li.new"), "the new line")
        assert page.box.get_attribute("value") == "half a thou"


def test_a_long_past_is_scrolled_and_searched(lab: Lab) -> None:
    """Up to the first line, without gap or repeat, and down again."""
    anna = lab.start("anna", *PAGE)
    with anna.socket() as client:
        for n in range(600):
            client.ask("say", room="lobby", text=f"line {n}", nick=f"user{n % 40}")
    with browsers(anna) as (page,):
        page.wait(lambda: page.rows and page.rows[-1] == "line 599", "the last lines")
        up = "document.querySelector('.log').scrollTop = 0"
        first = "window.first = document.querySelector('.line')"
        where = "return first.getBoundingClientRect().top"
        held = len(page.rows)
        before = page.driver.execute_script(f"{up}; {first}; {where}")
        page.wait(lambda: len(page.rows) > held, "older lines came")
        assert page.driver.execute_script(where) == pytest.approx(before, abs=2)

        def reached_the_top() -> bool:
            page.driver.execute_script(up)
            numbers = [int(row.split()[1]) for row in page.rows]
            assert numbers == list(range(numbers[0], numbers[0] + len(numbers)))
            return numbers[0] == 0

        page.wait(reached_the_top, "the first line")
        page.click("button.below")
        page.wait(lambda: page.rows[-1] == "line 599", "the last lines again")
        page.say("/search line 123")
        page.wait(lambda: page.find(".finder li"), "it is found")
        page.type(".finder input", "\n")
        page.wait(lambda: page.find("li.found"), "it is shown in its place")
        assert "line 123" in page.find("li.found")[0]


def test_a_muted_flood_hides_nothing_and_a_dropped_file_is_answered(lab: Lab) -> None:
    """The flood is longer than all that the page holds."""
    anna = lab.start("anna", *PAGE, *lab.settings("[chat]\nsay_burst = 1000"))
    anna.say("before")
    with anna.socket() as client:
        for _ in range(450):
            client.ask("say", room="lobby", text="spam", nick="mallory")
    anna.say("after")
    with browsers(anna) as (page,):
        page.wait(lambda: "spam" in page.rows, "the flood")
        page.say("/mute @mallory")
        page.wait(lambda: page.rows == ["before", "after"], "it is gone")
        page.driver.execute_script("""
            const dataTransfer = new DataTransfer();
            dataTransfer.items.add(new File(["x"], "notes.txt"));
            dispatchEvent(new DragEvent("drop", { dataTransfer }));
        """)
        page.wait(lambda: "Files can't be sent" in page.find(".problem")[0], "why not")


def test_a_hundred_members_are_drawn_and_filtered(lab: Lab) -> None:
    """Each has its dot; the table has a dozen, and those that are looked for."""
    anna = lab.start("anna", *PAGE)
    with browsers(anna) as (page,), Stranger() as others:
        others.swap(
            anna.address, *(others.member(f"db{n}", OUR_VSN) for n in range(99))
        )
        page.wait(lambda: len(page.find("svg .dot")) == 100, "all are drawn")
        assert len(page.find(".cluster tr")) <= 12
        page.type(".cluster input", "DB42")
        page.wait(lambda: page.find(".cluster tr bdi") == ["db42"], "one fits")
        assert not page.mistakes()


def test_the_keyboard_alone_corrects_reacts_and_takes_back(lab: Lab) -> None:
    """And what was mistyped is neither lost nor becomes a room."""
    anna = lab.start("anna", *PAGE)
    with browsers(anna) as (page,):
        page.say("helo")
        page.wait(lambda: page.find(".more"), "it is said")
        page.press(Keys.UP, Keys.BACKSPACE, "lo", Keys.ENTER)
        page.wait(lambda: page.rows == ["hello"], "it is corrected")
        page.wait(lambda: page.find(".chat .send") == ["Send"], "the box is free again")
        page.press(Keys.SHIFT, Keys.TAB)
        for then in (".menu :focus", ".reactions", ".menu :focus"):
            page.press(Keys.ENTER)
            page.wait(partial(page.find, then), f"Enter brings {then}")
        page.press(Keys.TAB * 7, Keys.ENTER)
        page.wait(lambda: page.rows == ["taken back"], "it is taken back")
        page.say("/join no such room")
        page.wait(lambda: page.find(".problem") and "#lobby" in page.driver.title, "no")
        assert page.find(".rooms bdi") == ["#lobby"]
        page.say("/etc is full")
        assert page.box.get_attribute("value") == "/etc is full"
        assert not page.mistakes()


def test_a_phone_comes_by_a_link_and_needs_a_new_one_after_a_restart(
    wired: WiredLab,
) -> None:
    """Without TLS browsers give a page less; what its tabs hide is not read."""
    anna = wired.start("anna", *OPEN, "--web", "tcp:8080:interface=0.0.0.0")
    assert "without encryption" in anna.said()
    with browsers(anna) as (page,):

        def follow_the_link() -> None:
            with anna.socket() as client:
                link = client.ask("link")["url"]
            page.driver.get(link.replace("127.0.0.1", wired.host_of("anna")))
            page.wait(lambda: page.box, "the link opens it")

        page.resize(360, 640)
        follow_the_link()
        page.say("x" * 200)
        page.wait(lambda: page.find(".more"), "it is said")
        assert page.driver.execute_script("return document.body.scrollWidth") == 360
        page.click(".tabs button:nth-child(2)")
        page.wait(lambda: page.find(".show-rooms"), "the rooms hide the chat")
        anna.ask("say", "lobby", "lab: look", "--nick", "ben")
        page.wait(lambda: page.find(".hot") == ["1"], "so that is unread")
        anna.stop()
        anna.restart()
        page.wait(lambda: "no longer valid" in page.find("body")[0], "it says why")
        follow_the_link()


class PlainNode(Node):
    """Started as somebody does who has read nothing, but with a folder of its own."""

    def command(self) -> tuple[str, ...]:
        return ("gossipchat", "node", "--data", str(self.data), "--irc", "none")


def test_a_second_machine_comes_in_by_one_line(wired: WiredLab) -> None:
    """Nothing is typed but what the page of the first one shows."""
    for name in ("first", "second"):
        wired.connect(name)
        node = PlainNode(wired, name, ())
        wired.nodes.append(node)
        node.begin()
        node.wait_until_up()
    with browsers(*wired.nodes) as (first, second):
        for page in (first, second):
            page.type("header .send", Keys.ENTER)
        line = "dialog input[readonly]"
        first.wait(lambda: "network" in first.find("dialog")[0], "it is closed yet")
        first.click("dialog p + button")
        first.wait(lambda: first.find(line), "it has a line")
        invitation = first.driver.find_element("css selector", line)
        second.type("dialog [name=line]", f"{invitation.get_property('value')}\n")
        both = (first, second)
        all_see(both, lambda page: page.summary.startswith("whole"), "all are there")
        second.say("hello")
        first.wait(lambda: first.rows == ["hello"], "the first line came")

        # both users have the same login name, and still can talk in private
        first.press(Keys.ESCAPE)
        second.wait(lambda: len(second.find(".rooms li")) == 2, "the other is listed")
        second.click(".rooms ul:last-of-type button")
        second.wait(lambda: "@lab@" in second.driver.title, "their conversation")
        second.say("psst")
        first.wait(lambda: first.find(".hot"), "a private line waits")
        first.press(Keys.ALT, "a")
        first.wait(lambda: first.rows == ["psst"], "it is read")
        first.say("yes?")
        all_see(both, lambda page: page.rows == ["psst", "yes?"], "and answered")


def test_a_line_is_not_only_here_once_somebody_has_joined(lab: Lab) -> None:
    """The page does not wait for its next round of asking: here it has none."""
    anna = lab.start("anna", *PAGE)
    with browsers(anna) as (page,):
        page.say("anybody?")
        page.wait(lambda: anna.texts() == ["anybody?"], "it is said")
        no_rounds = {"source": "window.setInterval = () => 0"}
        page.driver.execute_cdp_cmd("Page.addScriptToEvaluateOnNewDocument", no_rounds)
        page.open()
        page.wait(lambda: page.find(".got") == ["only here"], "nobody else has it")
        page.wait(lambda: page.find(".cluster tr"), "the members are listed")
        lab.start("ben", seeds=[anna])
        page.wait(lambda: page.find(".got") in (["✓"], ["1/2"]), "ben is counted")
