"""Tests of a server's certificate, with Pebble as the certificate authority."""

import json
import ssl
import stat
from contextlib import closing, suppress
from http.client import HTTPConnection
from urllib.parse import urlsplit

import pytest
import websocket

from testbed.lab import NodeProcess
from testbed.lab.invites import found_team
from testbed.lab.lab import CONNECT_TIMEOUT
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.pebble import Pebble
from testbed.lab.processes import skewed_clock_prefix
from testbed.lab.servers import DOMAIN, add_server, start_server
from testbed.lab.terminal import PtyProcess
from testbed.lab.webhooks import add_webhook
from testbed.network.namespaces import connect_in
from testbed.network.packet_filter import nft

pytestmark = pytest.mark.processes

YEAR = 365 * 86_400


def connect_securely(lab: NamespaceLab, pebble: Pebble, name: str) -> ssl.SSLSocket:
    """Connect to the hub from another host, once it has a valid certificate."""

    def connect() -> ssl.SSLSocket | None:
        namespace = lab.namespace_of("phone")
        with (
            connect_in(namespace, 443, CONNECT_TIMEOUT, lab.host_of("hub")) as plain,
            suppress(ssl.SSLCertVerificationError),
        ):
            return pebble.client_context().wrap_socket(plain, server_hostname=name)
        return None

    return lab.wait_for(connect, f"a client trusts the certificate for {name}")


def served_certificate(lab: NamespaceLab, pebble: Pebble, name: str) -> bytes | None:
    with connect_securely(lab, pebble, name) as client:
        return client.getpeercert(binary_form=True)


def sign_in(client: ssl.SSLSocket, laptop: NodeProcess) -> websocket.WebSocket:
    """Turn a connection to the hub into a session of the laptop's person."""
    link = laptop.run_in_process("phone", "--yes").stdout.splitlines()[-1]
    phone = websocket.create_connection(f"wss://{DOMAIN}/socket", socket=client)
    phone.send(json.dumps({"link": urlsplit(link).fragment}))
    assert "token" in json.loads(phone.recv())
    assert json.loads(phone.recv())["nick"] == laptop.name
    return phone


def post_alert(client: ssl.SSLSocket, url: str, text: str) -> int:
    assert url.startswith(f"https://{DOMAIN}/")
    with closing(HTTPConnection(DOMAIN)) as http:
        http.sock = client
        http.request("POST", urlsplit(url).path, json.dumps({"text": text}))
        return http.getresponse().status


def wait_for_warning(node: NodeProcess, words: str) -> str:
    def find() -> str | None:
        texts = (warning["text"] for warning in node.status()["warnings"])
        return next((text for text in texts if words in text), None)

    return node.lab.wait_for(find, f"{node.name} warns: {words}")


def test_certificate_is_renewed_under_a_client_and_admins_are_warned_when_it_cannot_be(
    wired: NamespaceLab,
) -> None:
    """The server's clock is a year slow, so by that clock no renewal would be due."""
    pebble = Pebble(wired, lifetime=16)
    pebble.add_name(DOMAIN, wired.host_of("hub"))
    wired.command_prefixes["hub"] = skewed_clock_prefix(wired.home / "offset", -YEAR)
    pebble.trust_from("hub")
    anna = found_team(wired, "anna")
    hub = start_server(wired, "hub", f"--domain={DOMAIN}", *pebble.options)
    add_server(anna, hub)

    with connect_securely(wired, pebble, DOMAIN) as client:
        phone = sign_in(client, anna)
        first = served_certificate(wired, pebble, DOMAIN)
        wired.wait_for(
            lambda: served_certificate(wired, pebble, DOMAIN) != first, "a renewal"
        )
        say = {"v": 1, "id": 1, "do": "say", "room": "lobby", "text": "renewed"}
        phone.send(json.dumps(say))
        assert "ok" in json.loads(phone.recv())
    url = add_webhook(anna, "#lobby", "--on=hub")
    assert post_alert(connect_securely(wired, pebble, DOMAIN), url, "alert") == 200
    wired.wait_for(lambda: anna.texts() == ["renewed", "alert"], "anna has both")
    assert anna.stream("servers")[0]["web_url"] == f"https://{DOMAIN}/"

    pebble.stop()
    warning = wait_for_warning(anna, "does not respond")
    assert warning.startswith("The server hub needs attention. Certificate problem: ")
    assert f"the certificate for {DOMAIN}" in warning
    wait_for_warning(anna, "expired on")
    anna.say("still here")
    wired.wait_for(lambda: hub.entries() >= anna.entries(), "the server has stored it")


def test_server_without_a_domain_reports_a_closed_port_and_orders_once_when_it_opens(
    wired: NamespaceLab,
) -> None:
    """By the clock of the restarted server, the certificate has long expired."""
    pebble = Pebble(wired)
    pebble.trust_from("hub")
    address = wired.host_of("hub")
    rule = "type filter hook input priority 0; tcp dport 80 reject with tcp reset;"
    nft(wired.namespace_of("hub"), f"table ip wall {{\nchain input {{ {rule} }}\n}}")
    hub = start_server(wired, "hub", *pebble.options)

    warning = wait_for_warning(hub, "cannot connect to port 80")
    assert f"there is no certificate for {address}" in warning
    nft(wired.namespace_of("hub"), "delete table ip wall")
    first = served_certificate(wired, pebble, address)
    assert not hub.status()["warnings"]

    wired.wait_for(lambda: list(hub.data_dir.glob("acme/*/certificate.pem")))
    hub.stop()
    modes = [path.stat().st_mode for path in hub.data_dir.glob("acme/*/*.pem")]
    assert list(map(stat.S_IMODE, modes)) == [0o600, 0o600]
    orders = pebble.count_requests("POST /order-plz")
    contacts = pebble.count_requests("GET /dir")
    assert orders >= 2
    wired.command_prefixes["hub"] += skewed_clock_prefix(wired.home / "offset", YEAR)
    hub.options = ()
    hub.start()
    wired.wait_for(lambda: pebble.count_requests("GET /dir") > contacts)
    wired.assert_holds(
        lambda: pebble.count_requests("POST /order-plz") == orders, "no new order", 2
    )
    assert served_certificate(wired, pebble, address) == first


def test_server_on_a_terminal_asks_about_the_terms_once(wired: NamespaceLab) -> None:
    pebble = Pebble(wired)
    pebble.trust_from("hub")
    run = (*wired.command_prefix("hub"), "gossipchat", "server", "run", "--data=hub")
    authority = [option for option in pebble.options if option != "--accept-terms"]

    with closing(PtyProcess(wired, *run, *authority)) as terminal:
        terminal.wait_for("Do you agree to the terms")
        terminal.type("y")
        terminal.wait_for(f"web=https://{wired.host_of('hub')}/")
        terminal.wait_for("got a certificate")
        wired.wait_for(
            lambda: "gossipchat:" in terminal.text.partition("got a certificate")[2],
            "the code is repeated below the log",
        )
        terminal.process.terminate()
        terminal.wait_for_exit()

    with closing(PtyProcess(wired, *run)) as terminal:
        terminal.wait_for("gossipchat up")


def test_server_explains_each_reason_why_it_cannot_get_a_certificate(
    wired: NamespaceLab,
) -> None:
    pebble = Pebble(wired, blocked=(DOMAIN,))
    pebble.trust_from("hub")
    hub = start_server(wired, "hub", f"--domain={DOMAIN}")
    wait_for_warning(hub, "restart it with --accept-terms")
    reasons = {
        pebble.options: "refused the request",
        ("--web=tcp:80:interface=0.0.0.0",): "cannot listen on port 80",
    }

    for options, reason in reasons.items():
        hub.stop()
        hub.options = options
        hub.start()
        wait_for_warning(hub, reason)
        assert hub.code()


def test_server_without_the_acme_library_says_how_to_install_it(
    wired: NamespaceLab,
) -> None:
    (wired.home / "sitecustomize.py").write_text(
        "import sys; sys.modules['acme'] = None"
    )
    environment = ("env", f"PYTHONPATH={wired.home}")
    command = ("gossipchat", "server", "run", "--data=hub", "--accept-terms")

    result = wired.run(*wired.command_prefix("hub"), *environment, *command)

    assert result.returncode == 1
    assert "pip install 'gossipchat[server]'" in result.last_line
