"""Tests for what is sent to a push service, and for how its answers are read."""

import json
import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Any, cast

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from gossipchat.chat.node.services.alerts.web_push import (
    ANONYMOUS_CONTACT,
    PushClient,
    PushError,
    PushRejectedError,
    Target,
    _parse_response,
    _Response,
)
from testbed.deferreds import result_of


@pytest.mark.parametrize("line_break", [b"\r\n", b"\n", b"\r"])
def test_content_type_is_not_parsed(line_break: bytes) -> None:
    head = b"HTTP/1.1 400 Bad Request\r\nServer: push" + line_break
    head += b"content-TYPE: multipart/mixed; boundary*=a; boundary*0=b\r\n\r\n"

    response = _parse_response(head + b"invalid Content-Type: text")

    assert (response.status, response.body) == (400, b"invalid Content-Type: text")


START = 1_800_000_000
KEY = ec.derive_private_key(1, ec.SECP256R1())


class ScriptedClient(PushClient):
    """A client whose push service gives a fixed answer, and records the tokens."""

    def __init__(self, answer: str = "201 Created") -> None:
        self.clock = Clock()
        super().__init__(cast(Any, self.clock), KEY, allows_private=False)
        self.answer = answer
        self.tokens: list[bytes] = []

    async def _post(
        self, host: str, addresses: object, request: bytes, person: str
    ) -> _Response:
        self.tokens += re.findall(rb"Authorization: vapid t=([^,]+)", request)
        return _parse_response(f"HTTP/1.1 {self.answer}\r\n\r\n".encode())

    def push(self, path: str = "a", web_url: str = "") -> None:
        point = KEY.public_key().public_bytes(
            Encoding.X962, PublicFormat.UncompressedPoint
        )
        keys = (urlsafe_b64encode(each).decode() for each in (point, bytes(16)))
        target = Target(f"https://1.2.3.4:443/{path}", *keys)
        now_ms = int(1000 * (START + self.clock.seconds()))
        sending = self.send(
            target, b"{}", person="anna", web_url=web_url, now_ms=now_ms
        )
        result_of(Deferred.fromCoroutine(sending))


@pytest.mark.parametrize(
    ("answer", "pause"),
    [
        ("429 X\r\nRetry-After: 900", 900),
        ("406 X\r\nRetry-After: 30", 30),
        ("429 X\r\nRetry-After: soon", 60),
        ("503 X\r\nRetry-After: " + "9" * 400, 24 * 3600),
        (
            "503 X\r\nDate: Wed, 21 Oct 2015 07:00:00 GMT"
            "\r\nRetry-After: Wed Oct 21 07:02:00 2015",
            120,
        ),
    ],
    ids=range(5),
)
def test_endpoint_is_left_alone_for_as_long_as_its_service_asks(
    answer: str, pause: int
) -> None:
    client = ScriptedClient(answer)
    for seconds in (pause - 1, 1):
        with pytest.raises(PushError) as error:
            client.push()
        assert not isinstance(error.value, PushRejectedError)
        client.answer = "201 Created"
        client.push("another")
        client.clock.advance(seconds)
    assert len(client.tokens) == 3

    client.push()


def test_signature_is_reused_for_over_an_hour_and_then_renewed() -> None:
    client = ScriptedClient()
    for path in "abc":
        client.push(path)
        client.clock.advance(3601)

    first, second, third = client.tokens
    assert first == second != third


@pytest.mark.parametrize(
    ("web_url", "contact"),
    [
        ("https://Chat.example.org:8443/", "https://chat.example.org"),
        ("http://127.0.0.1:8080/", ANONYMOUS_CONTACT),
        ("https://[fd00::1]:8080/", ANONYMOUS_CONTACT),
        ("https://localhost/", ANONYMOUS_CONTACT),
        ("https://desk.local/", ANONYMOUS_CONTACT),
        ("", ANONYMOUS_CONTACT),
    ],
)
def test_claims_name_the_services_origin_and_a_public_contact(
    web_url: str, contact: str
) -> None:
    client = ScriptedClient()

    client.push(web_url=web_url)

    claims = json.loads(urlsafe_b64decode(client.tokens[0].split(b".")[1] + b"=="))
    assert claims == {"aud": "https://1.2.3.4", "sub": contact, "exp": START + 43_200}
