"""
Find the code in a text: blocks between fences, and inline code between backticks.

Nothing in code is completed, replaced, formatted or taken for a command, so the parser
and every client must agree on where code is. The web UI has the same rules in
``typed-code.js``, and ``tests/unit/chat/model/typed_code.json`` tests both.
"""

import re
from collections.abc import Iterator
from typing import NamedTuple

INLINE_CODE = re.compile(
    r"(?<!`)(?P<ticks>`{1,3}+)(?!`)(?P<code>.{1,2000}?)(?<!`)(?P=ticks)(?!`)"
)

_FENCED_BLOCK = re.compile(
    r"""^(?:
        [ ]*+
        # After other text, backticks could be the subject of the sentence. They are a
        # fence only if no further word and at least one line follows.
      | (?P<lead> (?>(?:[^`\n]+|``?(?!`))+) ) (?<=[ ]) (?=`++(?![ ]+\S).*\n)
    )
    (?P<fence>`{3,8}+)
    (?P<content> [^`\n]*+ (?=\n|\Z) (?s:.*?) )
    (?: (?P<closing>(?P=fence)) [ \t\r]*+$ | \Z )""",
    re.MULTILINE | re.VERBOSE,
)

_COMMAND_BEFORE_FENCE = re.compile(r"\A\s*+/\w\S*+(?: ++[^\s`]++)? ++(?=```)")
"""A slash command and its addressee, after which the message's first line starts."""


class FencedBlock(NamedTuple):
    """A code block, with its position in a text. The position includes the fences."""

    start: int
    end: int
    fence: str
    content: str
    """Everything between the fences, including the rest of their lines."""
    is_closed: bool


def fenced_blocks(text: str) -> Iterator[FencedBlock]:
    """Yield the code blocks of a message. An unclosed one extends to the end."""
    if "```" not in text:
        return
    for match in _FENCED_BLOCK.finditer(text):
        yield FencedBlock(
            start=match.start("fence") if match["lead"] else match.start(),
            end=match.end(),
            fence=match["fence"],
            content=match["content"],
            is_closed=match["closing"] is not None,
        )


def open_fence(typed: str) -> str:
    """Return the fence of the block in which typed text ends, or an empty string."""
    unclosed = (block.fence for block in _typed_blocks(typed) if not block.is_closed)
    return next(unclosed, "")


def open_fence_after(line: str, fence: str) -> str:
    """Return ``open_fence`` after another line, given its result before that line."""
    return open_fence(f"{fence}\n{line}\n" if fence else f"{line}\n")


def is_in_code(before_cursor: str) -> bool:
    """Return whether typed text ends inside inline code or a code block."""
    line = before_cursor.rpartition("\n")[2]
    return "`" in INLINE_CODE.sub("", line) or bool(open_fence(before_cursor))


def without_code(typed: str) -> str:
    """Replace each piece of code with a placeholder. Lines keep their numbers."""
    parts = []
    position = 0
    for block in _typed_blocks(typed):
        parts.append(typed[position : typed.index(block.fence, block.start)])
        parts.append("…" + "\n" * block.content.count("\n"))
        position = block.end
    parts.append(typed[position:])
    return INLINE_CODE.sub("…", "".join(parts))


def _typed_blocks(typed: str) -> Iterator[FencedBlock]:
    message = _COMMAND_BEFORE_FENCE.sub(lambda command: " " * len(command[0]), typed)
    return fenced_blocks(message)
