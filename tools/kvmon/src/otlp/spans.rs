//! Converts the spans of nodes to OpenTelemetry's messages, with its conventions for databases.

use std::collections::BTreeMap;

use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span, Status};
use wire::v1;

const INSTANCE: &str = "service.instance.id";

pub(super) fn convert(resource: &BTreeMap<String, String>, node: u32, spans: Vec<v1::Span>) -> ResourceSpans {
    let shared = resource.iter().filter(|(key, _)| *key != INSTANCE).map(|(key, value)| text(key, value));
    let attributes = shared.chain([text(INSTANCE, &format!("n{node}"))]).collect();
    let scope = InstrumentationScope {
        name: "kvmon".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ..Default::default()
    };
    let spans = spans.into_iter().map(convert_span).collect();
    ResourceSpans {
        resource: Some(Resource { attributes, ..Default::default() }),
        scope_spans: vec![ScopeSpans { scope: Some(scope), spans, ..Default::default() }],
        ..Default::default()
    }
}

fn convert_span(span: v1::Span) -> Span {
    let is_call = !span.code.is_empty();
    let attributes = [
        is_call.then(|| text("db.system.name", "synod")),
        is_call.then(|| text("db.operation.name", &span.name)),
        is_call.then(|| text("db.response.status_code", &span.code)),
        span.is_error.then(|| text("error.type", &span.code)),
        (span.group != 0).then(|| attribute("synod.group", Value::IntValue(span.group.into()))),
        span.slot.map(|slot| attribute("synod.slot", Value::IntValue(slot.cast_signed()))),
    ];
    Span {
        trace_id: span.trace_id.into(),
        span_id: span.span_id.into(),
        parent_span_id: span.parent_span_id.into(),
        name: span.name,
        kind: if is_call { SpanKind::Server } else { SpanKind::Internal }.into(),
        start_time_unix_nano: span.start_unix_us.saturating_mul(1000),
        end_time_unix_nano: span.end_unix_us.saturating_mul(1000),
        attributes: attributes.into_iter().flatten().collect(),
        status: span.is_error.then(|| Status { code: StatusCode::Error.into(), ..Default::default() }),
        ..Default::default()
    }
}

fn text(key: &str, value: &str) -> KeyValue {
    attribute(key, Value::StringValue(value.to_owned()))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }), ..Default::default() }
}
