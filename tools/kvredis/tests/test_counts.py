"""Counts the reads and transactions of commands, on two groups. Unlike a time, a count is the same on every machine."""

import pytest

METRICS = {
    "quorum": 'reads_total{consistency="linearizable"}',
    "lease": 'reads_total{consistency="lease"}',
    "transactions": "transactions_total",
}


@pytest.fixture
def cost(gateway, client):
    def measure(*command):
        before = {name: gateway.metric(metric) for name, metric in METRICS.items()}
        reply = client(*command)
        return reply, {
            name: rise for name, metric in METRICS.items() if (rise := gateway.metric(metric) - before[name])
        }

    return measure


def test_a_miss_over_two_groups_writes_nothing(client, cost):
    keys = [f"key:{number}" for number in range(16)]
    client("SET key:0 hit")
    # A write of the sweeper may fall between the two reads of one attempt.
    assert any(cost("MGET", *keys) == ([b"hit"] + [None] * 15, {"quorum": 2}) for _ in range(10))


def test_a_write_reads_by_lease_unless_it_has_no_effect(cost):
    assert cost("SETNX lock 1") == (1, {"lease": 1, "transactions": 1})
    assert cost("SETNX lock 2") == (0, {"lease": 1, "quorum": 1})
    assert cost("STRLEN lock") == (1, {"quorum": 1})
