//! Takes a cluster snapshot at an interval, and reads its changes since the previous one: `deltas ADDRESS MS`. It runs
//! until its standard input ends, and then prints the median round. `costs deltas` measures what that costs the cluster.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::{Duration, Instant};

use client::{Client, ClientOptions, GroupRef, ShardId, Snapshot, SnapshotOptions};
use kvstore::mirror::{MirrorAnswer, MirrorQuery, RecordKey};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let [_, address, ms] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: deltas ADDRESS MS".into());
    };
    let client =
        Client::connect(ClientOptions { endpoints: vec![address.clone()], ..ClientOptions::default() })
            .await?;
    let input = std::thread::spawn(|| std::io::stdin().lines().count());
    let mut interval = tokio::time::interval(Duration::from_millis(ms.parse()?));
    let mut base = client.snapshot(SnapshotOptions::default()).await?;
    let mut rounds = Vec::new();
    while !input.is_finished() {
        interval.tick().await;
        let began = Instant::now();
        let next = client.snapshot(SnapshotOptions::default()).await?;
        let records = count_changes(&base, &next).await?;
        rounds.push((began.elapsed(), records));
        std::mem::replace(&mut base, next).release().await;
    }
    base.release().await;
    rounds.sort_unstable();
    let (time, records) = rounds.get(rounds.len() / 2).ok_or("no round has ended")?;
    eprintln!("{} rounds; the median one read {records} records in {time:.0?}", rounds.len());
    Ok(())
}

async fn count_changes(base: &Snapshot, next: &Snapshot) -> Result<usize, Box<dyn Error>> {
    let mut groups = BTreeMap::<GroupRef, Vec<ShardId>>::new();
    for (group, copy) in next.parts().1.copies() {
        groups.entry(*group).or_default().push(copy.shard);
    }
    let mut count = 0;
    for (group, shards) in groups {
        let mut after = None;
        loop {
            let query = MirrorQuery::Delta { base: Some(base.parts().0), shards: shards.clone(), after };
            let MirrorAnswer::Records(page, is_last) = next.read_for_mirror(group, query).await? else {
                return Err("unexpected answer".into());
            };
            count += page.len();
            if is_last {
                break;
            }
            after = page.last().and_then(|(shard, item)| Some((*shard, RecordKey::of(item)?)));
        }
    }
    Ok(count)
}
