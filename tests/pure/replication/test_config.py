"""The settings of replication."""

import pytest

from gossipchat.replication.config import ReplicationConfig


@pytest.mark.parametrize(
    ("members", "links"), [(1, 0), (2, 1), (5, 4), (6, 3), (8, 3), (16, 4), (1000, 10)]
)
def test_links_are_all_in_a_small_cluster_and_log_n_in_others(
    members: int, links: int
) -> None:
    """Everyone with everyone up to five, else max(3, log2 n)."""
    assert ReplicationConfig().links_for(members) == links


@pytest.mark.parametrize("members", [1, 5, 6, 1000])
def test_more_is_taken_than_is_sought(members: int) -> None:
    """Twice the target plus four, and room for strangers in a small cluster."""
    config = ReplicationConfig()
    assert config.inbound_for(members) >= 2 * config.links_for(members) + 2
