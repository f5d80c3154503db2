//! Faults between a demo cluster and the programs that use it.

use std::io;
use std::time::Duration;

use connections::admin_v2;
use connections::launcher::cluster::ClientFaults;
use connections::launcher::process::State;
use connections::nodes::Node;
use serde::Serialize;

use super::Demo;
use crate::failure::Failure;

/// The faults in force, for `fault list`.
#[derive(Default, Serialize)]
pub(super) struct Summary {
    replies_to_drop: u64,
    delay_ms: u128,
}

impl Summary {
    /// Describes each fault in words.
    pub(super) fn describe(&self) -> Vec<String> {
        let loss = (self.replies_to_drop > 0).then(|| describe_loss(self.replies_to_drop));
        loss.into_iter().chain((self.delay_ms > 0).then(|| describe_delay(self.delay_ms))).collect()
    }
}

pub(super) fn drop_replies(demo: &Demo<'_>, count: u32) -> Result<(), Failure> {
    with_faults(demo, |faults| faults.drop_replies(count))?;
    demo.print_result(&describe_loss(count.into()))
}

pub(super) fn delay_requests(demo: &Demo<'_>, delay_ms: u32) -> Result<(), Failure> {
    with_faults(demo, |faults| faults.delay_requests(Duration::from_millis(delay_ms.into())))?;
    demo.print_result(&describe_delay(delay_ms.into()))
}

pub(super) async fn disconnect(demo: &Demo<'_>) -> Result<(), Failure> {
    with_faults(demo, ClientFaults::count_disconnect)?;
    let running = demo.file.nodes.iter().filter(|node| demo.home.state(node) == State::Running);
    let nodes: Vec<_> =
        running.map(|node| Node { id: Some(node.id), address: node.client.clone() }).collect();
    for (node, answer) in nodes.iter().zip(admin_v2::disconnect(&nodes, &demo.call_options()).await) {
        answer.map_err(|failure| failure.at(node.name()))?;
    }
    demo.print_result("the connections of all clients were broken")
}

pub(super) fn heal(demo: &Demo<'_>) -> Result<(), Failure> {
    if has_faults(demo) { with_faults(demo, ClientFaults::heal) } else { Ok(()) }
}

pub(super) fn summary(demo: &Demo<'_>) -> Result<Summary, Failure> {
    if !has_faults(demo) {
        return Ok(Summary::default());
    }
    with_faults(demo, |faults| {
        Ok(Summary {
            replies_to_drop: faults.replies_to_drop()?,
            delay_ms: faults.active().delay.as_millis(),
        })
    })
}

fn has_faults(demo: &Demo<'_>) -> bool {
    demo.home.client_faults_path().exists()
}

fn with_faults<T>(demo: &Demo<'_>, act: impl FnOnce(&ClientFaults) -> io::Result<T>) -> Result<T, Failure> {
    if !has_faults(demo) {
        return Err(Failure::usage("this demo has no faults of clients").hint("restart it with this kvctl"));
    }
    let path = demo.home.client_faults_path();
    ClientFaults::open(&path)
        .and_then(|faults| act(&faults))
        .map_err(|error| Failure::local(path.display(), &error))
}

fn describe_loss(count: u64) -> String {
    match count {
        0 => "no replies are lost".to_owned(),
        1 => "the next write loses its reply".to_owned(),
        _ => format!("the next {count} writes lose their replies"),
    }
}

fn describe_delay(delay_ms: u128) -> String {
    format!("the requests of clients are delayed by {delay_ms} ms")
}
