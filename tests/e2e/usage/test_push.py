"""Real nodes send Web Push messages to a stand-in that checks their signatures."""

import json
import shutil
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from gossipchat.cluster.member.net.threaded_tls import MAX_THREADS
from testbed.costly_tls import CostlyServer
from testbed.lab import Lab, Row
from testbed.lab.browser import WEB_UI_OPTIONS
from testbed.lab.processes import set_clock_offset, skewed_clock_prefix
from testbed.lab.push import Phone, PushService
from testbed.team_builder import TeamBuilder

pytestmark = pytest.mark.processes


@pytest.fixture
def service(lab: Lab) -> Iterator[PushService]:
    with PushService(lab) as service:
        yield service


def error_of(response: Row) -> str:
    assert response["error"]["kind"] != "internal"
    return str(response["error"]["text"])


def bodies(phone: Phone) -> list[str]:
    return [notification["body"] for notification in phone.notifications]


def test_bad_subscriptions_are_refused_and_failures_are_explained(
    lab: Lab, service: PushService
) -> None:
    options = (*WEB_UI_OPTIONS, "--nick", "anna")
    anna = lab.start("anna", *options, *service.trust("anna"))
    phone = service.subscribe(anna)

    def test_fails() -> str:
        return error_of(phone.request("send_test_push"))

    plain = phone.endpoint.replace("https", "http")
    assert "https://" in error_of(phone.subscribe(endpoint=plain))
    assert "keys" in error_of(phone.subscribe(p256dh="AAAA"))
    assert "ok" in phone.request("send_test_push")
    assert bodies(phone) == ["Notifications work on this device."]

    other_key = service.subscribe(lab.start("bert", *WEB_UI_OPTIONS)).channel.key
    key = phone.channel.key
    phone.channel.key = other_key
    assert "status 401" in test_fails()
    phone.channel.key = key

    service.status = 307
    service.headers = {"Location": f"{service.url}/elsewhere"}
    assert "status 307" in test_fails()
    assert "/elsewhere" not in service.requests
    service.headers = {f"X-{number}": "x" * 1000 for number in range(100)}
    assert "cannot reach" in test_fails()
    service.headers = {}

    service.status = 410
    assert "no longer knows" in test_fails()
    assert phone.request("push")["ok"]["endpoint"] == ""
    lab.wait_for(lambda: "push_failing" in anna.warning_codes(), "anna is told")
    service.status = None

    phone.subscribe(endpoint=f"https://{lab.host}:1/x")
    assert "push_failing" not in anna.warning_codes()
    assert "refused" in test_fails()

    anna.stop()
    del lab.command_prefixes["anna"]
    anna.restart()
    phone.subscribe()
    assert "certificate is not trusted" in test_fails()

    # The subscription was accepted earlier, so this is the check before connecting.
    anna.stop()
    anna.options = anna.options[:-1]
    anna.restart()
    assert "private address" in test_fails()
    for host in ("localhost", "10.0.0.1", "[::ffff:127.0.0.1]", "2130706433"):
        endpoint = f"https://{host}/x"
        assert "private address" in error_of(phone.subscribe(endpoint=endpoint))
    assert phone.request("push")["ok"]["endpoint"] == phone.endpoint
    assert phone.endpoint.rpartition("/")[2] not in anna.log.read_text()


def test_notification_that_is_rejected_for_good_is_not_sent_again(
    lab: Lab, service: PushService
) -> None:
    anna = lab.start("anna", *WEB_UI_OPTIONS, "--nick=anna", *service.trust("anna"))
    phone = service.subscribe(anna)

    service.status = 403
    anna.request("say", room="lobby", text="@anna first", nick="one")
    lab.wait_for(lambda: "status 403" in phone.request("push")["ok"]["error"])
    service.status = None
    anna.request("say", room="lobby", text="@anna second", nick="two")

    (notification,) = lab.wait_for(lambda: phone.notifications)
    assert (notification["body"], notification["count"]) == ("@anna second", 1)


def test_costly_push_service_does_not_hold_up_other_peoples_notifications(
    lab: Lab, service: PushService
) -> None:
    options = (*WEB_UI_OPTIONS, *service.trust("anna"))
    (anna,) = lab.start_team(TeamBuilder.of("anna"), options=options)
    phone = service.subscribe(anna)
    anna.request("add_account", account="mallory")
    link = anna.request("link", account="mallory")["url"]
    mallory = Phone(service, anna, link)
    listener = socket.create_server(("127.0.0.2", 0))
    mallory.subscribe(endpoint=f"https://127.0.0.2:{listener.getsockname()[1]}/")
    costly = CostlyServer(listener)

    with costly.serving(), ThreadPoolExecutor(MAX_THREADS) as pool:
        try:
            for _ in range(MAX_THREADS):
                pool.submit(mallory.request, "send_test_push")
            lab.wait_for(lambda: costly.presented)

            assert "ok" in phone.request("send_test_push")
            assert costly.hung_up == 0
        finally:
            anna.kill()


def test_node_whose_clock_is_days_off_still_notifies(
    lab: Lab, service: PushService
) -> None:
    clock = lab.home / "clock"
    lab.command_prefixes["anna"] = skewed_clock_prefix(clock, 0)
    anna = lab.start("anna", *WEB_UI_OPTIONS, *service.trust("anna"))
    phone = service.subscribe(anna)

    for days in (3, -3):
        set_clock_offset(clock, days * 24 * 3600)
        assert "ok" in phone.request("send_test_push")

    assert len(phone.notifications) == 2


@pytest.mark.promise("sessions")
def test_push_is_retried_after_an_outage_and_a_crash_but_stops_at_sign_out(
    lab: Lab, service: PushService
) -> None:
    options = (*WEB_UI_OPTIONS, *service.trust("anna"))
    anna, bert = lab.start_team(TeamBuilder.of("anna", "bert"), options=options)
    phone = service.subscribe(anna)
    stolen = service.subscribe(anna)
    saved = anna.data_dir / "push.json"
    assert saved.stat().st_mode & 0o777 == 0o600

    service.status = 503
    bert.say("the password is swordfish", "@anna")
    lab.wait_for_each(
        [phone, stolen],
        lambda each: "status 503" in each.request("push")["ok"]["error"],
    )
    anna.kill()
    service.status = None
    anna.restart()
    lab.wait_for_each([phone, stolen], lambda each: bodies(each) == ["New message"])
    # A node that stops before it has the service's answer repeats the notification.
    n = anna.history("@bert")[-1]["n"]
    lab.wait_for(
        lambda: all(each["handled"] >= n for each in json.loads(saved.read_text()))
    )

    anna.stop()
    backup = shutil.copytree(anna.data_dir, lab.home / "backup")
    anna.restart()
    anna.request("revoke_session", session=stolen.session)
    assert stolen.endpoint not in saved.read_text()
    anna.say("this follows the revocation")
    lab.wait_for(lambda: bert.texts() and bert.entries() >= anna.entries())
    anna.stop()
    shutil.rmtree(anna.data_dir)
    shutil.copytree(backup, anna.data_dir)

    bert.say("@anna after the restore")
    anna.restart()
    lab.wait_for(lambda: "@anna after the restore" in bodies(phone))
    lab.wait_for(lambda: stolen.endpoint not in saved.read_text())
    assert bodies(stolen) == ["New message"]
