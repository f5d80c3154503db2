//! The lifetime of the logins of tokens.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::{TestGateway, start_cluster};

#[tokio::test]
async fn idle_logins_expire_except_one_for_the_sweeper() {
    const IDLE_MAX: Duration = Duration::from_secs(10);
    let cluster = start_cluster(1).await;
    let mut gateway = TestGateway::start(&cluster, "");
    gateway.tasks.spawn(gateway.logins.clone().expire(IDLE_MAX));
    let mut connection = gateway.connect();
    connection.call("AUTH app connected").await;
    let mut engines = Vec::new();
    for token in ["connected", "older", "newer"] {
        let engine = gateway.logins.log_in(b"app", Some(token.as_bytes())).await.unwrap();
        engines.push(Arc::downgrade(&engine));
        sleep(IDLE_MAX / 10).await;
    }
    let kept = || engines.iter().map(|engine| engine.strong_count() > 0).collect::<Vec<_>>();
    assert_eq!(kept(), [true, true, true]);
    sleep(2 * IDLE_MAX).await;
    assert_eq!(kept(), [true, false, true]);
}
