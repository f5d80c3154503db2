//! Makes operations part of a distributed trace.

use wire::traceparent::TraceParent;

tokio::task_local! {
    static PARENT: TraceParent;
}

/// Runs `work`, and asks the nodes to record its reads, writes and transactions as spans below `parent`. Tasks that it
/// spawns, and watches, aren't included. `kvmon traces` exports the spans.
///
/// ```no_run
/// # async fn example(client: client::Client, header: &str) -> Result<(), Box<dyn std::error::Error>> {
/// let parent = client::TraceParent::parse(header).ok_or("invalid traceparent")?;
/// client::traced(parent, client.put(b"greeting", b"hello")).await?;
/// # Ok(())
/// # }
/// ```
pub fn traced<F: Future>(parent: TraceParent, work: F) -> impl Future<Output = F::Output> {
    PARENT.scope(parent, work)
}

/// The parent of the calls that the current task starts, if they should be traced.
pub(crate) fn current() -> Option<TraceParent> {
    PARENT.try_with(|parent| *parent).ok().filter(|parent| parent.is_sampled)
}
