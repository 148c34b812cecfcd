"""A person gets a notification in Firefox, through Web Push, and answers it."""

import pytest
from selenium.webdriver.common.keys import Keys

from testbed.lab import Lab
from testbed.lab.browser import WEB_UI_OPTIONS, sign_in_link
from testbed.lab.firefox import Firefox
from testbed.lab.push import PushService
from testbed.team_builder import TeamBuilder

pytestmark = [pytest.mark.processes]


def test_person_whose_page_is_closed_is_notified_and_replies(lab: Lab) -> None:
    team = TeamBuilder.of("anna", "bert")
    with PushService(lab) as service, Firefox(lab, "phone", service) as phone:
        options = (*WEB_UI_OPTIONS, *service.trust("anna"))
        anna, bert = lab.start_team(team, options=options)
        bert.say("hello", "ops")
        anna.request("mute", room="#ops")
        url, _, code = sign_in_link(anna).partition("#")

        phone.open(url)
        phone.type("input", code.upper())
        phone.click("Sign in")
        phone.click("Profile menu")
        phone.click("Preferences")
        phone.click("Show notifications")
        phone.click("Show the text of private messages")
        phone.click("Send a test notification")
        phone.wait_for_text("Sent.", "dialog")
        test = ("gossipchat", "Notifications work on this device.")
        lab.wait_for(lambda: test in phone.notifications(), "the test is shown")
        phone.open("about:blank")

        # The mention comes first, so a notification about it would not be the last.
        bert.say("@anna this room is muted", "ops")
        bert.say("the database is down", "@anna")
        direct = ("bert", "the database is down")
        lab.wait_for(lambda: direct in phone.notifications(), "the message is shown")
        (channel,) = service.channels.values()
        assert len(channel.messages) == 2

        phone.click_notification()
        phone.switch_to_new_tab()
        phone.wait_for_text("the database is down", ".message")
        phone.type("textarea", "on it")
        phone.type("textarea", Keys.ENTER)
        lab.wait_for(lambda: "on it" in bert.texts("@anna"), "the reply arrives")
        assert bert.history("@anna")[-1]["nick"] == "anna"
        phone.open("about:blank")

        (session,) = anna.stream("sessions")
        witness = service.subscribe(anna)
        anna.request("revoke_session", session=session["id"])
        for count in (1, 2):
            bert.say("are you still there?", "@anna")
            lab.wait_for(lambda: len(witness.notifications) == count)  # noqa: B023
        assert len(channel.messages) == 2
