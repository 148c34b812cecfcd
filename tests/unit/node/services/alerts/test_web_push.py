"""Test how the response of a hostile push service is read."""

import pytest

from gossipchat.node.services.alerts.web_push import _parse_response


@pytest.mark.parametrize("line_break", [b"\r\n", b"\n", b"\r"])
def test_content_type_is_not_parsed(line_break: bytes) -> None:
    head = b"HTTP/1.1 400 Bad Request\r\nServer: push" + line_break
    head += b"content-TYPE: multipart/mixed; boundary*=a; boundary*0=b\r\n\r\n"

    response = _parse_response(head + b"invalid Content-Type: text")

    assert (response.status, response.body) == (400, b"invalid Content-Type: text")
