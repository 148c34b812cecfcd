"""A phone, played by Firefox, uses a team's server while its person's laptop is off."""

from contextlib import suppress

import pytest
from selenium.webdriver.common.keys import Keys

from testbed.lab import NodeProcess
from testbed.lab.firefox import Firefox, MarionetteError
from testbed.lab.nat import HTTPS_PORT, NatLab
from testbed.lab.pebble import Pebble
from testbed.lab.push import Phone, PushService
from testbed.lab.servers import DOMAIN, TeamWithServer

pytestmark = [pytest.mark.processes, pytest.mark.minute]

APP_URL = f"https://{DOMAIN}/"


def can_open_app(firefox: Firefox) -> bool:
    with suppress(MarionetteError):
        firefox.open(APP_URL)
        return True
    return False


def phone_link(laptop: NodeProcess) -> str:
    result = laptop.run_cli("phone", "--on", "hub", "--yes")
    assert result.returncode == 0, result.stderr
    return result.stdout.splitlines()[-1]


def sign_in_and_subscribe(firefox: Firefox, link: str) -> None:
    url, _, code = link.partition("#")
    assert url == APP_URL
    firefox.type("input", code.upper())
    firefox.click("Sign in")
    firefox.click("Profile menu")
    firefox.click("Preferences")
    firefox.click("Show notifications")
    firefox.click("Show the text of private messages")


def check_notification_needs_no_request(lab: NatLab, firefox: Firefox) -> None:
    """Send a test notification while the server answers no new connection."""
    new_connections = f"tcp dport {HTTPS_PORT} tcp flags syn"
    lab.network.packet_filter.drop_matching(lab.host_of("hub"), new_connections)
    firefox.click("Send a test notification")
    # This comes first, because Firefox closes a notification after 20 seconds.
    firefox.wait_for_notification("gossipchat", "Notifications work on this device.")
    firefox.wait_for_text("Sent.", "dialog")
    lab.heal()


def test_person_whose_laptop_is_off_is_notified_and_replies_as_herself(
    internet: NatLab,
) -> None:
    lab = internet
    pebble = Pebble(lab)
    pebble.add_name(DOMAIN, lab.host_of("hub"))
    pebble.trust_from("hub")
    with PushService(lab) as service:
        options = (f"--domain={DOMAIN}", *pebble.options, *service.trust("hub"))
        team = TeamWithServer.start(lab, *options)
        anna, cleo = team.anna, team.cleo
        anna_id = anna.request("login")["id"]
        anna.request("mute", room="#ops")
        lab.place("phone", team.home)
        team.names.use_on("phone")

        with Firefox(lab, "phone", service) as firefox:
            with pytest.raises(MarionetteError, match="insecure certificate"):
                firefox.open(APP_URL)
            firefox.trust(pebble.root)
            lab.wait_for(lambda: can_open_app(firefox), "the certificate is trusted")
            sign_in_and_subscribe(firefox, phone_link(anna))
            lab.wait_for(lambda: service.channels, "the browser subscribes")
            check_notification_needs_no_request(lab, firefox)
            firefox.open("about:blank")
            (channel,) = service.channels.values()

            tablet = Phone(service, team.server, phone_link(anna))
            lab.wait_for(lambda: "#ops" in str(tablet.request("mute")["ok"]))
            # Cleo encrypts only for the devices that she knows of.
            lab.wait_for(lambda: any(row.get("host") for row in cleo.stream("people")))
            anna.kill()

            # The mention comes first, so the direct message cannot overtake it.
            cleo.say("@anna this room is muted", "ops")
            cleo.say("the database is down", "@anna")
            firefox.wait_for_notification("cleo", "the database is down")
            assert len(channel.messages) == 2

            firefox.click_notification()
            firefox.switch_to_new_tab()
            firefox.wait_for_text("the database is down", ".message")
            firefox.type("textarea", "on it")
            firefox.type("textarea", Keys.ENTER)
            lab.wait_for(lambda: "on it" in cleo.texts("@anna"), "the reply arrives")
            assert cleo.history("@anna")[-1]["sender"] == anna_id
            firefox.open("about:blank")

            sessions = tablet.request("sessions")["items"]
            (lost,) = [each["id"] for each in sessions if "Firefox" in each["label"]]
            assert "ok" in tablet.request("revoke_session", session=lost)
            # The tablet shows that the server has had time to notify the phone.
            # In the conversation that she has just used, its notifications would wait.
            assert "ok" in tablet.subscribe()
            for count in (1, 2):
                cleo.say("@anna are you still there?", "support")
                lab.wait_for(lambda: len(tablet.notifications) == count)  # noqa: B023
            assert len(channel.messages) == 2
