"""
docs/reference/settings.md, made from the docstrings of the settings themselves.

    python -m tests.architecture.settings_page > docs/reference/settings.md
"""

import ast
import inspect
import textwrap
from collections.abc import Iterator
from dataclasses import Field, fields
from typing import Any

from gossipchat.node.settings import TABLES, table_config

HEAD = """\
# Settings

These stand in tables of the TOML file of `--config FILE`, below the [options of the
node](commands.md#the-node). Durations are seconds, sizes bytes. Three defaults are
those of `--profile` lan, wan and local.

The page is made from the code: `python -m tests.architecture.settings_page`.
"""


def page() -> str:
    """The whole page, as Markdown."""
    parts = [HEAD]
    for table in TABLES:
        parts += _section(f"[{table}]", table_config(table))
    return "\n".join(parts)


def _section(title: str, config: type[Any]) -> Iterator[str]:
    told = dict(_docstrings(config))
    yield f"## {title}\n"
    yield "setting | default | what it does\n---|---|---"
    for field in fields(config):
        if field.metadata:
            default = _default(config, field)
            yield f"`{field.name}` | {default} | {told[field.name]}"
    yield ""


def _default(config: type[Any], field: Field[Any]) -> str:
    values = [f"{getattr(preset(), field.name)}" for preset in _presets(config)]
    if len(set(values)) > 1:
        return ", ".join(value.removesuffix(".0") for value in values)
    return str(field.default).removesuffix(".0").replace("True", "true").lower()


def _presets(config: type[Any]) -> list[Any]:
    return [config, config.wan, config.local] if hasattr(config, "wan") else []


def _docstrings(config: type[Any]) -> Iterator[tuple[str, str]]:
    """Each field's name, and the text below it in one line."""
    (node,) = ast.parse(textwrap.dedent(inspect.getsource(config))).body
    assert isinstance(node, ast.ClassDef)
    for field, text in zip(node.body, node.body[1:], strict=False):
        if isinstance(field, ast.AnnAssign) and isinstance(text, ast.Expr):
            assert isinstance(field.target, ast.Name)
            yield field.target.id, " ".join(ast.literal_eval(text.value).split())


if __name__ == "__main__":
    print(page(), end="")
