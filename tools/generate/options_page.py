"""
Generate the tables of docs/reference/node-options.md from the options' declarations.
"""

from gossipchat.cluster.member.config.options import NodeOption, OptionGroup
from gossipchat.server.daemon.build_settings import COMMAND_LINE_OPTIONS
from tools.generate.pages import with_generated_part


def render_options_page() -> str:
    """Return the page with its generated part brought up to date."""
    lines = []
    for group in OptionGroup:
        lines += [f"\n### {group.value}\n", "| Option | Description | Default |"]
        lines.append("|---|---|---|")
        lines += [_row(each) for each in COMMAND_LINE_OPTIONS if each.group is group]
    return with_generated_part("node-options.md", lines)


def _row(option: NodeOption) -> str:
    names = f"`{option.syntax}`".replace("|", "\\|")
    if option.short:
        names += f", `-{option.short}`"
    description = f"{option.summary} {option.details}".rstrip()
    default = option.default or ("off" if option.is_flag else "none")
    return f"| {names} | {description} | {default} |"
