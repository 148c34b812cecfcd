"""
docs/settings.md, made from the docstrings of the settings themselves.

    python -m tests.architecture.settings_page > docs/settings.md
"""

import ast
import inspect
import textwrap
from collections.abc import Container, Iterator
from dataclasses import MISSING, Field, fields
from typing import Any

from gossipchat.node.settings import TABLES, NodeSettings, table_config
from gossipchat.options import SETTING_OF

HEAD = """\
# Settings

Each can stand in the TOML file of `--config FILE`: those of the node at its top, the
others in a table, such as `[membership]`. The command line wins. Durations are seconds,
sizes bytes. Three defaults are those of `--profile` lan, wan and local.

The page is made from the code: `python -m tests.architecture.settings_page`.
"""


def page() -> str:
    """The whole page, as Markdown."""
    own = {field.name for field in fields(NodeSettings)} - {"overrides", "faces"}
    parts = [HEAD, *_section("The node", NodeSettings, own)]
    for table in TABLES:
        parts += _section(f"[{table}]", table_config(table), TABLES[table])
    return "\n".join(parts)


def _section(title: str, config: type[Any], names: Container[str]) -> Iterator[str]:
    told = dict(_docstrings(config))
    yield f"## {title}\n"
    yield "setting | default | what it does\n---|---|---"
    for field in fields(config):
        if field.name in names:
            default = _default(config, field)
            name = _in_the_file(field.name) if config is NodeSettings else field.name
            yield f"`{name}` | {default} | {told[field.name]}"
    yield ""


def _in_the_file(setting: str) -> str:
    """The node's own settings are written as their options are."""
    options = {field: option for option, field in SETTING_OF.items()}
    return (options | {"tags": "[tag]"}).get(setting, setting.replace("_", "-"))


def _default(config: type[Any], field: Field[Any]) -> str:
    if field.default is MISSING:
        return "" if field.default_factory is MISSING else "none"
    values = [f"{getattr(preset(), field.name)}" for preset in _presets(config)]
    if len(set(values)) > 1:
        return ", ".join(value.removesuffix(".0") for value in values)
    if field.name == "listen":
        return ":".join(map(str, field.default))
    if field.default in (None, "", ()):
        return "none"
    return str(field.default).removesuffix(".0").replace("True", "true").lower()


def _presets(config: type[Any]) -> list[Any]:
    names = ("lan", "wan", "local")
    return [getattr(config, name) for name in names if hasattr(config, name)]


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
