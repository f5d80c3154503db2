//! Writes the page `/metrics`, as OpenMetrics or in the text format of Prometheus.

use std::fmt;
use std::future::ready;

use axum::Router;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

/// Content types of the metrics: for clients that ask for OpenMetrics, and for others.
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The names and values of the labels of a series.
pub type Labels = Vec<(&'static str, String)>;

/// Returns a label. Its value is escaped, which the library doesn't do.
pub fn label(name: &'static str, value: impl fmt::Display) -> (&'static str, String) {
    (name, value.to_string().replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

/// The value of a series. Its type is that of the metric.
pub trait Sample {
    /// The type of the metric.
    const TYPE: MetricType;

    /// Writes the value.
    fn encode(&self, encoder: MetricEncoder<'_>) -> fmt::Result;
}

/// A value that only grows.
pub struct Counter<T>(pub T);

/// A value that rises and falls.
pub struct Gauge<T>(pub T);

/// A distribution.
pub struct Histogram {
    /// The sum of all observations.
    pub sum: f64,
    /// The upper bound of each bucket, and its own count. The last bound is infinite.
    pub buckets: Vec<(f64, u64)>,
}

impl<T: prometheus_client::encoding::EncodeCounterValue> Sample for Counter<T> {
    const TYPE: MetricType = MetricType::Counter;

    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_counter::<NoLabelSet, _, u64>(&self.0, None)
    }
}

impl Sample for Gauge<u64> {
    const TYPE: MetricType = MetricType::Gauge;

    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_gauge(&i64::try_from(self.0).unwrap_or(i64::MAX))
    }
}

impl Sample for Gauge<bool> {
    const TYPE: MetricType = MetricType::Gauge;

    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_gauge(&i64::from(self.0))
    }
}

impl Sample for Gauge<f64> {
    const TYPE: MetricType = MetricType::Gauge;

    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_gauge(&self.0)
    }
}

impl Sample for Histogram {
    const TYPE: MetricType = MetricType::Histogram;

    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let count = self.buckets.iter().map(|(_, count)| count).sum();
        encoder.encode_histogram::<NoLabelSet>(self.sum, count, &self.buckets, None)
    }
}

/// Writes metrics whose values are read at the time of the request.
pub struct Page<'a>(pub DescriptorEncoder<'a>);

impl Page<'_> {
    /// Writes a metric without labels.
    pub fn metric<S: Sample>(&mut self, name: &str, help: &str, sample: S) -> fmt::Result {
        sample.encode(self.0.encode_descriptor(name, help, None, S::TYPE)?)
    }

    /// Writes a metric with labels, unless it has no series.
    pub fn family<S: Sample>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (Labels, S)>,
    ) -> fmt::Result {
        let mut series = series.into_iter().peekable();
        if series.peek().is_none() {
            return Ok(());
        }
        let mut family = self.0.encode_descriptor(name, help, None, S::TYPE)?;
        series.try_for_each(|(labels, sample)| sample.encode(family.encode_family(&labels)?))
    }
}

/// The pages of a tool. It is ready even if its cluster is down, because its metrics are needed most then.
pub fn of_tool(
    name: &'static str,
    metrics: impl Fn(&HeaderMap) -> Response + Clone + Send + Sync + 'static,
) -> Router {
    of_server(name, metrics, || Ok(()))
}

/// The pages of a program that serves clients. `check_ready` fails with the reason why it shouldn't get any yet.
pub fn of_server(
    name: &'static str,
    metrics: impl Fn(&HeaderMap) -> Response + Clone + Send + Sync + 'static,
    check_ready: impl Fn() -> Result<(), String> + Clone + Send + Sync + 'static,
) -> Router {
    let readiness = move || match check_ready() {
        Ok(()) => (StatusCode::OK, "ok\n".to_owned()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    };
    Router::new()
        .route(
            "/",
            get(move || ready(format!("This is {name}. Its pages are /metrics, /livez and /readyz.\n"))),
        )
        .route("/metrics", get(move |headers: HeaderMap| ready(metrics(&headers))))
        .route("/livez", get(async || "ok\n"))
        .route("/readyz", get(move || ready(readiness())))
}

/// Answers a request with these headers.
pub fn respond(registry: &Registry, headers: &HeaderMap) -> Response {
    let mut accepted = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let is_open = accepted.any(|types| types.contains("application/openmetrics-text"));
    let mut page = String::new();
    match text::encode(&mut page, registry) {
        Ok(()) if is_open => ([(header::CONTENT_TYPE, OPEN_METRICS)], page).into_response(),
        Ok(()) => ([(header::CONTENT_TYPE, TEXT_FORMAT)], as_text_format(&page)).into_response(),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

/// Converts metrics from OpenMetrics, which the library writes, to the text format of Prometheus (version
/// 0.0.4). There, the description of a counter uses the full name, with `_total`.
fn as_text_format(text: &str) -> String {
    let mut converted = String::with_capacity(text.len() + 1024);
    let mut help = None;
    for line in text.lines() {
        if let Some(described) = line.strip_prefix("# HELP ") {
            help = described.split_once(' ');
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' '))
        {
            let suffix = if kind == "counter" { "_total" } else { "" };
            if let Some((_, words)) = help.take() {
                converted += &format!("# HELP {name}{suffix} {words}\n");
            }
            converted += &format!("# TYPE {name}{suffix} {kind}\n");
        } else if !line.starts_with('#') {
            converted += line;
            converted.push('\n');
        }
    }
    converted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_described_by_their_full_name() {
        let open = "# HELP synod_calls Calls on streams.\n# TYPE synod_calls counter\nsynod_calls_total 3\n\
                    # HELP synod_boot Starts.\n# TYPE synod_boot gauge\n# UNIT synod_boot x\nsynod_boot 1\n# EOF\n";
        let text = "# HELP synod_calls_total Calls on streams.\n# TYPE synod_calls_total counter\nsynod_calls_total 3\n\
                    # HELP synod_boot Starts.\n# TYPE synod_boot gauge\nsynod_boot 1\n";
        assert_eq!(as_text_format(open), text);
    }

    #[test]
    fn the_value_of_a_label_stays_text() {
        assert_eq!(label("zone", "a\"} 1\n\\").1, r#"a\"} 1\n\\"#);
    }
}
