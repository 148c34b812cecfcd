"""Write the files that are derived from the code. ``make generate`` runs this."""

from pathlib import Path

from gossipchat.chat.team.identity import confusables
from tools.generate import confusables_table, stable_names
from tools.generate.commands_page import render_commands_page
from tools.generate.data_files_page import render_data_files_page
from tools.generate.options_page import render_options_page
from tools.generate.pages import REFERENCE
from tools.generate.requests_page import render_requests_page
from tools.generate.settings_page import render_settings_page
from tools.generate.soak_test_page import render_soak_test_page
from tools.generate.warnings_page import render_warnings_page

RENDERERS = {
    REFERENCE / "commands.md": render_commands_page,
    REFERENCE / "node-options.md": render_options_page,
    REFERENCE / "requests.md": render_requests_page,
    REFERENCE / "settings.md": render_settings_page,
    REFERENCE.parent / "explanation" / "testing.md": render_soak_test_page,
    REFERENCE / "storage-format.md": render_data_files_page,
    REFERENCE / "warnings.md": render_warnings_page,
    Path(confusables.__file__): confusables_table.render,
}


def main() -> None:
    """Write every file, and then the listing of stable names, which may refuse."""
    for path, render in RENDERERS.items():
        path.write_text(render(), encoding="utf-8")
    stable_names.main()


if __name__ == "__main__":
    main()
