"""Tests for turning Slack's payloads into alerts, and alerts into spans."""

import gzip
import json
import tomllib
import tracemalloc
from pathlib import Path
from urllib.parse import quote_plus

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import msgpack

from gossipchat.base.errors import UsageError
from gossipchat.base.types import PersonId
from gossipchat.chat.model import spans as tree
from gossipchat.chat.model.alerts import MAX_MARKS, Alert, Mark, MarkStyle
from gossipchat.chat.model.bodies import Notice
from gossipchat.chat.model.entries import MAX_TEXT_BYTES
from gossipchat.chat.model.markup import find_mentions
from gossipchat.chat.model.spans import Severity, Span, Spans, Text
from gossipchat.chat.model.validation import validate_body
from gossipchat.chat.protocol.core.decoding import formatting_of
from gossipchat.chat.protocol.core.deletions import empty_body
from gossipchat.client.layout import lay_out
from gossipchat.cluster.log.entry import MAX_ENTRY_BYTES
from gossipchat.server.irc.formatting import render_spans
from gossipchat.server.web.request_bodies import UnsupportedBodyError
from gossipchat.server.web.slack_payloads import SHORTENED_NOTE, parse_request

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
        (":spiral_note_pad: :octagonal_sign: :flag-se:", (Text("🗒\ufe0f 🛑 🇸🇪"),)),
        (":satellite: :robot_face:", (Text("🛰\ufe0f 🤖"),)),
        (":+1::skin-tone-2::v::skin-tone-6:", (Text("👍🏻✌🏿"),)),
        (":male-cook::skin-tone-3:", (Text("👨🏼\u200d🍳"),)),
        (">>> a\n\n*b*", (tree.Quote((Text("a\n\n"), bold("b"))),)),
        ("&gt;&gt;&gt;\na```b```", (tree.Quote((Text("a"),)), tree.CodeBlock("b"))),
        (":fire:*up* :fire:Up", (Text("🔥"), bold("up"), Text(" 🔥Up"))),
        ("🔥*up*", (Text("🔥"), bold("up"))),
        ("_db_1 is up_", (tree.Italic((Text("db_1 is up"),)),)),
        (f"_<{URL}_|log>_", (tree.Italic((link("log", URL + "_"),)),)),
        (f"<{URL}|*log*>", (tree.Bold((link("log"),)),)),
        (f"<{URL}|`a1`> `<{URL}|b2>`", (link("a1"), Text(" "), link("b2"))),
        ("<tel:1|call> <ssh://db1|db>", (Text("call (tel:1) db (ssh://db1)"),)),
        (f"<!date^1^{{date}}^{URL}|May 1>", (link("May 1"),)),
        ("<!date^60^{date}> <!date^x>", (Text("1970-01-01 00:01:00 UTC x"),)),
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
        "arn:aws:s3:*:* _private_name",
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
    blocks = [{"type": "future", "rows": [[{"type": "raw_text", "text": "db1"}]]}]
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
        ({"blocks": [{"type": "markdown", "text": "<@ines> `@milo`"}]}, ["ines"]),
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
        (FORM, "channel=ops&text=a b", "a b"),
        (FORM, 'channel=ops&payload={"text": "a b"}', "a b"),
        (FORM, "GET /?a=1&payload=x failed", "GET /?a=1&payload=x failed"),
        ("text/plain", "{not JSON}\n", "{not JSON}"),
        (JSON, '{"text": "a "b""}', '{"text": "a "b""}'),
        (JSON, '[{"host": "db1", "up": false}]', "host: db1\nup: False"),
        (FORM, "text=R&D is down", "text=R&D is down"),
        (FORM, "text=f%FCr", "f\ufffdr"),
        (FORM + "; charset=ISO-8859-1", "text=f%FCr+%80", "für €"),
        (FORM, "_charset_=shift_jis&text=%83e%83X%83g", "テスト"),
        (FORM, "text=%FF%FEh%00i%00", "hi"),
        (FORM, "host=db1&message=disk+full%21", "host: db1\nmessage: disk full!"),
        (FORM, "text=one&text=two", "one\ntwo"),
        (FORM, "load=5+3", "load=5+3"),
        (JSON, '{"text": "a\\rb\\r\\n> c"}', "a\nb\nc"),
        ("text/plain; charset=nonsense", "für", "für"),
        ("text/plain", "one stray\0 byte", "one stray byte"),
        ("multipart/form-data", '{"text": "hi"}', "hi"),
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


def test_top_level_fallback_is_shown_only_if_there_is_nothing_else() -> None:
    """GitLab sends its headline as both."""
    commits = [{"text": "1a2b: Round"}]

    body = alert(text="Pushed", fallback="Pushed", attachments=commits)

    assert body.text == "Pushed\n1a2b: Round"
    assert alert(text="Pushed", fallback="Pushed").text == "Pushed"
    assert alert(fallback="Pushed").text == "Pushed"


@pytest.mark.parametrize(
    ("markdown", "expected"),
    [
        ("__a__ *b*", (bold("a"), Text(" "), tree.Italic((Text("b"),)))),
        ("~~gone~~", (tree.Strikethrough((Text("gone"),)),)),
        ("```python\nx = 3\n```", (tree.CodeBlock("x = 3"),)),
        ("## Up :fire:\nb", (tree.Heading((Text("Up 🔥"),)), Text("b"))),
        ("> a\n> b\n\nc", (tree.Quote((Text("a\nb"),)), Text("c"))),
        ("a\nb\n\nc\n\n---\nd", (Text("a\nb\n\nc\nd"),)),
        ("- a\n  - [x] b\n\n3. c\n3. d", (Text("• a\n    • ☑ b\n3. c\n4. d"),)),
        ("a|b\n-|-\n1|2", (bold("a"), Text(" | "), bold("b"), Text("\n1 | 2"))),
        (f"[**log**]({URL}) ![graph]({URL})", (link("log"), Text(" "), link("graph"))),
        (f"<{URL}|the log>", (link("the log"),)),
        ("https://x.org/__a__/%20", (link(*["https://x.org/__a__/%20"] * 2),)),
        (r"\*a\* &amp;lt; <b>", (Text("*a* &lt; <b>"),)),
    ],
)
def test_markdown_block_is_standard_markdown(markdown: str, expected: Spans) -> None:
    assert spans_of(alert(blocks=[{"type": "markdown", "text": markdown}])) == expected


@pytest.mark.full
@pytest.mark.parametrize(
    "markdown", ["*" * 5000 + "a" + "*" * 5000, "> # **a** b\n\n" * 900], ids=len
)
def test_markdown_that_nests_deeply_or_overflows_is_a_valid_alert(
    markdown: str,
) -> None:
    payload = json.dumps({"blocks": [{"type": "markdown", "text": markdown}]})

    body = parse_request(JSON, payload.encode(), 2000)

    assert validate_body(body, 2000) == body and body.text.startswith("a")


def test_table_has_a_line_for_each_row_and_a_video_is_a_link() -> None:
    rich = {"type": "rich_text", "elements": [{"elements": [{"text": "down"}]}]}
    table = {"type": "table", "rows": [[{"text": "Host"}, "State"], ["db1", rich]]}
    video = {"type": "video", "title": {"text": "Demo"}, "video_url": URL}

    body = alert(text="fallback", blocks=[table, video])

    assert spans_of(body) == (Text("Host | State\ndb1 | down\n"), link("Demo"))


def test_cards_and_containers_show_their_content_without_markup() -> None:
    text = {"type": "mrkdwn", "text": "*db1* &amp; db2"}
    button = {"type": "button", "text": {"text": "Open"}, "url": URL, "action_id": "a"}
    card = {"type": "card", "title": "Down", "body": text, "actions": [button]}
    date = {"type": "date", "timestamp": 60}
    blocks = [
        {"type": "carousel", "elements": [card]},
        {"type": "container", "title": "More", "child_blocks": [card]},
        {"type": "alert", "level": "error", "text": text},
        {"type": "data_table", "caption": "Load", "rows": [[{"value": 0}]]},
        {"type": "context_actions", "elements": [{"type": "icon_button", "value": 1}]},
        {"type": "rich_text", "elements": [{"elements": [date]}]},
    ]

    assert alert(text="fallback", blocks=blocks).text.split("\n") == [
        *("Down", "db1 & db2", "Open"),
        *("More", "Down", "db1 & db2", "Open"),
        *("db1 & db2", "Load", "0", "1970-01-01 00:01:00 UTC"),
    ]


def test_deeply_nested_blocks_lose_no_text() -> None:
    items = "".join(f"{'  ' * depth}- item{depth}\n" for depth in range(12))
    block: object = {"type": "section", "text": "innermost"}
    for _ in range(300):
        block = {"type": "container", "child_blocks": [block]}

    assert "item11" in alert(blocks=[{"type": "markdown", "text": items}]).text
    assert alert(blocks=[block]).text == "innermost"


def test_options_without_any_text_are_not_an_alert() -> None:
    with pytest.raises(UsageError, match="no text"):
        alert(text="", unfurl_links=False, response_type="in_channel")


MULTIPART = 'Multipart/Form-Data; Boundary="x y"'


def multipart(*parts: tuple[str, bytes]) -> bytes:
    head = b"--x y\r\nContent-Disposition: form-data; "
    encoded = (b"%b%b\r\n\r\n%b\r\n" % (head, a.encode(), b) for a, b in parts)
    return b"".join(encoded) + b"--x y--\r\n"


@pytest.mark.parametrize(
    ("content_type", "body"),
    [
        ("text/plain; charset=latin1", "für €".encode("cp1252")),
        ('text/plain; Charset="UTF-16BE"', "für €".encode("utf-16-be")),
        ("text/plain; charset=latin1", "für €".encode("utf-8-sig")),
        (FORM, "text=f%C3%BCr+€".encode("utf-16")),
        (MULTIPART, multipart(('filename="a"; name=text', "für €".encode("utf-16")))),
        (
            MULTIPART,
            multipart(
                ('name="file"; filename="graph.png"', b"\x89PNG\0\0\0\0"),
                (
                    "name=text\r\nContent-Type: text/plain; charset=cp1252",
                    b"f\xfcr \x80",
                ),
            ),
        ),
        (
            MULTIPART,
            multipart(
                ("name=text\r\nContent-Transfer-Encoding: base64", b"ZsO8ciDigqw=")
            ),
        ),
    ],
    ids=range(7),
)
def test_byte_order_mark_or_else_the_charset_decides(
    content_type: str, body: bytes
) -> None:
    assert parse_request(content_type, body).text == "für €"


@pytest.mark.parametrize(
    ("content_type", "body", "error", "cause"),
    [
        (JSON, gzip.compress(b"down", mtime=0), UnsupportedBodyError, "not text"),
        (JSON, "down".encode("utf-16-le"), UnsupportedBodyError, "not text"),
        (JSON, "down".encode("utf-32"), UnsupportedBodyError, "not text"),
        ("a/b; charset=ibm037", "up".encode("cp037"), UnsupportedBodyError, "charset"),
        (MULTIPART, multipart(("name=text", b"a"))[:-10], UsageError, "incomplete"),
        ("multipart/form-data", multipart(("name=a", b"a")), UsageError, "no boundary"),
        (JSON, b"[" * 200_000, UsageError, "nested too deeply"),
    ],
    ids=range(7),
)
def test_body_that_would_be_garbage_is_refused_with_the_cause(
    content_type: str, body: bytes, error: type[UsageError], cause: str
) -> None:
    with pytest.raises(UsageError, match=cause) as refusal:
        parse_request(content_type, body)

    assert refusal.type is error


def test_alert_in_an_undeclared_encoding_is_posted_with_replacements() -> None:
    assert parse_request("", "Диск db1".encode("cp1251")).text == "\ufffd" * 4 + " db1"
