"""
Tell whether the cursor is in code, from the text before it.

The rules for fences are those of ``gossipchat.chat.model.markup.markdown``. The web UI
has the same functions, in ``typed-code.js``.
"""

import re

_CLOSED_BLOCK = re.compile(r"^ *(`{3,8})[^`\n]*\n(?s:.*?)\1 *$", re.MULTILINE)
_OPENING_FENCE = re.compile(r"^ *`{3,8}[^`\n]*$", re.MULTILINE)
_CLOSED_INLINE_CODE = re.compile(r"(?<!`)(`{1,3})(?!`).+?(?<!`)\1(?!`)")


def is_in_code_block(before_cursor: str) -> bool:
    """Return whether a text has a code fence that has not been closed."""
    return bool(_OPENING_FENCE.search(_CLOSED_BLOCK.sub("", before_cursor)))


def is_in_code(before_cursor: str) -> bool:
    """Return whether a text ends inside inline code or a code block."""
    line = before_cursor.rpartition("\n")[2]
    return "`" in _CLOSED_INLINE_CODE.sub("", line) or is_in_code_block(before_cursor)
