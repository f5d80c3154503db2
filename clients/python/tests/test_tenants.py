"""Storage limits and rates of tenants."""

import grpc
import pytest
from support import TIMEOUT_S, Fault, Relay, until

import synod
from synod import Client, Outcome
from synod._clock import now
from synod.generated import synod_pb2 as pb
from synod.testing import Cluster

TTL_S = 4000


@pytest.fixture(autouse=True)
def patient_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("synod._calls.ATTEMPT_S", TIMEOUT_S)


def set_tenants(cluster: Cluster, *tenants: pb.Tenant) -> None:
    """Replaces the table, and waits until all groups enforce it."""
    with grpc.insecure_channel(cluster.endpoints[0], [("grpc.enable_http_proxy", 0)]) as channel:

        def call(method: str, request: bytes = b"") -> bytes:
            rpc: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(f"/synod.v1.Shardmaster/{method}")
            return rpc(request, TIMEOUT_S)

        version = pb.TenantsResponse.FromString(call("Tenants")).version
        call("SetTenants", pb.SetTenantsRequest(version=version, tenants=tenants).SerializeToString())
        until(lambda: not pb.TenantsResponse.FromString(call("Tenants")).waiting)


def skip_pauses(client: Client, monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Records the client's pauses. Only they advance its clock."""
    pauses: list[float] = []
    monkeypatch.setattr(client._caller.transport.closed, "wait", pauses.append)
    monkeypatch.setattr("synod._calls.now", lambda: sum(pauses))
    return pauses


def throttled(pause_ms: int) -> Fault:
    return Fault(code="THROTTLED", metadata=(("grpc-retry-pushback-ms", str(pause_ms)),))


def test_a_full_tenant_fails_without_retries(
    client: Client, shared: Cluster, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_tenants(shared, pb.Tenant(name="full", prefix=key, max_keys=0))
    with pytest.raises(synod.LimitError, match="QUOTA_EXCEEDED") as raised:
        client.put(key, "x")
    assert (raised.value.tenant, raised.value.outcome) == ("full", Outcome.NOT_EXECUTED)
    pauses = skip_pauses(client, monkeypatch)
    with pytest.raises(synod.LimitError):
        client.lock(key, wait=0)
    assert pauses == []


def test_limits_apply_to_each_operation_of_a_batch(client: Client, shared: Cluster, key: bytes) -> None:
    full, slow = key + b"full", key + b"slow"
    set_tenants(
        shared, pb.Tenant(name="full", prefix=full, max_keys=0), pb.Tenant(name="slow", prefix=slow, write_rate=1)
    )
    client._caller.retries_throttled = False
    batch = synod.Batch().append(key, "").put(full, "x")
    for _ in range(100):
        batch.incr(slow)

    def is_throttled() -> bool:
        with pytest.raises(synod.BatchError) as raised:
            client.batch(batch)
        free, refused, *limited = raised.value.results
        assert (free, refused.code, refused.tenant) == (0, "QUOTA_EXCEEDED", "full")
        return any(isinstance(it, synod.Error) and it.tenant == "slow" and it.retry_after for it in limited)

    until(is_throttled)


def test_a_throttled_write_retries_after_the_given_delay(
    relay: Relay, shared: Cluster, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    relay.faults.extend([throttled(700), throttled(30)])
    with Client([relay.address, *shared.endpoints], timeout=TIMEOUT_S) as client:
        pauses = skip_pauses(client, monkeypatch)
        assert client.incr(key) == 1
    assert pauses == pytest.approx([0.7, 0.03]) and len(relay.writes) == 3


def test_a_throttled_write_makes_no_attempt_just_before_its_deadline(
    relay: Relay, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    relay.faults.extend([throttled(TIMEOUT_S * 1000 - 1), Fault(hangs=True)])
    with Client(relay.address, timeout=TIMEOUT_S) as client:
        skip_pauses(client, monkeypatch)
        with pytest.raises(synod.UnavailableError, match=r"THROTTLED.*outcome: not executed"):
            client.incr(key)


def test_a_lock_stays_held_in_a_full_and_throttled_tenant(
    client: Client, shared: Cluster, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    # At one unit per second, this value leaves a debt of over four minutes.
    large = bytes(1 << 20)
    client.put(key + b"{a}large", large)
    lock = client.lock(key + b"{a}lock", ttl=TTL_S)
    set_tenants(shared, pb.Tenant(name="slow", prefix=key, max_keys=0, max_bytes=0, read_rate=1, write_rate=1))
    client.put(key + b"{a}large", large)
    client.get(key + b"{a}large")
    monkeypatch.setattr(client._caller, "retries_throttled", False)
    for call in (client.get, client.delete):
        with pytest.raises(synod.UnavailableError, match=r"THROTTLED.*outcome: not executed") as raised:
            call(key + b"{a}large")
        assert raised.value.retry_after
    for step in (1, 2, 3):
        skipped = step * 0.3 * TTL_S
        earliest = now() + skipped
        # The clock must keep running, or the lock's thread would never end its pause.
        monkeypatch.setattr("synod._lock.now", lambda skipped=skipped: now() + skipped)
        until(lambda: lock._renewed >= earliest)  # noqa: B023
    assert lock.release() and lock.error is None
