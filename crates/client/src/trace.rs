//! Makes operations part of a distributed trace.

use wire::traceparent::TraceParent;

tokio::task_local! {
    static PARENT: TraceParent;
}

/// Runs `work`, and asks the nodes to record its reads, writes and transactions as spans below `parent`. Tasks that it
/// spawns, and watches, aren't included. `kvmon traces` exports the spans.
///
/// ```no_run
/// # use client as synod;
/// # async fn example(db: synod::Client, header: &str) -> Result<(), Box<dyn std::error::Error>> {
/// let parent = synod::TraceParent::parse(header).ok_or("invalid traceparent")?;
/// synod::traced(parent, db.put("greeting", "hello")).await?;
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
