"""Check that the owners of warnings and files declare them, and that none is missed."""

import ast
import re

import pytest

from gossipchat.api.warnings import all_warning_kinds
from gossipchat.base.warnings import RANKING
from gossipchat.server.data_files import all_data_files
from tests.architecture.rules import Source, read_sources

PACKAGE = read_sources("gossipchat")

CLUSTER = ("gossipchat/base/", "gossipchat/cluster/")

NAMED_OTHERWISE = {
    "KEY_VALUE_SIDE_FILES",  # SQLite derives their names from KEY_VALUE_FILE.
    "LOCK_FILE",  # A member opens it as DATA_DIR_LOCK.
}


def declared(type_name: str, *sources: Source) -> list[str]:
    pattern = re.compile(rf"(\w+) = (?:\w+\.)?{type_name}\(")
    return [name for source in sources for name in pattern.findall(source.text)]


def names_used(source: Source) -> set[str]:
    """Return the names that a module imports, or looks up in another module."""
    imported = {name.rpartition(".")[2] for _, name in source.imports}
    attributes = (node for node in ast.walk(source.tree) if type(node) is ast.Attribute)
    return imported | {node.attr for node in attributes}


@pytest.mark.parametrize("type_name", ["WarningKind", "DataFile"])
def test_cluster_declares_only_what_it_or_the_library_uses(type_name: str) -> None:
    cluster = [each for each in PACKAGE if each.path.startswith(CLUSTER)]
    library = [each for each in PACKAGE if each.path.startswith("gossipchat/library/")]
    unused = set(declared(type_name, *cluster)) - NAMED_OTHERWISE
    assert unused

    for source in cluster + library:
        # Parsing is slow, and most modules mention none of the names.
        if any(name in source.text for name in unused):
            unused -= names_used(source)

    assert unused == set()


def test_list_for_backups_has_every_declared_file_once() -> None:
    names = [file.name for file in all_data_files()]

    assert len(set(names)) == len(names) == len(declared("DataFile", *PACKAGE))


def test_every_declared_warning_is_ranked_once() -> None:
    codes = [code for group in RANKING.values() for code in group]

    assert list(all_warning_kinds()) == codes
    assert len(codes) == len(declared("WarningKind", *PACKAGE))
