"""Settings: memberlist's values."""

from gossipchat.membership.config import MembershipConfig


def test_the_local_network_has_memberlists_values() -> None:
    """Mixed clusters must agree on their timing."""
    lan = MembershipConfig.lan()
    assert (lan.probe_interval, lan.probe_timeout, lan.indirect_checks) == (1, 0.5, 3)
    assert (lan.suspicion_mult, lan.suspicion_max_mult) == (4, 6)
    assert (lan.gossip_interval, lan.gossip_nodes, lan.retransmit_mult) == (0.2, 3, 4)
    assert (lan.push_pull_interval, lan.gossip_to_the_dead) == (30, 30)
    assert (lan.tcp_timeout, lan.max_awareness) == (10, 8)


def test_the_wide_network_is_patient() -> None:
    """memberlist's WAN column."""
    wan = MembershipConfig.wan()
    assert (wan.probe_interval, wan.probe_timeout, wan.tcp_timeout) == (5, 3, 30)
    assert (wan.suspicion_mult, wan.gossip_interval, wan.gossip_nodes) == (6, 0.5, 4)
    assert (wan.push_pull_interval, wan.gossip_to_the_dead) == (60, 60)


def test_one_machine_is_fast() -> None:
    """memberlist's Local column."""
    local = MembershipConfig.local()
    assert (local.probe_timeout, local.indirect_checks, local.tcp_timeout) == (
        0.2,
        1,
        1,
    )
    assert (local.suspicion_mult, local.retransmit_mult) == (3, 2)
    assert (local.gossip_interval, local.push_pull_interval) == (0.1, 15)
    assert local.gossip_to_the_dead == 15
