//! An invented cluster whose counters grow minute by minute.

use std::path::Path;

use usage::Sample;
use wire::v1::{
    HotKey, ReplicaUsage, ShardCalls, ShardStorage, Tenant, TenantCalls, TenantStorage, UsageResponse,
};

/// The start of 1 March 2026.
pub(crate) const START_MS: i64 = 1_772_323_200_000;
pub(crate) const MINUTE_MS: i64 = 60_000;

/// Nodes 1 to 3 have the replicas of two groups, which take a tenth of their memory.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<UsageResponse>,
    now_ms: i64,
    shards: u32,
}

impl Cluster {
    pub(crate) fn new(nodes: u32, shards: u32) -> Cluster {
        let replica = |group| ReplicaUsage {
            group,
            voters: vec![1, 2, 3],
            state_bytes: 100 << 20,
            tenants: [("shop", 60), ("logs", 20)]
                .map(|(name, keys)| TenantStorage { tenant: name.into(), keys, bytes: keys << 20 })
                .into(),
            shards: (group - 1..shards)
                .step_by(2)
                .map(|shard| ShardStorage { shard, epoch: 1, keys: 1000, bytes: 1 << 20 })
                .collect(),
            ..Default::default()
        };
        let node = |node| UsageResponse {
            cluster: vec![0xab; 16].into(),
            node,
            boot: 1,
            uptime_ms: 1000,
            state_bytes_max: 2000 << 20,
            tenants: ["logs", "shop"]
                .map(|name| Tenant { name: name.into(), prefix: name.into(), ..Default::default() })
                .into(),
            calls: ["shop", "default"]
                .map(|name| TenantCalls { tenant: name.into(), ..Default::default() })
                .into(),
            shards: (0..shards).map(|shard| ShardCalls { shard, reads: 0, writes: 0 }).collect(),
            replicas: if node <= 3 { vec![replica(1), replica(2)] } else { Vec::new() },
            hot_keys: vec![HotKey { key: "<script>\x1b[2J".into(), shard: 0, calls: 5 }],
            sampled_calls: 10,
            ..Default::default()
        };
        Cluster { nodes: (1..=nodes).map(node).collect(), now_ms: START_MS, shards }
    }

    /// Each node is busy for `load` percent of the time. Per second, it executes as many writes of `shop` in shard 0,
    /// and as many reads of `default`.
    pub(crate) fn pass(&mut self, seconds: u64, load: u64) -> Sample {
        self.now_ms += seconds as i64 * 1000;
        let calls = seconds * load;
        for node in &mut self.nodes {
            node.uptime_ms += seconds * 1000;
            node.busy_us += calls * 10_000;
            node.calls[0].writes += calls;
            node.calls[0].write_units += calls;
            node.calls[1].reads += calls;
            node.calls[1].read_units += calls;
            node.shards[0].writes += calls;
            for shard in &mut node.shards {
                shard.reads += calls / u64::from(self.shards);
            }
        }
        Sample::new(self.now_ms, self.shards, self.nodes.clone(), Vec::new())
    }

    /// A sample now, and one after each step, at a load of 10.
    pub(crate) fn run(&mut self, steps: u64, seconds: u64) -> Vec<Sample> {
        (0..=steps).map(|step| self.pass(step.min(1) * seconds, 10)).collect()
    }

    pub(crate) fn restart(&mut self, index: usize) {
        let fresh = Cluster::new(index as u32 + 1, self.shards).nodes.remove(index);
        self.nodes[index] = UsageResponse { boot: self.nodes[index].boot + 1, uptime_ms: 0, ..fresh };
    }
}

pub(crate) fn store(folder: &Path, samples: &[Sample]) {
    for (name, bytes) in samples.iter().map(Sample::to_file) {
        std::fs::write(folder.join(name), bytes).unwrap();
    }
}
