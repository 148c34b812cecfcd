"""Check that the store's rows keep the fields that an invented later release adds."""

import pytest

from testbed.lab import Lab
from testbed.lab.later_features import ROW_FIELDS_SEEN
from testbed.lab.versions import build_later_version, use_version

pytestmark = pytest.mark.processes


def test_this_release_saves_and_passes_on_a_row_with_unknown_fields(lab: Lab) -> None:
    """The two later nodes never meet, and the one between them restarts."""
    later = build_later_version(lab.home / "later")
    use_version(lab, "writer", later)
    use_version(lab, "reader", later)
    middle = lab.start("middle", "--no-chat")
    writer = lab.start("writer", "--no-chat", seeds=[middle])
    writer.run_json("kv", "put", "flag", "on")
    lab.wait_for(lambda: middle.stream("kv_list"))
    writer.stop()
    middle.stop()

    middle.restart()
    reader = lab.start("reader", "--no-chat", seeds=[middle])

    assert reader.request("kv_get", key="flag")["writer"] == ROW_FIELDS_SEEN
    assert middle.request("kv_get", key="flag")["writer"] == "writer"
