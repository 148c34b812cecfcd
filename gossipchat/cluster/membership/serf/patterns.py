r"""
Match regular expressions in Go's syntax, in a bounded time.

RE2 has that syntax, but cannot be installed on musl without a compiler. The ``regex``
package can, and has a timeout. Its syntax differs in details, such as what ``$`` and
``\d`` match, and has features that Go refuses, such as recursion. So an expression is
translated token by token. See https://pkg.go.dev/regexp/syntax.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any

from gossipchat.base.errors import UsageError, short_repr

TIMEOUTS = (100, 2_000, 20_000)
"""Microseconds of CPU time for each attempt at a search. Sans-I/O code has no clock, so
the attempt that succeeds is its measure of what a search has cost."""

MAX_LENGTH = 4_096
"""Maximum number of characters in an expression, before and after translation. A whole
query of Serf's default size has 1,024."""

COST_PER_CHARACTER = 8
"""Measured microseconds for compiling a character of the translation."""

MAX_SIZE = 10_000
"""Maximum number of items once repetitions are unrolled, as ``regex`` does when it
compiles. Its timeout does not cover that."""

MAX_DEPTH = 32
"""Maximum nesting of groups, which ``regex`` parses recursively."""

MAX_REPEAT = 1_000
"""Go's limit on the numbers in ``{n,m}``."""

_ESCAPE = r"\\(?:[pPx]\{[^}]*\}|[pP].|x..|0[0-7]{0,2}|[1-7][0-7]{1,2}|.)"
_NAMED_CLASS = r"\[:\^?[a-z]+:\]"
_COUNT = "(?:0|[1-9][0-9]*)"
_TOKEN = rf"""(?sx)
    \\Q(?P<quoted>.*?)(?:\\E|\Z)
  | (?P<set>\[\^?+\]?+(?:{_NAMED_CLASS}|{_ESCAPE}|[^\]])*+\])
  | (?P<repeat>[*+?]|\{{(?P<least>{_COUNT})(?:,(?P<most>{_COUNT})?)?\}})\??
  | (?P<flags>\(\?(?:[imsU]*(?:-[imsU]+)?)[:)])
  | (?P<group>\((?:\?P?<[A-Za-z0-9_]+>)?)
  | {_ESCAPE} | .
"""
_SET_ITEM = rf"""(?sx)
    (?P<named>{_NAMED_CLASS}|\\[dDsSwW]|(?=\\[pP]){_ESCAPE})
  | (?P<first>{_ESCAPE}|.)(?:-(?P<last>{_ESCAPE}|.))?
"""

_OPERATORS = {
    ".": ".",
    "|": "|",
    "^": "^",
    # This never matches before a final newline, unless (?m) lets "^" match after it.
    "$": r"(?:\Z|(?=\n^))",
    r"\A": r"\A",
    r"\z": r"\Z",
    r"\b": r"(?a:\b)",
    r"\B": r"(?a:\B)",
}
_CONTROLS = dict(zip("afnrtv", "\a\f\n\r\t\v", strict=True))
_ASCII_CLASSES = {
    "d": "0-9",
    "s": r"\t\n\f\r ",
    "w": "0-9A-Za-z_",
    "[:alnum:]": "0-9A-Za-z",
    "[:alpha:]": "A-Za-z",
    "[:ascii:]": r"\x00-\x7f",
    "[:blank:]": r"\t ",
    "[:cntrl:]": r"\x00-\x1f\x7f",
    "[:digit:]": "0-9",
    "[:graph:]": "!-~",
    "[:lower:]": "a-z",
    "[:print:]": " -~",
    "[:punct:]": r"!-/:-@\[-`{-~",
    "[:space:]": r"\t-\r ",
    "[:upper:]": "A-Z",
    "[:word:]": "0-9A-Za-z_",
    "[:xdigit:]": "0-9A-Fa-f",
}


def search_regex(expression: str, value: str) -> tuple[bool, int]:
    """
    Search a string with a regular expression, as Go does.

    Returns:
        Whether the expression matches any part of the string, and an estimate of the
        microseconds that compiling and searching took.

    Raises:
        UsageError: The expression is invalid or takes too long.
    """
    pattern, cost = _compile(expression)
    # Go treats invalid UTF-8 as the replacement character.
    text = value.encode(errors="surrogateescape").decode(errors="replace")
    for timeout in TIMEOUTS:
        cost += timeout
        with suppress(TimeoutError):
            # The timeout counts the time of all threads, so keep the GIL.
            match = pattern.search(text, timeout=timeout / 1e6, concurrent=False)
            return match is not None, cost
    raise UsageError(
        f"the regular expression {short_repr(expression)} takes too long to evaluate"
    )


@lru_cache(maxsize=4)
def _compile(expression: str) -> tuple[Any, int]:
    """Return an expression's pattern, and the microseconds that compiling it takes."""
    # Few nodes ever see a pattern, and the others start sooner without this.
    import regex

    try:
        translation = _Translation(expression)
        # Version 1 has nested sets. Unlike Go, it would let "ss" match "ß".
        pattern = regex.compile(f"(?V1)(?-f:{translation.text})", cache_pattern=False)
    except (regex.error, ValueError, OverflowError) as exc:
        reason = getattr(exc, "msg", exc)
        raise UsageError(
            f"invalid regular expression {short_repr(expression)}: {reason}"
        ) from None
    return pattern, COST_PER_CHARACTER * len(translation.text) + 2 * translation.size


class _Translation:
    """
    An expression in the syntax of ``regex``.

    Raises:
        ValueError: Go would refuse the expression, or it is too large.
    """

    def __init__(self, expression: str) -> None:
        if len(expression) > MAX_LENGTH:
            raise ValueError("it is too long")
        expression.encode()  # Go refuses invalid UTF-8.
        self.size = 0
        self._group_starts: list[int] = []
        """The size at the start of each open group."""
        self._operand: int | None = None
        """The size of what a repetition would apply to, if one may follow."""
        self.text = "".join(map(self._translate, re.finditer(_TOKEN, expression)))
        if self._group_starts:
            raise ValueError("missing )")
        if len(self.text) > MAX_LENGTH:
            raise ValueError("it is too long")

    def _translate(self, token: re.Match[str]) -> str:
        text = token[0]
        if token["repeat"]:
            self._repeat(token)
            return token["repeat"]  # Greed does not decide whether there is a match.
        if token["group"] or token["flags"]:
            return self._open(text if token["flags"] else "(?:")
        if text == ")":
            return self._close()
        if token["quoted"] == "":
            return ""
        self.size += len(text)
        self._operand = None if text == "|" else len(text)
        if token["quoted"]:
            return "".join(map(_literal, token["quoted"]))
        return _OPERATORS.get(text) or _characters(text)

    def _open(self, opening: str) -> str:
        self._operand = None
        opening = opening.replace("U", "").replace("-)", ")").replace("-:", ":")
        if opening.endswith(":"):
            self._group_starts.append(self.size)
            self.size += 1
        if len(self._group_starts) > MAX_DEPTH:
            raise ValueError(f"it has more than {MAX_DEPTH} nested groups")
        return "" if opening == "(?)" else opening

    def _close(self) -> str:
        if not self._group_starts:
            raise ValueError("unexpected )")
        self._operand = self.size - self._group_starts.pop()
        return ")"

    def _repeat(self, token: re.Match[str]) -> None:
        if self._operand is None:
            raise ValueError(
                f"nothing to repeat at position {token.start()}, or a feature that Go"
                " does not have"
            )
        least = int(token["least"] or token["repeat"] == "+")
        if max(least, int(token["most"] or 0)) > MAX_REPEAT:
            raise ValueError(f"{token[0]} repeats more than {MAX_REPEAT} times")
        self.size += self._operand * least
        self._operand = None
        if self.size > MAX_SIZE:
            raise ValueError("its repetitions are too large")


def _characters(text: str) -> str:
    """Translate a token that matches one character."""
    if text == "[":
        raise ValueError("missing ]")
    if text.startswith("[^"):
        return f"[^{''.join(_set_items(text[2:-1]))}]"
    if text.startswith("["):
        return f"[{''.join(_set_items(text[1:-1]))}]"
    return "".join(_set_items(text))


def _set_items(text: str) -> Iterator[str]:
    for item in re.finditer(_SET_ITEM, text):
        if item["named"]:
            yield _named_class(item["named"])
        else:
            ends = filter(None, item.group("first", "last"))
            yield "-".join(_literal(_unescape(end)) for end in ends)


def _named_class(name: str) -> str:
    if re.fullmatch(r"\\[pP](?:[A-Z]|\{\^?[A-Za-z_]+\})", name):
        return name
    is_negated = name.startswith("[:^") or name.isupper()
    ranges = _ASCII_CLASSES.get(name.replace("^", "").removeprefix("\\").lower())
    if ranges is None:
        raise ValueError(f"unknown class {name}")
    return f"[^{ranges}]" if is_negated else f"[{ranges}]"


def _unescape(text: str) -> str:
    if text == "\\":
        raise ValueError("it ends with a backslash")
    if len(text) == 1:
        return text
    escape = text[1:]
    if re.fullmatch(r"x(?:[0-9A-Fa-f]{2}|\{[0-9A-Fa-f]+\})", escape):
        return chr(int(escape.strip("x{}"), 16))
    if re.fullmatch("0|[0-7]{2,3}", escape):
        return chr(int(escape, 8))
    if escape in _CONTROLS:
        return _CONTROLS[escape]
    if len(escape) == 1 and escape.isascii() and not escape.isalnum():
        return escape
    raise ValueError(f"unknown escape {text}")


def _literal(character: str) -> str:
    is_punctuation = character.isascii() and not character.isalnum()
    return f"\\{character}" if is_punctuation else character
