//! The endpoints of a service's client must lead to one cluster, and `https://` requires TLS.

use crate::processes::{Nodes, expect, program, run, until};

#[test]
fn endpoints_of_two_clusters_are_refused() {
    let clusters = [Nodes::start("counter", 1, ""), Nodes::start("counter", 1, "")];
    let [one, other] = clusters.each_ref().map(|nodes| &nodes.addresses(1)[0]);
    let status = || run(program("counter").args(["status", "-e", &format!("{one},{other}")]));
    // On a busy machine, the second answer may come too late.
    let (_, text) = until(|| Some(status()).filter(|(code, _)| *code != 0));
    assert!(text.contains("different clusters") && text.contains(one) && text.contains(other), "{text}");
}

#[test]
fn https_without_an_authority_is_refused() {
    let nodes = Nodes::start("counter", 1, "");
    let endpoint = format!("https://{}", nodes.addresses(1)[0]);
    expect(run(program("counter").args(["status", "-e", &endpoint])), 2, "requires TLS");
}
