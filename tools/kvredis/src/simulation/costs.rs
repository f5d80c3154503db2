//! Costs that a test can count, whatever the machine's speed.

use std::sync::Arc;

use bytes::Bytes;

use super::{TestGateway, start_cluster};
use crate::commands::Command;
use crate::peer::Peer;
use crate::view::{Value, View};

#[tokio::test]
async fn a_round_copies_a_string_once_for_all_changes_of_its_parts() {
    let cluster = start_cluster(1).await;
    let mut gateway = TestGateway::start(&cluster, "");
    gateway.connect().call("SETBIT k 80000 1").await;
    let engine = gateway.logins.log_in(b"", None).await.unwrap();
    let mut view = View::new(&engine.user, &Arc::new(Peer::new(0, ([0; 4], 0).into())), 0);
    let mut addresses = Vec::new();
    for text in
        ["SETBIT k 9 1", "SETBIT k 999 1", "BITFIELD k INCRBY u8 0 1 SET i64 77 -5", "SETRANGE k 500 x"]
    {
        let command = Command::parse(text.split(' ').map(Bytes::from).collect()).ok().unwrap();
        // Each script has a savepoint.
        let savepoint = view.changes.savepoint();
        command.run(&mut view).await.unwrap();
        view.changes.keep(savepoint);
        let Ok(Some(Value::Stored(stored))) = view.get(&view.key(b"k")) else { panic!("{text}") };
        addresses.push(stored.as_ptr());
    }
    assert_eq!(addresses, [addresses[0]; 4]);
}
