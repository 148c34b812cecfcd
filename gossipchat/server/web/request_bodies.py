"""
Find the JSON or the text in the body of a request to a webhook.

Scripts often label their requests wrongly, so the content counts for more than the
media type, and text of an unknown shape is returned as it is. Invalid bytes are
replaced, so that no alert is lost for them. Only what would be unreadable is refused.
"""

import gzip
import json
import quopri
import re
import zlib
from base64 import b64decode
from contextlib import suppress
from io import BytesIO
from typing import Any, NamedTuple
from urllib.parse import parse_qsl

from multipart import MultipartParser, MultipartPart, parse_options_header

from gossipchat.base.errors import TooLargeError, UsageError
from gossipchat.base.memory import MIB
from gossipchat.base.system.text_input import decode_leniently, is_known_charset

JsonObject = dict[str, Any]

MAX_POST_BYTES = MIB
"""Maximum size of a body, both as it is sent and after decompression."""

TOO_LARGE = f"the request is too large (at most {MAX_POST_BYTES // MIB} MiB)"

MAX_FORM_FIELDS = 1000

CONTENT_CODINGS = "gzip, deflate"
UNKNOWN_CODING = "the Content-Encoding must be gzip or deflate"

MAX_CODINGS = 2
"""A gateway may compress a body again. Each coding costs a pass over the limit."""

_REPLACEMENT = "\N{REPLACEMENT CHARACTER}"

_BINARY_CHARACTERS = "".join(map(chr, (*range(7), *range(16, 27), *range(28, 32))))
"""The control characters that do not occur in what programs print to a terminal."""

_SLACK_FIELDS = {"payload", "text", "attachments", "blocks"}

_FORM = re.compile(
    r"(?:\w++=[^\s&]*+&){0,20}(?:payload|text)=.*|[\w%.-]+=\S*\s*", re.DOTALL
)
"""A form, which curl may have left unencoded, as opposed to text that quotes a URL."""

_ENCODED_FORM = re.compile(r"(?=.*?(?:&|%[0-9A-F]{2}|[a-z]\+[a-z]))[\w%+&=.*~-]+", re.I)
"""A form that would be hard to read as text, unlike ``load=5``."""


class UnsupportedBodyError(UsageError):
    """The body is not text, or is encoded in a way that the node cannot undo."""


class _Field(NamedTuple):
    name: str
    value: bytes
    charset: str | None = None


def decompress(content_encoding: str, body: bytes) -> bytes:
    """
    Undo the codings in a ``Content-Encoding`` (RFC 9110, section 8.4).

    Raises:
        UnsupportedBodyError: A coding is unknown.
        TooLargeError: The result exceeds ``MAX_POST_BYTES``.
        UsageError: The body is not what the header says.
    """
    names = content_encoding.lower().replace(",", " ").split()
    # Scripts mistake this header for the charset.
    codings = [name for name in names if name not in ("identity", "utf-8", "utf8")]
    if len(codings) > MAX_CODINGS or set(codings) - {"gzip", "x-gzip", "deflate"}:
        raise UnsupportedBodyError(UNKNOWN_CODING)
    for coding in reversed(codings):
        try:
            body = _inflate(body) if coding == "deflate" else _gunzip(body)
        except (OSError, EOFError, zlib.error):
            raise UsageError(
                f"the body is not valid {coding}, although its Content-Encoding says so"
            ) from None
        if len(body) > MAX_POST_BYTES:
            raise TooLargeError(TOO_LARGE)
    return body


def decode_body(content_type: str, body: bytes) -> JsonObject | list[Any] | str:
    """
    Return a request's JSON or the fields of its form, or else its text.

    Raises:
        UnsupportedBodyError: The body is binary, or its charset is unknown.
        UsageError: The body is a broken multipart form, or is nested too deeply.
    """
    media_type, options = parse_options_header(content_type)
    charset = options.get("charset", "utf-8")
    if media_type.startswith("multipart/") and "boundary" in options:
        return _decode_form(_parse_multipart(options["boundary"], body), charset)
    text = _decode_text(body, charset)
    # curl labels everything as a form unless it is told otherwise, and does not encode
    # it, so JSON is tried first.
    content = parse_json(text.removeprefix("payload="))
    if not isinstance(content, str):
        return content
    if media_type.startswith("multipart/") and text.startswith("--"):
        raise UsageError("the Content-Type of the multipart form has no boundary")
    may_be_form = media_type != "text/plain" or text.startswith("payload=")
    if may_be_form and (fields := _parse_form(text)):
        # Escapes are in the charset only if the form is ASCII, as it should be.
        return _decode_form(fields, charset if text.encode() == body else "utf-8")
    return text


def parse_json(text: str) -> JsonObject | list[Any] | str:
    """
    Return the object or array that a text encodes, or else the text.

    Raises:
        UsageError: The JSON is nested too deeply.
    """
    try:
        # Shell scripts put line breaks into strings without escaping them.
        value = json.loads(text, strict=False)
    except RecursionError:
        raise UsageError("the JSON is nested too deeply") from None
    except ValueError:
        return text
    return value if isinstance(value, dict | list) else text


def _gunzip(body: bytes) -> bytes:
    return gzip.GzipFile(fileobj=BytesIO(body)).read(MAX_POST_BYTES + 1)


def _inflate(body: bytes) -> bytes:
    stream = zlib.decompressobj()
    content = stream.decompress(body, MAX_POST_BYTES + 1)
    if len(content) <= MAX_POST_BYTES and (stream.unused_data or not stream.eof):
        raise EOFError
    return content


def _decode_text(content: bytes, charset: str) -> str:
    text = decode_leniently(content, charset)
    invalid = text.count(_REPLACEMENT)
    if invalid and not is_known_charset(charset):
        raise UnsupportedBodyError("the charset is unknown; use UTF-8")
    # A stray control character, or any amount of text in another encoding, is posted.
    binary = sum(map(text.count, _BINARY_CHARACTERS))
    if binary and binary + invalid > max(2, len(text) // 10):
        raise UnsupportedBodyError(
            "the body is not text; declare its Content-Encoding or its charset"
        )
    return text


def _decode_form(fields: list[_Field], charset: str) -> JsonObject | list[Any] | str:
    for field in fields:
        if field.name == "_charset_":  # RFC 7578, section 4.6
            charset = decode_leniently(field.value)
    values: dict[str, list[str]] = {}
    for field in fields:
        if field.name == "_charset_":
            continue
        try:
            text = _decode_text(field.value, field.charset or charset)
        except UnsupportedBodyError:
            # An attached graph must not cost its alert.
            if field.name in _SLACK_FIELDS or len(fields) == 1:
                raise
            text = "(not text)"
        values.setdefault(field.name, []).append(text)
    form = {name: "\n".join(texts) for name, texts in values.items()}
    return parse_json(form["payload"]) if "payload" in form else form


def _parse_form(text: str) -> list[_Field]:
    """Return the fields of a URL-encoded form, or none if the text is not one."""
    pairs = []
    if _FORM.fullmatch(text):
        with suppress(ValueError):
            # Latin-1 preserves the bytes. Strict parsing fails at an unencoded "&",
            # where the rest would otherwise be lost.
            pairs = parse_qsl(
                text.rstrip("&").encode().decode("latin-1"),
                keep_blank_values=True,
                strict_parsing=True,
                encoding="latin-1",
                max_num_fields=MAX_FORM_FIELDS,
            )
    if not (
        dict(pairs).keys() & _SLACK_FIELDS or _ENCODED_FORM.fullmatch(text.strip())
    ):
        return []
    return [
        _Field(decode_leniently(name.encode("latin-1")), value.encode("latin-1"))
        for name, value in pairs
    ]


def _parse_multipart(boundary: str, body: bytes) -> list[_Field]:
    """Parse what ``curl -F`` sends, and PHP's curl when it is given an array."""
    try:
        parts = MultipartParser(
            BytesIO(body),
            boundary,
            part_limit=MAX_FORM_FIELDS,
            spool_limit=MAX_POST_BYTES,  # A larger part would be written to disk.
        ).parts()
        return [_field_of(part) for part in parts]
    except ValueError:
        raise UsageError("the multipart form is malformed or incomplete") from None


def _field_of(part: MultipartPart) -> _Field:
    value = part.raw
    # RFC 7578 deprecates these, but libraries that were made for mail still use them.
    match part.headers.get("Content-Transfer-Encoding", "").lower():
        case "base64":
            value = b64decode(value)
        case "quoted-printable":
            value = quopri.decodestring(value)
    _, options = parse_options_header(part.headers.get("Content-Type", ""))
    return _Field(part.name, value, options.get("charset"))
