"""
Turn the body of a request to a webhook into an alert.

The format is that of Slack's incoming webhooks. A sender only logs a refusal, so what
is too long is shortened, and what has an unexpected shape is shown as text. Fields
that would choose the room or the sender, such as ``channel`` and ``username``, are
never read. An image becomes a link, because nothing is ever fetched.
"""

import colorsys
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from io import StringIO
from itertools import chain, repeat

from gossipchat.base.errors import UsageError
from gossipchat.base.system.text_input import unify_line_ends
from gossipchat.chat.model.alerts import MarkStyle
from gossipchat.chat.model.bodies import Notice
from gossipchat.chat.model.entries import MAX_TEXT_BYTES
from gossipchat.chat.model.spans import Severity
from gossipchat.server.web.request_bodies import JsonObject, decode_body, parse_json
from gossipchat.server.web.slack_text import (
    BULLET,
    CELL_SEPARATOR,
    HERE,
    INDENT,
    AlertWriter,
    decode_plain,
    emoji_sequence,
    format_timestamp,
    mentions_in,
    unescape,
)

SHORTENED_NOTE = "This alert was too long, and has been shortened."

NOTE_FRACTION = 0.04
"""The part of an alert that is kept free for ``SHORTENED_NOTE`` and mentions."""

ENDING_FRACTION = 0.08
"""The part that a long text leaves for the fields, buttons and footer after it."""

_IGNORED_KEYS = re.compile(
    "type|block_id|token|channel|username|icon_emoji|icon_url|mrkdwn|link_names|parse"
    "|action_id|as_user|mrkdwn_in|response_type|unfurl_links|unfurl_media"
)
"""The keys that are left out when JSON of an unknown shape is shown."""

_SURROGATE = re.compile(r"[\ud800-\udfff]")
"""Half of a character, which a sender leaves behind when it shortens UTF-16 text."""

_LABELED_FIELD = re.compile(r"\*(?P<label>[^*\n]+)\*:? *\n(?P<value>.*)", re.DOTALL)
"""A section's fields have no titles, so senders start them with a bold line."""

_HEX_COLOR = re.compile(r"#?([0-9a-f]{6}|[0-9a-f]{3})")

_NAMED_COLORS = {
    "good": Severity.GOOD,
    "warning": Severity.WARNING,
    "danger": Severity.DANGER,
    "error": Severity.DANGER,
}

_HUES = (
    (20, Severity.DANGER),
    (70, Severity.WARNING),
    (170, Severity.GOOD),
    (330, Severity.INFO),
    (360, Severity.DANGER),
)
"""The severity of a color, by the hue in degrees at which its range ends."""

_MIN_SATURATION = 0.2
"""Saturation below which a color is a gray, which has no severity."""

_MAX_INDENT = 8

_RICH_STYLES = {
    "bold": MarkStyle.BOLD,
    "italic": MarkStyle.ITALIC,
    "strike": MarkStyle.STRIKETHROUGH,
    "code": MarkStyle.CODE,
}

_RICH_BLOCKS = {
    "rich_text_preformatted": MarkStyle.CODE_BLOCK,
    "rich_text_quote": MarkStyle.QUOTE,
}


def parse_request(
    content_type: str, body: bytes, max_bytes: int = MAX_TEXT_BYTES
) -> Notice:
    """
    Return the alert in a request, shortened to ``max_bytes`` if necessary.

    Raises:
        UsageError: The request is empty or unreadable.
    """
    content = decode_body(content_type, body)
    writer = AlertWriter(max_bytes)
    with writer.leaving_room(NOTE_FRACTION):
        if isinstance(content, dict):
            _write_payload(writer, content)
        if not writer.length:
            # Outside Slack's blocks, the type may be what the alert is about.
            writer.write_raw(_string(_as_object(content), "type"))
            _write_unknown(writer, content)
    if writer.is_shortened:
        _write_shortened_note(writer, content)
    if not writer.length:
        raise UsageError("the request has no text")
    return writer.finish()


def _write_shortened_note(writer: AlertWriter, content: object) -> None:
    """Say that text is missing, and add the mentions that may have been in it."""
    missing = _mentions_in(content) - _mentions_in(writer.finish().text)
    with writer.leaving_room(0), writer.block(MarkStyle.FOOTNOTE):
        writer.write(SHORTENED_NOTE)
        # Slack's own syntax sorts first, before words that only start with an "@".
        for mention in sorted(missing):
            writer.write_unstyled(f" {mention}")


def _write_unknown(writer: AlertWriter, content: object) -> None:
    """Append plain text, or JSON of an unknown shape with a line for each value."""
    for key, text in _values_in(content):
        writer.end_line()
        writer.write_raw(text if key.lower() in ("", "text") else f"{key}: {text}")


# --- Messages and attachments ---------------------------------------------------------


def _write_payload(writer: AlertWriter, payload: JsonObject) -> None:
    text = _string(payload, "text")
    write_text = _writer_for(writer, payload, "text")
    # Slack's first webhooks took the fields of one attachment at the top level.
    is_card = bool(payload.keys() & {"fields", "pretext", "fallback"})
    if text and not is_card and (title := _string(payload, "title")):
        with writer.block(MarkStyle.HEADING):
            writer.write_unstyled(title)
    if _is_fallback_needed(text, payload):
        with writer.leaving_room(ENDING_FRACTION):
            write_text(text)
    _write_blocks(writer, payload)
    if not writer.length:
        write_text(text)
    attachments = _objects(payload, "attachments")
    if is_card:
        card = payload | {"text": "", "blocks": []}
        if writer.length or attachments:
            card["fallback"] = ""  # GitLab repeats its headline there.
        _write_card(writer, card)
    for attachment in attachments:
        _write_card(writer, attachment)


def _writer_for(
    writer: AlertWriter, parent: JsonObject, part: str
) -> Callable[[str], None]:
    """Return how to append a part, such as ``text``, of a payload or an attachment."""
    # Senders that omit ``mrkdwn_in`` expect formatting everywhere.
    is_left_out = _get(parent, "mrkdwn_in") is not None and part not in re.findall(
        r"\w+", _string(parent, "mrkdwn_in")
    )
    if is_left_out or _get(parent, "mrkdwn") in (False, "false"):
        return writer.write_unstyled
    return writer.write_inline if part == "footer" else writer.write_mrkdwn


def _is_fallback_needed(text: str, payload: JsonObject) -> bool:
    """Return whether to show a payload's ``text``, which blocks normally replace."""
    blocks = _objects(payload, "blocks")
    if not blocks or _has_unknown_block(payload):
        return True
    mentions = _mentions_in(text)
    return bool(mentions and mentions - _mentions_in(blocks))


def _write_card(writer: AlertWriter, attachment: JsonObject) -> None:
    writer.end_line()
    _writer_for(writer, attachment, "pretext")(_string(attachment, "pretext"))
    with writer.block(MarkStyle.CARD, _severity_of(_string(attachment, "color"))):
        start = writer.length
        _write_attachment(writer, attachment)
        if writer.length == start or _has_unknown_block(attachment):
            writer.end_line()
            writer.write_unstyled(_string(attachment, "fallback"))


def _write_attachment(writer: AlertWriter, attachment: JsonObject) -> None:
    with writer.block(MarkStyle.FOOTNOTE):
        _write_linked(writer, attachment, label="author_name", url="author_link")
    with writer.block(MarkStyle.HEADING):
        _write_linked(writer, attachment, label="title", url="title_link")
    with writer.leaving_room(ENDING_FRACTION):
        _writer_for(writer, attachment, "text")(_string(attachment, "text"))
    write_value = _writer_for(writer, attachment, "fields")
    for field in _objects(attachment, "fields"):
        value = _string(field, "value") or _string(field, "text")
        with _field(writer, _string(field, "title")):
            write_value(value)
    _write_blocks(writer, attachment)
    if url := _string(attachment, "image_url"):
        writer.end_line()
        writer.write_link(url, "Image")
    _write_buttons(writer, _objects(attachment, "actions"))
    with writer.block(MarkStyle.FOOTNOTE):
        _writer_for(writer, attachment, "footer")(_string(attachment, "footer"))


@contextmanager
def _field(writer: AlertWriter, label: str) -> Iterator[None]:
    """Make what is written in the block the value of a field."""
    with writer.block(MarkStyle.FIELD):
        if label:
            with writer.mark(MarkStyle.BOLD):
                writer.write_unstyled(f"{label.removesuffix(':')}: ")
        yield


def _write_linked(
    writer: AlertWriter, parent: JsonObject, *, label: str, url: str
) -> None:
    text = _string(parent, label).strip()
    link = _string(parent, url)
    if text and link and not mentions_in(text):
        writer.write_link(link, decode_plain(text))
        return
    writer.write_unstyled(text)
    if text and link:
        # A mention cannot be part of a link.
        writer.write(" · ")
        writer.write_link(link, "Open")


def _severity_of(color: str) -> str:
    """Classify a color, so that each client can show it in a shade that is legible."""
    color = color.strip().lower()
    match = _HEX_COLOR.fullmatch(color)
    if match is None:
        return _NAMED_COLORS.get(color, Severity.NONE).value
    digits = match[1] if len(match[1]) == 6 else "".join(2 * each for each in match[1])
    red, green, blue = (value / 255 for value in bytes.fromhex(digits))
    hue, saturation, _ = colorsys.rgb_to_hsv(red, green, blue)
    if saturation < _MIN_SATURATION:
        return Severity.NONE.value
    return next(severity.value for end, severity in _HUES if 360 * hue <= end)


# --- Blocks ---------------------------------------------------------------------------


def _write_blocks(writer: AlertWriter, parent: JsonObject) -> None:
    for block in _objects(parent, "blocks"):
        writer.end_line()
        _BLOCK_WRITERS.get(_string(block, "type"), _write_unknown)(writer, block)


def _has_unknown_block(parent: JsonObject) -> bool:
    blocks = _objects(parent, "blocks")
    return any(_string(block, "type") not in _BLOCK_WRITERS for block in blocks)


def _write_header(writer: AlertWriter, block: JsonObject) -> None:
    with writer.block(MarkStyle.HEADING):
        _write_text(writer, _object(block, "text"))


def _write_section(writer: AlertWriter, block: JsonObject) -> None:
    _write_text(writer, _object(block, "text"))
    for field in _objects(block, "fields"):
        labeled = _LABELED_FIELD.fullmatch(_string(field, "text"))
        if labeled and _string(field, "type") != "plain_text":
            with _field(writer, labeled["label"]):
                writer.write_mrkdwn(labeled["value"])
        else:
            with _field(writer, label=""):
                _write_text(writer, field)
    accessory = _object(block, "accessory")
    _write_buttons(writer, [accessory])
    if _string(accessory, "image_url"):
        _write_image(writer, accessory)


def _write_context(writer: AlertWriter, block: JsonObject) -> None:
    # The images in a context block are icons.
    texts = [each for each in _objects(block, "elements") if _string(each, "text")]
    with writer.block(MarkStyle.FOOTNOTE):
        for index, text in enumerate(texts):
            writer.write(" · " if index else "")
            _write_text(writer, text)


def _write_actions(writer: AlertWriter, block: JsonObject) -> None:
    _write_buttons(writer, _objects(block, "elements"))


def _write_image(writer: AlertWriter, block: JsonObject) -> None:
    title = _plain_text(_object(block, "title"))
    label = title or _string(block, "alt_text") or "Image"
    writer.write_link(_string(block, "image_url"), label)


def _write_rich_text(writer: AlertWriter, block: JsonObject) -> None:
    for part in _objects(block, "elements"):
        writer.end_line()
        kind = _string(part, "type")
        if kind in _RICH_BLOCKS:
            with writer.block(_RICH_BLOCKS[kind]):
                _write_rich_elements(writer, part)
        elif kind == "rich_text_list":
            is_ordered = _string(part, "style") == "ordered"
            indent = INDENT * min(_number(part, "indent"), _MAX_INDENT)
            first = _number(part, "offset") + 1
            for number, item in enumerate(_objects(part, "elements"), start=first):
                writer.end_line()
                writer.write(indent + (f"{number}. " if is_ordered else BULLET))
                _write_rich_elements(writer, item)
        else:
            _write_rich_elements(writer, part)


def _write_markdown(writer: AlertWriter, block: JsonObject) -> None:
    # Loading markdown-it-py takes 30 ms, and few senders use this block.
    from gossipchat.server.web.slack_markdown import write_markdown

    text = _string(block, "text")
    if len(text) > writer.markdown_left:
        writer.write_mrkdwn(text)
        return
    writer.markdown_left -= len(text)
    write_markdown(writer, text)


def _write_table(writer: AlertWriter, block: JsonObject) -> None:
    writer.write_literal(_string(block, "caption"))
    rows = _get(block, "rows")
    for row in rows if isinstance(rows, list) else []:
        writer.end_line()
        for index, cell in enumerate(_objects({"cells": row}, "cells")):
            writer.write(CELL_SEPARATOR if index else "")
            writer.write_literal(_string(cell, "text") or _string(cell, "value"))
            for section in _objects(cell, "elements"):
                _write_rich_elements(writer, section)


def _write_video(writer: AlertWriter, block: JsonObject) -> None:
    url = _string(block, "title_url") or _string(block, "video_url")
    writer.write_link(url, _plain_text(_object(block, "title")))
    writer.end_line()
    _write_text(writer, _object(block, "description"))


def _write_titles(writer: AlertWriter, block: JsonObject) -> None:
    with writer.block(MarkStyle.HEADING):
        _write_text(writer, _object(block, "title"))
    _write_text(writer, _object(block, "subtitle"))
    writer.end_line()


def _write_card_block(writer: AlertWriter, block: JsonObject) -> None:
    _write_titles(writer, block)
    _write_text(writer, _object(block, "body"))
    if image := _object(block, "hero_image"):
        writer.end_line()
        _write_image(writer, image)
    _write_buttons(writer, _objects(block, "actions"))


def _write_carousel(writer: AlertWriter, block: JsonObject) -> None:
    for card in _objects(block, "elements"):
        _write_card_block(writer, card)


def _write_container(writer: AlertWriter, block: JsonObject) -> None:
    _write_titles(writer, block)
    for child in _objects(block, "child_blocks"):
        writer.end_line()
        write = _BLOCK_WRITERS.get(_string(child, "type"), _write_unknown)
        # Containers in containers could exhaust the stack.
        (_write_unknown if write is _write_container else write)(writer, child)


_BLOCK_WRITERS: dict[str, Callable[[AlertWriter, JsonObject], None]] = {
    "header": _write_header,
    "section": _write_section,
    "context": _write_context,
    "actions": _write_actions,
    "image": _write_image,
    "rich_text": _write_rich_text,
    "markdown": _write_markdown,
    "table": _write_table,
    "data_table": _write_table,
    "video": _write_video,
    "alert": _write_section,
    "card": _write_card_block,
    "carousel": _write_carousel,
    "container": _write_container,
    "context_actions": _write_actions,
    "divider": lambda writer, block: None,
}


def _write_text(writer: AlertWriter, text: JsonObject) -> None:
    """Append one of Slack's text objects."""
    if _string(text, "type") == "plain_text":
        writer.write_literal(_plain_text(text))
    else:
        writer.write_mrkdwn(_string(text, "text"))


def _plain_text(text: JsonObject) -> str:
    """Decode one of Slack's text objects of the type ``plain_text``."""
    decode = unescape if text.get("emoji") is False else decode_plain
    return decode(_string(text, "text"))


def _write_buttons(writer: AlertWriter, buttons: list[JsonObject]) -> None:
    """Append the buttons that are links. The others would need a Slack app."""
    links = [button for button in buttons if _string(button, "url")]
    writer.end_line()
    for index, button in enumerate(links):
        label = _plain_text(_object(button, "text"))
        writer.write(" · " if index else "")
        writer.write_link(_string(button, "url"), label)


def _write_rich_elements(writer: AlertWriter, parent: JsonObject) -> None:
    for element in _objects(parent, "elements"):
        with ExitStack() as marks:
            for name, style in _RICH_STYLES.items():
                if _object(element, "style").get(name):
                    marks.enter_context(writer.mark(style))
            _write_rich_element(writer, element)


def _write_rich_element(writer: AlertWriter, element: JsonObject) -> None:
    match _string(element, "type"):
        case "user" | "usergroup" as kind:
            writer.write_mention(_string(element, f"{kind}_id"))
        case "broadcast":
            writer.write_mention(HERE)
        case "channel":
            writer.write("#" + _string(element, "channel_id"))
        case "emoji":
            names = _string(element, "name").split("::")
            if tone := _number(element, "skin_tone"):
                names.append(f"skin-tone-{tone}")
            writer.write(emoji_sequence(names))
        case "link":
            writer.write_link(_string(element, "url"), _string(element, "text"))
        case "date" if not _string(element, "fallback"):
            writer.write(format_timestamp(_string(element, "timestamp")))
        case "color":
            writer.write_literal(_string(element, "value"))
        case _:
            text = _string(element, "text") or _string(element, "fallback")
            writer.write_literal(text)


# --- Reading untrusted JSON -----------------------------------------------------------


def _get(parent: JsonObject, key: str) -> object:
    # PowerShell and C# capitalize their properties.
    return parent.get(key, parent.get(key.capitalize()))


def _string(parent: JsonObject, key: str) -> str:
    """Return a value as text. PowerShell makes an array of a command's output."""
    value = _get(parent, key)
    if isinstance(value, bool) and key != "value":
        return ""
    # A list of many short lines would take thirty times their size.
    lines = StringIO()
    for name, text in _values_in(value):
        lines.write(f"\n{name}: {text}" if name else f"\n{text}")
    return lines.getvalue().removeprefix("\n")


def _number(parent: JsonObject, key: str) -> int:
    value = _get(parent, key)
    return value if isinstance(value, int) and 0 < value < 10**9 else 0


def _object(parent: JsonObject, key: str) -> JsonObject:
    return _as_object(_get(parent, key))


def _objects(parent: JsonObject, key: str) -> list[JsonObject]:
    values = _get(parent, key)
    if isinstance(values, str):
        values = parse_json(values)  # A form has JSON in its fields.
    if isinstance(values, dict) and all(map(str.isdigit, values)):
        values = list(values.values())  # This is a PHP array with gaps.
    # PowerShell unwraps an array that has one element.
    listed = values if isinstance(values, list) else [values]
    return list(filter(None, map(_as_object, listed)))


def _as_object(value: object) -> JsonObject:
    # PowerShell turns an object into a string if it is nested too deeply.
    if isinstance(value, str) and value:
        return {"text": value}
    return value if isinstance(value, dict) else {}


def _values_in(content: object) -> Iterator[tuple[str, str]]:
    """
    Yield the text of each value in some JSON, with the nearest key above it.

    Only the first value in an array has the array's key. Repeating the key would make
    the output many times larger than the input.
    """
    stack: list[Iterator[tuple[str, object]]] = [iter([("", content)])]
    while stack:
        for key, value in stack[-1]:
            if isinstance(value, (dict, list)):
                stack.append(_children(key, value))
                break
            if value not in (None, ""):
                yield _valid_unicode(key), _valid_unicode(str(value))
        else:
            stack.pop()


def _children(
    key: str, parent: JsonObject | list[object]
) -> Iterator[tuple[str, object]]:
    if isinstance(parent, dict):
        return (item for item in parent.items() if not _IGNORED_KEYS.fullmatch(item[0]))
    elements = (each for each in parent if each not in (None, ""))
    return zip(chain([key], repeat("")), elements, strict=False)


def _mentions_in(content: object) -> set[str]:
    return {each for _, text in _values_in(content) for each in mentions_in(text)}


def _valid_unicode(text: str) -> str:
    text = unify_line_ends(text)
    if text.isascii():
        return text
    return _SURROGATE.sub("\N{REPLACEMENT CHARACTER}", text)
