//! Gives a plan slow links and disks, limits from their whole allowed ranges, and large values.

use std::time::Duration;

use kvserver::config::Config;
use kvserver::config::keys::{KEYS, Key, Value};
use kvstore::limits::VALUE_BYTES_MAX;
use scripted::prng::Prng;

use crate::plan::{Load, Log, Plan, Resources, Speeds, Step};

const MB: u64 = 1_000_000;
const MIB: u64 = 1 << 20;
/// Maximum size of a log segment. Simulated disks are in memory.
const SEGMENT_BYTES_MAX: u64 = 2 * MIB;
/// Maximum time that the large values of the clients need, and so does the load. It keeps runs short.
const WRITE_TIME_MAX: Duration = Duration::from_secs(10);
/// Maximum number of times that a value is transferred in a row: by its put, and by catch-ups, moves and mirrors.
const TRANSFERS_MAX: u32 = 6;

pub(super) fn constrain(plan: &mut Plan, rng: &mut Prng) {
    let Config { limits, bounds, .. } = Config::default();
    plan.log = Log { keep_bytes: limits.keep_bytes_max, checkpoint_bytes: bounds.checkpoint_log_bytes };
    // With the smallest limits, each request takes a round trip of its own.
    plan.network.delay_us = plan.network.delay_us.min((200, 2_000));
    plan.resources = resources(rng);
    add_large_values(plan, rng);
    if !plan.is_mirrored {
        plan.load = Some(load(plan, rng));
    }
}

fn resources(rng: &mut Prng) -> Resources {
    let links = *rng.pick(&[1, 2, 10, 100]) * MB;
    let node_3 = if rng.chance(250) { MB.max(links / 10) } else { links };
    let speeds = Some(Speeds { links, node_3, disks: *rng.pick(&[20, 100, 1_000]) * MB });
    let per_mille = *rng.pick(&[0, 250, 500, 1_000]);
    loop {
        let mut resources = Resources { speeds, ..Resources::default() };
        for key in KEYS.iter().filter(|key| key.name.starts_with("limits.")) {
            let value = match key.name {
                // It is a feature of its own, with a client that fills the store.
                "limits.state" => continue,
                "limits.segment" => limit(key, SEGMENT_BYTES_MAX, rng),
                _ if rng.chance(per_mille) => limit(key, key.max, rng),
                "limits.piece" | "limits.keep_min" => key.show_default(),
                _ => continue,
            };
            resources.settings.insert(key.name.to_string(), value);
        }
        if resources.configure(Config::example()).validate().is_ok() {
            return resources;
        }
    }
}

/// Draws the minimum, the maximum, or a value of any order of magnitude between them.
fn limit(key: &Key<Config>, max: u64, rng: &mut Prng) -> String {
    let number = match rng.below(8) {
        0..4 => key.min,
        4 => max,
        _ => {
            let halvings = rng.between(0, u64::from((max / key.min.max(1)).ilog2()));
            rng.between(key.min, max >> halvings)
        }
    };
    key.show(&Value::Number(number))
}

/// Adds two clients that write and read a large value each while the faults last.
fn add_large_values(plan: &mut Plan, rng: &mut Prng) {
    let copy_bytes_per_s = plan.resources.configure(Config::default()).serving.copy_bytes_per_s;
    for client in [50, 51] {
        let time =
            |bytes| plan.resources.write_time(1, bytes) + Duration::from_secs(bytes / copy_bytes_per_s);
        let mut bytes =
            *rng.pick(&[20_000, 20_000, 120_000, 120_000, 300_000, MIB, 2 * MIB, VALUE_BYTES_MAX as u64]);
        while time(bytes) > WRITE_TIME_MAX / 2 {
            bytes /= 2;
        }
        plan.resources.grace_ms += (TRANSFERS_MAX * time(bytes)).as_millis() as u64;
        let key = format!("v{}", rng.below(2));
        let wait = Step::Wait(rng.between(1, plan.calm_ms));
        plan.clients.insert(client, vec![wait, Step::PutLarge(key.clone(), bytes), Step::Get(key)]);
    }
}

fn load(plan: &Plan, rng: &mut Prng) -> Load {
    let away = rng.chance(250).then(|| rng.between(1, u64::from(plan.shape.nodes)) as u32);
    let shapes =
        [(16, 2, 120_000), (1, 24, 120_000), (3, 1, MIB), (3, 1, 4 * MIB), (1, 1, VALUE_BYTES_MAX as u64)];
    let (writers, puts, mut bytes) = *rng.pick(if away.is_some() { &shapes[..3] } else { &shapes });
    while plan.resources.write_time(writers * puts, bytes) > WRITE_TIME_MAX {
        bytes /= 2;
    }
    Load { writers, puts, bytes, away }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::draw;

    #[test]
    fn plans_have_both_ends_of_each_limit_and_the_largest_value_with_other_features() {
        let mut texts = Vec::new();
        for plan in (0..3_000).map(draw).filter(|plan| plan.resources.speeds.is_some()) {
            texts.push(plan.to_string());
            assert_eq!(plan.to_string().parse(), Ok(plan));
        }
        let occur = |a: &str, b: &str| texts.iter().any(|text| text.contains(a) && text.contains(b));
        let is_drawn =
            |name: &str| name.starts_with("limits.") && !["limits.state", "limits.segment"].contains(&name);
        for key in KEYS.iter().filter(|key| is_drawn(key.name)) {
            for end in [key.min, key.max] {
                let line = format!("set {} {}\n", key.name, key.show(&Value::Number(end)));
                assert!(occur(&line, " put-large "), "{line}");
            }
        }
        for feature in ["\nmirror", " watch ", " join ", " members ", " backup"] {
            assert!(occur(&format!("put-large v0 {VALUE_BYTES_MAX}"), feature), "{feature}");
        }
    }
}
