"""
Generate the table of files in docs/reference/storage-format.md from their declarations.
"""

from gossipchat.base.system.data_files import DataFile, IfDamaged
from gossipchat.server.data_files import all_data_files
from tools.generate.pages import with_generated_part

RESPONSES = {
    IfDamaged.STOP: "Error",
    IfDamaged.WARN: "Warning",
    IfDamaged.REBUILD: "Ignored",
}


def render_data_files_page() -> str:
    """Return the page with its generated part brought up to date."""
    header = "| File | Contents | Secret | Backup | New identity | If damaged |"
    lines = ["", header, "|---|---|---|---|---|---|", *map(_row, all_data_files())]
    return with_generated_part("storage-format.md", lines)


def _row(file: DataFile) -> str:
    backup = "yes" if file.is_backed_up else "no"
    damage = RESPONSES[file.if_damaged]
    cells = [
        f"`{file.name}`",
        file.contents,
        "yes" if file.is_secret else "no",
        "essential" if file.is_essential else backup,
        "replaced" if file.belongs_to_identity else "kept",
        f"{damage}. Without it, {file.loss}." if file.loss else damage,
    ]
    return f"| {' | '.join(cells)} |"
