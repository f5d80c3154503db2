"""Receives the spans of `kvmon traces` with OpenTelemetry's own stubs."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from google.rpc.error_details_pb2 import RetryInfo
from google.rpc.status_pb2 import Status
from harness import ROOT, until
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc

STAGES = ["queue", "replicate", "apply"]
CALLER = "00000000000000ab"


class Collector(trace_service_pb2_grpc.TraceServiceServicer):
    def __init__(self):
        self.spans, self.received = [], b""
        self.start()

    def start(self):
        self.server = grpc.server(ThreadPoolExecutor(1))
        trace_service_pb2_grpc.add_TraceServiceServicer_to_server(self, self.server)
        self.server.add_insecure_port("127.0.0.1:4317")
        self.server.start()

    def Export(self, request, context):
        self.received += request.SerializeToString()
        self.spans += [
            span for resource in request.resource_spans for scope in resource.scope_spans for span in scope.spans
        ]
        return trace_service_pb2.ExportTraceServiceResponse()

    def children(self, parent):
        return [
            span for span in self.spans if (span.trace_id, span.parent_span_id) == (parent.trace_id, parent.span_id)
        ]

    def calls(self, trace, code="ok"):
        return [
            it
            for it in self.spans
            if it.trace_id.hex() == trace and attributes(it).get("db.response.status_code") == code
        ]


def attributes(span):
    return {it.key: getattr(it.value, it.value.WhichOneof("value")) for it in span.attributes}


@pytest.fixture
def collector(site):
    site.start_cluster("spread_leaders = false")
    collector = Collector()
    site.start("kvmon", "kvmon traces --otlp http://127.0.0.1:4317")
    until(lambda: all(f"reading the spans of n{node}\n" in site.log("kvmon") for node in (1, 2, 3)))
    yield collector
    collector.server.stop(None).wait()
    assert b"secret" not in collector.received


def traced(site, command, code=0):
    return json.loads(site.kvctl(f"-o json --trace {command}", code).stderr.splitlines()[0])["trace"]


def test_a_put_of_kvctl_continues_the_trace_of_its_script(site, collector):
    site.environment["TRACEPARENT"] = f"00-{7:032x}-{CALLER}-01"
    assert traced(site, "put secret-key secret-value") == f"{7:032x}"
    put = until(lambda: collector.calls(f"{7:032x}"))[0]
    assert (put.name, put.kind, put.parent_span_id.hex()) == ("put", put.SPAN_KIND_SERVER, CALLER)
    stages = collector.children(put)
    assert [stage.name for stage in stages] == STAGES
    times = [time for stage in stages for time in (stage.start_time_unix_nano, stage.end_time_unix_nano)]
    times = [put.start_time_unix_nano, *times, put.end_time_unix_nano]
    assert times == sorted(times) and times[0] < times[-1]
    found = attributes(put)
    assert (found["db.system.name"], found["db.operation.name"]) == ("synod", "put")
    assert "secret-key" in site.kvctl(f"explain --group {found['synod.group']} --slot {found['synod.slot']}").stdout

    trace = traced(site, "cas secret-key secret-old secret-new", 4)
    cas = until(lambda: collector.calls(trace, "failed"))[0]
    assert cas.status.code == cas.status.STATUS_CODE_UNSET


def test_a_unary_put_is_followed_to_the_leader(site, collector):
    site.run(f"{sys.executable} -m grpc_tools.protoc -I '{ROOT}/crates/wire/proto' --python_out=. synod.proto")
    sys.path.append(str(site.directory))
    from synod_pb2 import PutRequest

    def put(node, header):
        with grpc.insecure_channel(f"127.0.0.1:710{node}") as channel:
            request = PutRequest(key=b"secret-key", value=b"secret-value").SerializeToString()
            channel.unary_unary("/synod.v1.Kv/Put")(request, metadata=[("traceparent", header)])

    forwarded = 0
    for node in 1, 2, 3:
        put(node, "invalid")
        put(node, f"00-{9:032x}-{CALLER}-00")
        put(node, f"00-{node:032x}-{CALLER}-01")
        [call] = until(lambda: [it for it in collector.calls(f"{node:032x}") if it.parent_span_id.hex() == CALLER])
        last = collector.children(call)[-1]
        if last.name == "forward":
            forwarded += 1
            [call] = until(lambda: collector.children(last))
        assert [stage.name for stage in collector.children(call)] == STAGES
    assert forwarded > 0
    assert {int.from_bytes(span.trace_id) for span in collector.spans} == {1, 2, 3}


def test_the_export_outlasts_restarts_and_ends_without_a_collector(site, collector):
    for node in "n1", "n2", "n3":
        assert site.stop(node) == 0
        site.start(node)
        until(lambda: site.log("kvmon").count(f"reading the spans of {node}\n") >= 2)
    collector.server.stop(None).wait()
    trace = traced(site, "get secret-key", 3)
    until(lambda: "by OTLP over gRPC fails" in site.log("kvmon"))
    collector.start()
    get = until(lambda: collector.calls(trace))[0]
    assert [stage.name for stage in collector.children(get)] == ["read"]
    collector.server.stop(None).wait()
    traced(site, "put secret-key 1")
    assert site.stop("kvmon") == 0


def test_a_collector_with_tls_gets_the_headers_and_a_retry_after_its_pause(site):
    site.start_cluster()
    site.kvctl("certs create --config n1.toml --dir certs")
    cert, key, ca = ((site.directory / "certs" / name).read_bytes() for name in ("n1.pem", "n1.key", "ca.pem"))
    exports = []

    class Busy(trace_service_pb2_grpc.TraceServiceServicer):
        def Export(self, request, context):
            if request.resource_spans:
                exports.append((request, dict(context.invocation_metadata())))
                if len(exports) == 1:
                    status = Status(code=grpc.StatusCode.RESOURCE_EXHAUSTED.value[0])
                    status.details.add().Pack(RetryInfo(retry_delay={"seconds": 1}))
                    context.set_trailing_metadata([("grpc-status-details-bin", status.SerializeToString())])
                    context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, "")
            return trace_service_pb2.ExportTraceServiceResponse(partial_success={"error_message": "mind the quota"})

    server = grpc.server(ThreadPoolExecutor(1))
    trace_service_pb2_grpc.add_TraceServiceServicer_to_server(Busy(), server)
    server.add_secure_port("127.0.0.1:4317", grpc.ssl_server_credentials([(key, cert)], ca, require_client_auth=True))
    server.start()
    options = {"ENDPOINT": "http://127.0.0.1:4318", "TRACES_ENDPOINT": "https://127.0.0.1:4317", "HEADERS": "key=a%20b"}
    options |= {"CERTIFICATE": "certs/ca.pem", "CLIENT_CERTIFICATE": "certs/n2.pem", "CLIENT_KEY": "certs/n2.key"}
    site.environment |= {f"OTEL_EXPORTER_OTLP_{name}": value for name, value in options.items()}
    site.environment["OTEL_RESOURCE_ATTRIBUTES"] = "team=shop"
    site.start("kvmon", "kvmon traces")
    until(lambda: site.log("kvmon").count("reading the spans of") >= 3)
    traced(site, "put a 1")
    until(lambda: len(exports) >= 2 and "mind the quota" in site.log("kvmon"))
    server.stop(None).wait()
    (refused, _), (request, headers) = exports[:2]
    assert request == refused and attributes(request.resource_spans[0].resource)["team"] == "shop"
    assert headers["key"] == "a b" and "kvmon" in headers["user-agent"]
