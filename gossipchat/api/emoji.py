"""
Look up emoji by their names, such as ``:tada:``.

The main table is the one that the web UI loads. ``tools/vendor-web`` generates both
from Emojibase, whose license is beside them.
"""

import json
import re
from collections.abc import Mapping
from functools import cache
from importlib.resources import files

_TABLE_FILE = "server/web/static/vendor/emoji.js"
_SLACK_FILE = "server/web/static/vendor/slack-emoji.json"

# Shorter words, and those that start with a digit, are usually smileys or ports.
_PARTIAL_NAME = re.compile(r":(?P<name>[a-z][\w+-]+|[+-]1|100):?", re.ASCII)


def matching_emoji(word: str) -> list[tuple[str, str]]:
    """Return the names and emoji that a word such as ``:ta`` could mean, best first."""
    match = _PARTIAL_NAME.fullmatch(word)
    if match is None:
        return []
    typed = match["name"]
    table = emoji_by_name()
    if word.endswith(":"):
        return [(typed, table[typed])] if typed in table else []
    names = [name for name in table if f"_{typed}" in f"_{name}"]
    names.sort(key=lambda name: (not name.startswith(typed), len(name)))
    return [(name, table[name]) for name in names]


@cache
def emoji_by_name() -> Mapping[str, str]:
    """Return all emoji by their names on GitHub, without the colons."""
    module = files("gossipchat").joinpath(_TABLE_FILE).read_text(encoding="utf-8")
    # The module consists of one exported array, which is valid JSON.
    rows = json.loads(module.partition("export default")[2].rstrip(";\n"))
    return {name: emoji for emoji, *_, names in rows for name in names.split()}


@cache
def slack_emoji_by_name() -> Mapping[str, str]:
    """Return the emoji for those of Slack's names that differ from GitHub's."""
    content = files("gossipchat").joinpath(_SLACK_FILE).read_bytes()
    table: dict[str, str] = json.loads(content)
    return table
