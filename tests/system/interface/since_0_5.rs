//! The public items that release 0.5.0 added to `testcluster`.

use std::time::Duration;

use testcluster::{ClientLinks, Mode, TestCluster};

#[tokio::test]
async fn the_faults_of_clients_are_set_and_healed() -> Result<(), testcluster::Error> {
    let cluster = TestCluster::builder().mode(Mode::Sim).seed(1).groups(1).shards(4).start().await?;
    let links: ClientLinks<'_> = cluster.client_links();
    links.disconnect().await?;
    links.delay_requests(Duration::from_millis(10))?;
    links.drop_replies(2_u32)?;
    assert_eq!(links.replies_to_drop()?, 2_u64);
    links.heal()?;
    assert_eq!(links.replies_to_drop()?, 0);
    cluster.stop().await;
    Ok(())
}
