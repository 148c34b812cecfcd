"""Follow one thread of replies through every client, on two real nodes."""

import shutil
from contextlib import ExitStack, closing

import pytest
from selenium.webdriver.common.keys import Keys

from testbed.lab import Lab
from testbed.lab.browser import WEB_UI_OPTIONS, Browser, open_browsers
from testbed.lab.irc import WITH_IRC, connect_as_bot
from testbed.lab.terminal import PtyProcess, Tmux
from tests.e2e.web.chat_page import message_action, open_conversation

pytestmark = [
    pytest.mark.processes,
    pytest.mark.xdist_group("second browser"),
    pytest.mark.skipif(shutil.which("tmux") is None, reason="tmux is not installed"),
]

REPLIES = (
    "from the web",
    "from the terminal",
    "from plain",
    "from IRC",
    "from the CLI",
)


def start_reply_to_first_message(web: Browser) -> None:
    message_action(web, "hunter2", "Reply")
    web.wait_for_text("Replying to", ".draft-mode")


def reply_on_the_web(web: Browser) -> None:
    """Start and cancel a reply, then send one after visiting another conversation."""
    start_reply_to_first_message(web)
    web.click_button("Cancel")
    web.wait_for(lambda: not web.texts(".draft-mode"), "it is canceled")
    start_reply_to_first_message(web)
    web.composer.send_keys(REPLIES[0])

    open_conversation(web, "anna")
    assert not web.texts(".draft-mode")
    web.say("not a reply")
    open_conversation(web, "lobby")
    web.wait_for_text("Replying to", ".draft-mode")
    web.composer.send_keys(Keys.ENTER)


def test_every_client_sends_replies_and_stops_quoting_a_deleted_message(
    lab: Lab,
) -> None:
    anna, bert = lab.cluster("anna", "bert", options=(*WITH_IRC, *WEB_UI_OPTIONS))
    anna.request("nick", nick="anna")
    bert.request("nick", nick="bert")
    plain_command = ("gossipchat", "chat", "--plain", "--data", str(bert.data_dir))
    with ExitStack() as stack:
        (web,) = stack.enter_context(open_browsers(bert))
        screen = stack.enter_context(closing(Tmux(lab, bert, (80, 24))))
        plain = stack.enter_context(closing(PtyProcess(lab, *plain_command)))
        tagged = stack.enter_context(
            closing(connect_as_bot(bert, "ida", "message-tags"))
        )
        basic = stack.enter_context(closing(connect_as_bot(anna, "otto")))
        tagged.send("JOIN #lobby")
        basic.send("JOIN #lobby")
        parent = anna.say("is it **hunter2**?")

        web.wait_for_text("hunter2", ".message")
        reply_on_the_web(web)
        screen.wait_for("in reply to anna: is it hunter2?")
        screen.press("M-r")
        screen.type("anna")
        screen.wait_for("(reply to anna)>")
        screen.type(REPLIES[1])
        plain.wait_for("in reply to anna: is it hunter2?")
        plain.type(f"/reply anna {REPLIES[2]}")
        tagged.send(f"@+draft/reply={parent} PRIVMSG #lobby :{REPLIES[3]}")
        assert bert.run_cli("reply", parent, REPLIES[4]).returncode == 0

        for text in REPLIES:
            basic.wait_for(f":[re anna: is it hunter2?] {text}")
        tagged.wait_for(f"+reply={parent}")
        web.wait_for(lambda: len(web.texts(".quote")) == 5, "all replies are shown")
        web.driver.execute_script("document.querySelector('.quote').click()")
        web.wait_for_text("is it hunter2?", ".message:focus .message-text")
        replies = anna.history()[1:]
        assert [(row["reply_to"], row["is_mention"]) for row in replies] == [
            (parent, True)
        ] * 5
        assert "reply_to" not in anna.history("@bert")[0]

        anna.request("redact", target=parent)

        web.wait_for_text("a deleted message from anna", ".quote")
        screen.wait_for("in reply to a deleted message from anna")
        # The message and its five quotes need not be redrawn together.
        web.wait_for(lambda: "hunter2" not in web.texts("body")[0], "the text is gone")
        lab.wait_for(lambda: "hunter2" not in "".join(screen.rows), "the text is gone")
        assert "hunter2" not in web.driver.execute_script(
            "return JSON.stringify(localStorage)"
        )
        assert "hunter2" not in bert.run_cli("history", "lobby").stdout
        assert not web.console_errors()
