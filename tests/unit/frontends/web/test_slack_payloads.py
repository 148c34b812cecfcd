"""Tests for turning Slack's payloads into alerts, and alerts into spans."""

import json
import tomllib
import tracemalloc
from pathlib import Path
from urllib.parse import quote_plus

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import msgpack

from gossipchat.chat.core.decoding import formatting_of
from gossipchat.chat.core.deletions import empty_body
from gossipchat.chat.model import spans as tree
from gossipchat.chat.model.alerts import MAX_MARKS, Alert, Mark, MarkStyle
from gossipchat.chat.model.bodies import Notice
from gossipchat.chat.model.entries import MAX_TEXT_BYTES
from gossipchat.chat.model.markup import find_mentions
from gossipchat.chat.model.spans import Severity, Span, Spans, Text
from gossipchat.chat.model.validation import validate_body
from gossipchat.client.layout import lay_out
from gossipchat.frontends.irc.formatting import render_spans
from gossipchat.frontends.web.slack_payloads import SHORTENED_NOTE, parse_request
from gossipchat.gossip.log.entry import MAX_ENTRY_BYTES
from gossipchat.team.person import PersonId

JSON = "application/json; charset=utf-8"
FORM = "application/x-www-form-urlencoded"
URL = "https://example.org/a_b_c?x=1&y=2"


def alert(**payload: object) -> Notice:
    return parse_request(JSON, json.dumps(payload).encode())


def spans_of(body: Notice) -> Spans:
    return formatting_of(body) or (Text(body.text),)


def link(label: str, url: str = URL) -> Span:
    return tree.Hyperlink(url=url, children=(Text(label),))


def bold(text: str) -> Span:
    return tree.Bold((Text(text),))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("*up* now", (bold("up"), Text(" now"))),
        ("**up**", (bold("up"),)),
        ("_*both*_", (tree.Italic((bold("both"),)),)),
        ("~gone~", (tree.Strikethrough((Text("gone"),)),)),
        ("`a &lt; *b*`", (tree.Code("a < *b*"),)),
        (f"<{URL.replace('&', '&amp;')}|[FIRING] *x*>", (link("[FIRING] *x*"),)),
        (f"*<{URL}|log>*", (tree.Bold((link("log"),)),)),
        (f"<{URL}>", (link(URL),)),
        (URL, (link(URL),)),
        ("<https://example.org/a b|c>", (link("c", "https://example.org/a%20b"),)),
        ("a\n```x\n  *y*```\nb", (Text("a"), tree.CodeBlock("x\n  *y*"), Text("b"))),
        ("&gt; one\n> two\nb", (tree.Quote((Text("one\ntwo"),)), Text("b"))),
        ("\x1b[01;31m\x1b[Kfrom grep\x1b[m\x1b[K", (Text("from grep"),)),
        ("cut in half \ud83d", (Text("cut in half \ufffd"),)),
        ("<!channel> :fire:", (tree.Here("@here"), Text(" 🔥"))),
        (":fire::fire:", (Text("🔥🔥"),)),
        ("<#C1|ops> <!date^1^{date}|May 1>", (Text("#ops May 1"),)),
        ("\x1b[31mred\x1b[0m\x02\r\nnext", (Text("red\nnext"),)),
    ],
)
def test_mrkdwn_becomes_spans(text: str, expected: Spans) -> None:
    assert spans_of(alert(text=text)) == expected


@pytest.mark.parametrize(
    "text",
    [
        "rm /srv/*/tmp/* *.log",
        "node_disk_free_bytes < 2 * 3 * 4 > 1",
        "__init__ at 12:100:30 on fe80::a:b:c, :unknown:",
        "<javascript:alert(1)|click> <nil>",
        "cd ~/a ~/b",
        "find . -name '*.log*' -path '*/tmp*'",
        "Vault::key::read failed on 2001:db8::100::1",
        "<!DOCTYPE html> <# note #> @channel-bot",
    ],
)
def test_text_that_only_resembles_formatting_is_unchanged(text: str) -> None:
    assert spans_of(alert(text=text)) == (Text(text),)


LITERAL = "*tmp*\n> `a` _b_ ~c~"


@pytest.mark.parametrize(
    "payload",
    [
        {"text": LITERAL, "mrkdwn": False},
        {"text": LITERAL, "mrkdwn": "false", "blocks": [{"type": "divider"}]},
        {"type": LITERAL},
        {"attachments": [{"text": LITERAL, "mrkdwn_in": ["pretext"]}]},
        {"attachments": [{"text": LITERAL, "mrkdwn": False}]},
        {"attachments": [{"pretext": LITERAL, "mrkdwn_in": ["text"]}]},
        {"attachments": [{"fields": [{"value": LITERAL}], "mrkdwn_in": []}]},
        {"attachments": [{"footer": LITERAL, "mrkdwn_in": "text"}]},
        {"attachments": [{"fallback": LITERAL}]},
        {
            "blocks": [
                {"type": "section", "fields": [{"type": "plain_text", "text": LITERAL}]}
            ]
        },
    ],
)
def test_text_for_which_the_sender_turned_markup_off_is_unchanged(
    payload: dict[str, object],
) -> None:
    assert alert(**payload).text == LITERAL


def test_only_the_parts_in_mrkdwn_in_are_formatted() -> None:
    attachment = {"pretext": "*a*", "text": "*b* <!here>", "mrkdwn_in": ["pretext"]}

    assert alert(attachments=[attachment]).text == "a\n*b* @here"


def test_plain_text_can_turn_emoji_off() -> None:
    text = {"type": "plain_text", "text": ":fire:", "emoji": False}

    assert alert(blocks=[{"type": "header", "text": text}]).text == ":fire:"


def test_attachment_becomes_a_card_and_unused_fields_are_ignored() -> None:
    attachment = {
        "color": "danger",
        "pretext": "Look",
        "title": "[FIRING:1] DiskFull",
        "title_link": URL,
        "text": "",
        "fallback": "not shown",
        "author_name": None,
        "fields": [{"title": "Host", "value": "db1", "short": 0}, 7, {"value": 95}],
        "footer": "Prometheus",
        "actions": False,
    }

    body = alert(text="", channel="#other", username="anna", attachments=[attachment])

    assert body.text == "Look\n[FIRING:1] DiskFull\nHost: db1\n95\nPrometheus"
    parts = (
        tree.Heading((link("[FIRING:1] DiskFull"),)),
        tree.Field((bold("Host: "), Text("db1"))),
        tree.Field((Text("95"),)),
        tree.Footnote((Text("Prometheus"),)),
    )
    assert spans_of(body) == (Text("Look"), tree.Card(Severity.DANGER, parts))
    assert empty_body(body) == Notice(text="")


def test_blocks_replace_the_text() -> None:
    def plain(text: str) -> object:
        return {"type": "plain_text", "text": text}

    item = {"elements": [{"type": "text", "text": "one", "style": {"bold": True}}]}
    blocks = [
        {"type": "header", "text": plain("*Deploy* :tada:")},
        {"type": "divider"},
        {"type": "section", "fields": [{"type": "mrkdwn", "text": "*Env*\nprod"}]},
        {"type": "image", "image_url": URL, "alt_text": "graph"},
        {"type": "actions", "elements": [{"text": plain("Open"), "url": URL}, {}]},
        {
            "type": "rich_text",
            "elements": [{"type": "rich_text_list", "elements": [item]}],
        },
        {"type": "context", "elements": [plain("a"), {"type": "image"}, plain("b")]},
    ]

    assert spans_of(alert(text="fallback", blocks=blocks)) == (
        tree.Heading((Text("*Deploy* 🎉"),)),
        tree.Field((bold("Env: "), Text("prod"))),
        *(link("graph"), Text("\n"), link("Open"), Text("\n• "), bold("one")),
        tree.Footnote((Text("a · b"),)),
    )


def test_unknown_block_is_shown_as_text_along_with_the_fallback() -> None:
    blocks = [{"type": "table", "rows": [[{"type": "raw_text", "text": "db1"}]]}]
    attachment = {"blocks": blocks, "fallback": "down"}

    assert alert(text="down", blocks=blocks).text == "down\ndb1"
    assert alert(attachments=[attachment]).text == "db1\ndown"


@pytest.mark.parametrize(
    ("payload", "nicks"),
    [
        ({"text": "cc<@ines><@U1|milo>-team"}, ["ines", "milo"]),
        ({"text": "<@ines>", "blocks": [{"type": "header", "text": "x"}]}, ["ines"]),
        ({"attachments": [{"title": "<@ines> down", "title_link": URL}]}, ["ines"]),
        ({"text": "word " * 10_000 + "<@ines> @milo."}, ["ines", "milo"]),
        ({"message": "<@ines>"}, ["ines"]),
        ({"text": "`@ines` root@milo"}, []),
        (
            {
                "blocks": [
                    {"type": "header", "text": {"type": "plain_text", "text": "@ines"}}
                ]
            },
            [],
        ),
    ],
)
def test_alert_mentions_whom_its_sender_meant(
    payload: dict[str, object], nicks: list[str]
) -> None:
    body = alert(**payload)
    people = {nick: PersonId(nick) for nick in ("ines", "milo")}

    assert list(find_mentions(body.text, people, body.alert)) == nicks


SENDERS = tomllib.loads(Path(__file__).with_name("senders.toml").read_text("utf-8"))


@pytest.mark.parametrize("name", SENDERS)
def test_payload_of_a_known_sender_arrives_with_all_of_its_content(name: str) -> None:
    sender = SENDERS[name]
    text = sender.get("body") or "payload=" + quote_plus(sender["payload"])

    body = parse_request(sender["type"], text.encode(sender.get("encoding", "utf-8")))

    assert body.text == sender["text"]
    spans = tree.walk(spans_of(body))
    links = [span.url for span in spans if isinstance(span, tree.Hyperlink)]
    assert links == sender.get("links", [])


@pytest.mark.parametrize(
    ("color", "severity"),
    [
        ("good", "good"),
        ("#36A64F", "good"),
        ("D63232", "danger"),
        ("#e01e5a", "danger"),
        ("#fa0", "warning"),
        ("#439FE0", "info"),
        ("#cccccc", "none"),
        ("url(x)", "none"),
    ],
)
def test_color_is_classified_by_its_hue(color: str, severity: Severity) -> None:
    body = alert(attachments=[{"color": color, "fallback": "x"}])

    assert spans_of(body) == (tree.Card(severity, (Text("x"),)),)


@pytest.mark.parametrize(
    ("content_type", "body", "text"),
    [
        (FORM, "backup finished: 100% a+b & *c*", "backup finished: 100% a+b & *c*"),
        (FORM, '{"text": "a & b\nc"}', "a & b\nc"),
        (FORM, 'payload={"text": "a+b & c"}', "a+b & c"),
        (FORM, "payload=" + quote_plus('{"text": "a+b & é"}'), "a+b & é"),
        (FORM, "text=a+b", "a b"),
        (FORM, "channel=%23ops&text=a+b", "a b"),
        (FORM, "GET /?a=1&payload=x failed", "GET /?a=1&payload=x failed"),
        ("text/plain", "{not JSON}\n", "{not JSON}"),
        (JSON, '{"text": "a "b""}', '{"text": "a "b""}'),
        (JSON, '[{"host": "db1", "up": false}]', "host: db1\nup: False"),
        (FORM, "text=R&D is down", "text=R&D is down"),
        (FORM, "text=f%FCr", "für"),
        ("multipart/form-data; boundary=x", "--x", "--x"),
        ("", "\n\nhello\n", "hello"),
    ],
)
def test_body_is_recognized_by_its_content(
    content_type: str, body: str, text: str
) -> None:
    assert parse_request(content_type, body.encode()).text == text


@pytest.mark.parametrize("limit", [4000, MAX_TEXT_BYTES])
@pytest.mark.parametrize(
    "part", ["a", "é", "*a* ", "\n\n\nx", f"<{URL * 30}|x> "], ids=len
)
def test_long_alert_is_shortened_and_keeps_its_title_and_buttons(
    part: str, limit: int
) -> None:
    text = part * (70_000 // len(part))
    card = {"title": "Down", "text": text, "actions": [{"text": "Mute", "url": URL}]}

    body = parse_request(JSON, json.dumps({"attachments": [card]}).encode(), limit)

    assert validate_body(body, limit) == body
    assert body.text.startswith("Down\n") and body.text.endswith(SHORTENED_NOTE)
    assert "\nMute" in body.text


def test_longest_alert_fits_into_an_entry_and_loses_only_formatting() -> None:
    fields = [{"value": "x" * 70} for _ in range(MAX_MARKS)]
    body = alert(attachments=[{"fields": fields, "footer": f"<{URL}|last>"}])

    assert body.text.endswith(f"last ({URL})")
    room_for_text = MAX_TEXT_BYTES - len(body.text)
    assert len(msgpack.encode(body)) + room_for_text < MAX_ENTRY_BYTES - 10_000


MARKS = st.builds(
    Mark,
    style=st.sampled_from([*MarkStyle, "future"]),
    start=st.integers(-2, 12),
    end=st.integers(-2, 12),
    value=st.sampled_from(["", "danger", "javascript:x", URL]),
)


@pytest.mark.promise("hostile-text")
@settings(max_examples=150)
@given(st.lists(MARKS, max_size=12))
def test_any_marks_keep_the_text_and_make_no_unsafe_link(marks: list[Mark]) -> None:
    spans = spans_of(Notice(text="abcde\nfghi", alert=Alert(marks=tuple(marks))))

    assert tree.plain_text(spans).replace("\n", "") == "abcdefghi"
    links = [span for span in tree.walk(spans) if isinstance(span, tree.Hyperlink)]
    assert all(each.url == URL for each in links)
    assert render_spans(spans) and lay_out(spans)


def test_title_beside_the_text_is_shown_above_it() -> None:
    alert = parse_request("", b'{"title": "DB down", "text": "see graph"}')
    assert alert.text == "DB down\nsee graph"


def test_alert_of_many_quoted_lines_takes_little_more_memory_than_its_size() -> None:
    body = json.dumps({"text": "> a\n" + ">\n" * 30_000}).encode()
    tracemalloc.start()
    try:
        parse_request("application/json", body)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak < 20 * len(body)
