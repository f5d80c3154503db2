//! `KEYS` and `DBSIZE` see one moment of all groups.

use super::{TestGateway, cluster_builder, is_error, start_cluster};
use crate::resp::Reply;

#[tokio::test]
async fn a_renamed_key_is_listed_exactly_once() {
    let cluster = start_cluster(1).await;
    let mut gateways = [(); 2].map(|()| TestGateway::start(&cluster, ""));
    let [mut writer, mut reader] = gateways.each_mut().map(TestGateway::connect);
    writer.call("SET k0 v").await;
    let rename = async {
        for turn in 0..60 {
            let reply = writer.call(&format!("RENAME k{turn} k{}", turn + 1)).await;
            assert_eq!(reply, Some(Reply::Status("OK".into())));
        }
    };
    let list = async {
        for _ in 0..30 {
            let keys = reader.call("KEYS k*").await;
            assert!(matches!(&keys, Some(Reply::Array(names)) if names.len() == 1), "{keys:?}");
            assert_eq!(reader.call("DBSIZE").await, Some(Reply::Integer(1)));
        }
    };
    tokio::join!(rename, list);
}

#[tokio::test]
async fn under_a_hold_a_long_listing_of_changing_keys_is_refused_and_scan_works() {
    let cluster = cluster_builder(1).configure(|config| config.holds_upgrade = true).start().await.unwrap();
    let mut gateways = [(); 2].map(|()| TestGateway::start(&cluster, "--reply-timeout 500ms"));
    let [mut writer, mut reader] = gateways.each_mut().map(TestGateway::connect);
    writer.call(&(0..3000).fold("MSET".to_owned(), |command, at| format!("{command} k{at} v"))).await;
    assert_eq!(reader.call("DBSIZE").await, Some(Reply::Integer(3000)));
    let write = async {
        for _ in 0..1000 {
            writer.call("INCR z").await;
        }
    };
    let size = tokio::select! {
        biased;
        () = write => None,
        size = reader.call("DBSIZE") => size,
    };
    assert!(is_error(&size, "TRYAGAIN"), "{size:?}");
    assert!(matches!(reader.call("SCAN 0").await, Some(Reply::Array(_))));
}
