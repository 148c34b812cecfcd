"""Tests for parsing the text of a message into spans."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import json

from gossipchat.base.errors import UsageError
from gossipchat.base.types import PersonId
from gossipchat.chat.model.markup import find_mentions, may_have_markup, parse_markup
from gossipchat.chat.model.markup.links import MAX_URL_CHARACTERS, is_safe_url
from gossipchat.chat.model.markup.mentions import unknown_nicks
from gossipchat.chat.model.spans import (
    Bold,
    Code,
    CodeBlock,
    Color,
    Here,
    Hyperlink,
    Italic,
    List,
    ListItem,
    Mention,
    Quote,
    Span,
    Spans,
    Strikethrough,
    Text,
    Underline,
    mentioned_people,
    plain_text,
    walk,
    with_current_nicks,
)

ANNA = PersonId("a" * 32)
OTHER_BERT = PersonId("b" * 32)
PEOPLE = {"anna": ANNA, "bert~1a2b": OTHER_BERT}
SITE = "https://w.example/"


def parse(text: str) -> Spans:
    """
    Parse a message's text as a receiver does, using the sender's list of mentions.
    """
    mentions = find_mentions(text, PEOPLE)
    spans = parse_markup(text, mentions)
    return (Text(text),) if spans is None else spans


def urls_in(text: str) -> list[str]:
    return [span.url for span in walk(parse(text)) if isinstance(span, Hyperlink)]


def only(text: str) -> Spans:
    return (Text(text),)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a **b** c", (Text("a "), Bold(only("b")), Text(" c"))),
        ("*a* _b_", (Italic(only("*a*")), Text(" "), Italic(only("_b_")))),
        ("~~**a**~~", (Strikethrough((Bold(only("a")),)),)),
        ("`*a*`", (Text("`"), Code("*a*"), Text("`"))),
        (
            "echo `date` ```ls```",
            (Text("echo `"), Code("date"), Text("` "), Code("ls")),
        ),
        (
            "(**a**), _b c_!",
            (Text("("), Bold(only("a")), Text("), "), Italic(only("_b c_")), Text("!")),
        ),
        ("これは**重要**です", (Text("これは"), Bold(only("重要")), Text("です"))),
        (
            "[**a**](https://a.example/(b))",
            (Hyperlink("https://a.example/(b)", (Bold(only("a")),)),),
        ),
        ("```make\ninstall```\nok", (CodeBlock("install", "make"), Text("ok"))),
        ("```python3.11\nx\n```", (CodeBlock("x", "python3.11"),)),
        ("```/build\nx\n```", (CodeBlock("/build\nx"),)),
        ("```reboot\n```", (CodeBlock("reboot"),)),
        ("see: ```\n*a*\n```", (Text("see: "), CodeBlock("*a*"))),
        (
            "1. a\n   ```\n   b\n   ```",
            (List((ListItem((Text("a"), CodeBlock("b")), "1."),)),),
        ),
        (
            "1. a\n   ```\n*b*\n   ```",
            (List((ListItem(only("a"), "1."),)), CodeBlock("*b*")),
        ),
        ("$ a\n```\n*b*\n```", (Text("$ a"), CodeBlock("*b*"))),
        ("```\n\x1b[31m@anna\x1b[0m \x02a\n```", (CodeBlock("@anna a"),)),
        ("a\nb:\n> c", (Text("a\nb:"), Quote(only("c")))),
        ("`a`  \n\n\n\n  b", (Text("`"), Code("a"), Text("`  \n\n\n\n  b"))),
        (
            "[docs](https://a.example/)",
            (Hyperlink("https://a.example/", only("docs")),),
        ),
        (
            "a\n```py\n  *x*\n\ny\n```\nb",
            (Text("a"), CodeBlock("  *x*\n\ny", "py"), Text("b")),
        ),
        ("```ls -l\npwd```", (CodeBlock("ls -l\npwd"),)),
        ("- a\n- b", (List((ListItem(only("a"), "-"), ListItem(only("b"), "-"))),)),
        ("3. a\nthanks", (List((ListItem(only("a"), "3."),)), Text("thanks"))),
        ("`a`\n  b\n\nc", (Text("`"), Code("a"), Text("`\n  b\n\nc"))),
    ],
)
def test_markdown_is_converted_to_spans(text: str, expected: Spans) -> None:
    assert parse(text) == expected


@pytest.mark.parametrize("code", ["f(x)", "a[_x_] * b\n    ~~^~~", "- `anna` @here"])
def test_pasted_traceback_is_a_code_block(code: str) -> None:
    traceback = (
        f'Traceback (most recent call last):\n  File "a.py"\n    {code}\nKeyError: 1'
    )

    assert parse(traceback) == (CodeBlock(traceback),)
    assert parse(f"look:\n{traceback}\n**why?**") == (
        Text("look:"),
        CodeBlock(traceback),
        Bold(only("why?")),
    )


@pytest.mark.parametrize("text", ["hello there", "3 builds failed", "-1", "1.5 s"])
def test_plain_text_is_recognized_without_parsing(text: str) -> None:
    assert not may_have_markup(text)


def test_line_after_a_quote_is_not_attributed_to_the_person_quoted() -> None:
    assert parse("> a\n> b\nno") == (Quote(only("a\nb")), Text("no"))


@pytest.mark.parametrize(
    "text",
    [
        *(
            "hello",
            "#lobby is quiet",
            "# comment *",
            "<b>a</b> &amp; *",
            "snake_case_name",
        ),
        *("pkg/__init__.py", "2*3*4", "a**b**c", "rm *.o *.a", "\\\\host\\share *"),
        *(">_<", ">>> 1 * 2", "+ added *", "*", "- ", "```", "*" * 20, "[a]() *"),
        'Traceback:\n  File "a.py", in __call__\n    f(*args, **kwargs)',
        *(
            "rm -r /srv/*/tmp/*",
            "grep .*timeout.* log",
            "ls **/a/** **/*.py",
            "/* a */",
        ),
        *(
            "find . -name \\*.py",
            "C:\\_build\\*",
            "¯\\_(ツ)_/¯",
            "def _f(self, type_):",
        ),
        *("_fields_ = []", "a=`date`", "`this' or `that'"),
        *("Title\n~~~~~\ntext", "$ echo `id` _a_\n- b\n> c", "1c1\n< a\n---\n> b"),
        *("* * * * * rm x", "- - a", "1. 2. 3.", ">   assert a", "a\nb\n> app@1 build"),
        "web | Traceback (most recent call last):\n> a.py in _f_\nweb | **a**",
        "a.c:1: error\n  return a * b;\n         ~~^~~",
    ],
)
def test_text_that_only_resembles_markdown_is_unchanged(text: str) -> None:
    assert parse_markup(text, {}) is None


def test_command_substitution_that_looks_like_inline_code_keeps_its_backticks() -> None:
    assert parse_markup("for f in `ls`; do", {}) == (
        Text(text="for f in `"),
        Code(text="ls"),
        Text(text="`; do"),
    )


@pytest.mark.parametrize(
    ("before", "path", "after"),
    [
        ("see ", "wiki/Mole_(unit)", ""),
        ("(see ", "a", ")"),
        ("(see ", "wiki/Mole_(unit)", ")"),
        ("(It is at ", "b", ".)"),
        ("[", "c", "]"),
        ("“", "d", "”"),
        ("見て ", "e", "。次に"),
        ("見て", "wiki/東京", "、次に"),
        ("（", "f", "）"),
        ("«", "g", "»"),
        ("", "wiki/L'Aquila", ""),
        ("", "watch?v=k3Xq9_", ""),
        ("", "a/_b_/*c*/d", ": read it"),
        ("**", "h", "**"),
        ("<", "i", ">"),
        ("\x02", "j", "\x02"),
        ("", "k", "\u202egpj.exe"),
    ],
)
def test_url_in_text_excludes_the_surrounding_punctuation(
    before: str, path: str, after: str
) -> None:
    assert urls_in(before + SITE + path + after) == [SITE + path]


@pytest.mark.parametrize(
    "text",
    [
        *("2. yes\n5. no\n9. later", "1) a\n1) b", "007. bond", "* * * * * backup.sh"),
        *(
            "rm *backup*",
            "- old\n+ new",
            f'[a]({SITE} "title")',
            f"[a]({SITE}?a&amp;b)",
        ),
    ],
)
def test_list_markers_globs_and_link_titles_are_shown_as_typed(text: str) -> None:
    assert plain_text(parse(text)) == text


def test_url_is_a_link_only_up_to_the_length_limit() -> None:
    longest = SITE.ljust(MAX_URL_CHARACTERS, "a")

    assert urls_in(longest) == [longest]
    assert urls_in(longest + "a") == []


def test_url_inside_another_is_not_a_second_link() -> None:
    url = f"{SITE}?next={SITE}"

    assert parse(url) == (Hyperlink(url, only(url)),)


def test_search_for_mentions_gives_up_after_thousands_of_near_misses() -> None:
    assert find_mentions("@annax " * 100 + "@anna", PEOPLE) == {"anna": ANNA}
    assert find_mentions("@annax " * 4000 + "@anna", PEOPLE) == {}


def test_address_that_starts_with_www_is_a_link() -> None:
    link = Hyperlink("https://www.example.org/a", only("www.example.org/a"))

    assert parse("www.example.org/a.") == (link, Text("."))


@pytest.mark.parametrize(
    "text",
    [
        "[a](javascript:alert(1))",
        "[a](data:text/html,x)",
        "[a](file:///etc/passwd)",
        "[a](//host.example)",
        f"`{SITE}`",
        "setup.py and README.md",
        "https://?",
    ],
)
def test_unsafe_urls_filenames_and_inline_code_are_not_parsed_as_links(
    text: str,
) -> None:
    assert urls_in(text) == []


@pytest.mark.parametrize(
    "text",
    [
        *(
            "@anna",
            "@Anna: hi",
            "ask @anna.",
            "(@anna's)",
            "**@anna**",
            "@anna.",
            "_@anna_",
        ),
        *("@annaさん", "> @anna", "failed for \x0307@anna\x0f", "x " * 2000 + "@anna"),
        *("@anna/@x", "@x/@anna", "@anna…", "@anna...so", "@anna—look", "«@anna»"),
        *("[@anna]", "¿@anna?", "@anna👍", "⚠️@anna", "＠anna", "@anna،", "@anna+@x"),
        *("请@anna看一下", "@anna님 확인", "ถาม@annaหน่อย", "so...@anna"),
        *("@x " * 2000 + "@anna", "@here " * 2000 + "@anna"),
    ],
    ids=lambda text: text[-20:],
)
def test_known_nick_is_parsed_as_a_mention(text: str) -> None:
    assert mentioned_people(parse(text)) == {ANNA}


@pytest.mark.parametrize(
    "text",
    [
        *("hanna", "@annabel", "anna@example.org", "me@anna", "/home/anna", "`@anna`"),
        *("```\n@anna\n```", SITE + "@anna", "@anna~ffff"),
        *("@anna-maria", "@anna.smith", "@anna_b", "@annaé", "@anna\u0301"),
        *("anna: hi", "ask anna @ noon", "@ anna", "anna @"),
    ],
    ids=lambda text: text[-20:],
)
def test_nick_is_not_a_mention_without_an_at_sign_or_inside_code_urls_or_other_words(
    text: str,
) -> None:
    assert mentioned_people(parse(text)) == set()


@pytest.mark.parametrize(
    ("nick", "text", "marked"),
    [
        ("田中", "明日は@田中さんです", ["@田中"]),
        ("林", "森林で@林さん", ["@林"]),
        ("สมชาย", "ถาม@สมชายหน่อย", ["@สมชาย"]),
        ("राम", "@रामायण, @राम।", ["@राम"]),
        ("strasse", "ß @Straße!", ["@Straße"]),
        ("josé", "@Jose\u0301, @jose", ["@Jose\u0301"]),
        ("o'neil", "(@o'neil's)", ["@o'neil"]),
        ("[away]", "@[away]: hi", ["@[away]"]),
    ],
)
def test_nick_in_any_script_is_a_mention(
    nick: str, text: str, marked: list[str]
) -> None:
    spans = parse_markup(text, find_mentions(text, {nick: ANNA})) or ()

    assert [span.text for span in spans if isinstance(span, Mention)] == marked


def test_too_many_mentions_are_refused_but_a_pasted_list_of_nicks_is_not() -> None:
    people = {f"p{number}": PersonId(f"{number:032}") for number in range(60)}

    assert list(find_mentions(" ".join(people) + " @p7", people)) == ["p7"]
    with pytest.raises(UsageError, match="at most 50"):
        find_mentions("@" + " @".join(people), people)


def test_unknown_nicks_exclude_code_addresses_packages_and_decorators() -> None:
    text = "@ana… @anna @bobさん `@a` b@c.org @types/node @cache() @5pm @anna-maria."

    assert unknown_nicks(parse(text)) == ["ana", "bob", "anna-maria"]


def test_here_keyword_and_suffixed_nicks_are_parsed_as_mentions() -> None:
    mention = Mention(person=OTHER_BERT, text="@bert~1a2b")

    assert parse("@here, @bert~1a2b") == (Here("@here"), Text(", "), mention)


def test_mention_shows_the_current_nick_whatever_the_sender_typed() -> None:
    spans = parse_markup("**@boss**", {"boss": ANNA})

    assert spans is not None
    assert plain_text(with_current_nicks(spans, lambda _person: "anna")) == "@anna"


def test_rename_changes_a_mention_but_not_the_same_word_in_ordinary_text() -> None:
    spans = parse_markup("I will go, @will", {"will": ANNA})

    assert spans is not None
    renamed = with_current_nicks(spans, lambda _person: "never")
    assert plain_text(renamed) == "I will go, @never"


def test_irc_codes_become_styles_and_are_removed_from_the_text() -> None:
    text = "\x02nightly\x02 \x0304,01failed \x1f*2*\x0f \x11ls\x11\x04ff0000\x16!"

    assert parse(text) == (
        Bold(only("nightly")),
        Text(" "),
        Color(4, only("failed ")),
        Color(4, (Underline(only("*2*")),)),
        Text(" "),
        Code("ls"),
        Text("!"),
    )


def test_terminal_colors_become_styles_and_other_sequences_stay_visible() -> None:
    text = "\x1b[01;31m\x1b[Ka\x1b[22mb\x1b[38;5;1m_c_\x1b[92md\x1b(B\x1b[m\x1b[2J"

    assert parse(text) == (
        Color(4, (Bold(only("a")),)),
        Color(4, only("b")),
        Text("_c_"),
        Color(3, only("d")),
        Text("\x1b[2J"),
    )


def test_code_block_of_the_maximum_size_is_parsed_whole() -> None:
    code = "a[*b*] > c\n" * 2700

    assert parse(f"```\n{code}```") == (CodeBlock(code.removesuffix("\n")),)


@pytest.mark.parametrize(
    "unit",
    [
        *("*a ", "*a* ", "**_", "[", "[a](", "[a](https://a.b) ", "> ", "> a\n", "- "),
        *("- a\n", "a*\n\n", "`a` ", "\x02a", "https://a.b/ ", "@here ", "@anna "),
        *("```\na\n", "a ```\n", "- a\n  ```\n  ```\n", "\x1b[1ma"),
    ],
)
def test_maximum_size_message_parses_to_a_small_span_tree_and_loses_no_text(
    unit: str,
) -> None:
    text = unit * (30_000 // len(unit)) + " the end"

    spans = parse(text)

    assert len(list(walk(spans))) < 1500
    assert plain_text(spans).endswith("the end")


def test_deeply_nested_emphasis_parses_to_a_shallow_span_tree() -> None:
    encoded = json.encode(parse("*a " * 150 + "b* " * 150))

    assert encoded.count(b'"children"') < 20


def source_pattern(spans: Spans) -> str:
    """Return a regular expression for any markup that could produce the spans."""
    return "".join(map(span_pattern, spans))


WORD_START = r"(?<![a-zA-Z0-9/\\.=])"
WORD_END = r"(?![a-zA-Z0-9/\\=])"


def span_pattern(span: Span) -> str:
    if isinstance(span, Text | Mention | Here | Code | CodeBlock):
        # A line in a quote or a list item has that block's prefix.
        inner = r"\n[> ]*".join(map(re.escape, span.text.split("\n")))
    else:
        inner = source_pattern(span.children)
    match span:
        case Bold():
            return rf"{WORD_START}\*\*{inner}\*\*{WORD_END}"
        case Strikethrough():
            return f"{WORD_START}~~{inner}~~{WORD_END}"
        case Italic():
            return f"(?=[*_]){inner}"
        case Code():
            return f"(?:```{inner}```|(?<=`){inner}(?=`))"
        case Hyperlink(url=url):
            return rf"(?:\[{inner}\]\({re.escape(url)}\)|{inner})"
        case CodeBlock(language=language):
            label = re.escape(language)
            return rf"[\n> ]*```+ *{label}[\n> ]*{inner}[\n> ]*(?:```+[ \t]*)?[\n> ]*"
        case Quote():
            return rf"\n*[> ]*> [\n> ]*{inner}[\n> ]*"
        case ListItem(marker=marker):
            return rf"[\n> ]*{re.escape(marker)} {inner}[\n> ]*"
    return inner


def joined(*pieces: str, max_size: int) -> st.SearchStrategy[str]:
    return st.lists(st.sampled_from(pieces), min_size=1, max_size=max_size).map("".join)


@given(
    joined(
        *"*_~`[]()\\>-+./=& \n\t",
        *("**", "~~", "```", "\n```\n", "\n> ", "\n- ", "\n7. ", "\n  ", " **", "** "),
        *(" _", "_ ", "word", "py", "語", "@anna", "@here", SITE, f"]({SITE})"),
        max_size=20,
    )
)
def test_formatting_removes_only_unambiguous_markup(text: str) -> None:
    spans = parse(text)

    assert re.fullmatch(source_pattern(spans), text)
    assert json.decode(json.encode(spans), type=Spans) == spans
    assert all(map(is_safe_url, urls_in(text)))


PATHS = st.tuples(
    st.sampled_from(["/", "./", "~/", "*/", "**/", "C:\\", "\\", "'*", "*.", ".*"]),
    joined(*"/\\*_~.?[]", "**", "src", "__init__", max_size=6),
).map("".join)
GLOBS = st.sampled_from(
    ["*", "*tmp*", "*old", "new*", "_build", "_a_", "~", "-rf", "|", ">"]
)


@given(st.lists(PATHS | GLOBS, max_size=6))
def test_command_with_paths_and_globs_is_shown_exactly(arguments: list[str]) -> None:
    command = " ".join(["rm", *arguments])

    assert plain_text(parse(command)) == command
