//! Gives a plan any subset of the features. Most faults of a store lie where two features meet.

use std::collections::BTreeSet;

use scripted::prng::Prng;

use super::constrain::constrain;
use super::{add_event, step};
use crate::features::Feature;
use crate::plan::text::watched_keys;
use crate::plan::{Action, Plan, STATE_LIMIT, Step, Watching};

/// Chooses the features of a plan. Half of the plans get only cheap ones, and so try many more faults per second.
pub(super) fn choose(rng: &mut Prng) -> BTreeSet<Feature> {
    let is_light = rng.chance(500);
    let common = *rng.pick(if is_light { &[0, 250, 500, 850] } else { &[250, 500, 500, 850] });
    let per_mille = |feature: &Feature| match feature {
        Feature::MemberChanges | Feature::Moves | Feature::Transactions if is_light => 500,
        Feature::Expiry
        | Feature::Locks
        | Feature::Watches
        | Feature::Transactions
        | Feature::BulkRequests
        | Feature::Moves
        | Feature::MemberChanges
        | Feature::Restores => common,
        _ if is_light => 0,
        Feature::Mirror | Feature::StorageLimits | Feature::Rates => common,
        Feature::Bundles | Feature::BatchCalls => 500,
        Feature::LargeValues => 333,
        Feature::FullStore => 250,
        Feature::LargeTransactions => 200,
        Feature::Ranges => 0,
    };
    // `draw` adds ranges to the finished plan.
    let drawn = Feature::ALL.into_iter().filter(|feature| *feature != Feature::Ranges);
    drawn.filter(|feature| rng.chance(per_mille(feature))).collect()
}

/// Adds a feature. Callers follow the order of [`Feature`], because later features adapt to earlier ones.
pub(super) fn add(feature: Feature, plan: &mut Plan, rng: &mut Prng) {
    match feature {
        Feature::Mirror => plan.is_mirrored = true,
        Feature::Ranges => plan.has_ranges = true,
        Feature::StorageLimits => plan.keys_max = Some(rng.between(1, 7)),
        Feature::Rates => plan.rate = Some(*rng.pick(&[5, 20, 100])),
        Feature::Expiry => {
            add_expiring_keys(plan, rng);
            add_renewals(plan, rng);
        }
        Feature::Locks => add_lock_holders(plan, rng),
        Feature::Watches => add_watchers(plan, rng),
        Feature::Transactions => {
            let pause_ms = plan.calm_ms / 10;
            let steps = (0..20).flat_map(|_| [Step::Wait(rng.between(1, pause_ms)), step(rng, 2, 1000)]);
            plan.clients.insert(7, steps.collect());
        }
        Feature::Bundles => add_bursts(plan, rng),
        Feature::BulkRequests => add_batches(plan, rng),
        Feature::Moves => add_event(plan, rng, |it| Action::Join(u32::from(it.shape.groups) + 1)),
        Feature::MemberChanges => add_member_changes(plan, rng),
        Feature::Restores => add_snapshots(plan, rng),
        Feature::LargeValues => constrain(plan, rng),
        Feature::BatchCalls => add_batch_calls(plan, rng),
        Feature::FullStore => limit_state(plan, rng),
        Feature::LargeTransactions => add_large_transactions(plan),
    }
}

/// Adds a client that sets keys that expire. It overwrites half of them in transactions.
fn add_expiring_keys(plan: &mut Plan, rng: &mut Prng) {
    let steps = (0..rng.between(1, 4)).map(|number| {
        let key = format!("e{number}");
        let ttl_ms = rng.between(1, 3_000);
        if rng.chance(500) {
            Step::Keep(key, ttl_ms, *rng.pick(&[0, 3, 200]))
        } else {
            Step::Lend(key, ttl_ms)
        }
    });
    plan.clients.insert(9, steps.collect());
}

/// Adds three clients that want the same lock.
fn add_lock_holders(plan: &mut Plan, rng: &mut Prng) {
    let mut step = || {
        let lock = "lock".to_string();
        if rng.chance(250) {
            Step::Nap(lock, rng.between(1, 20_000))
        } else {
            Step::Hold(lock, rng.between(1, 6_000))
        }
    };
    plan.clients.extend((10..13).map(|client| (client, vec![step(), step()])));
}

/// Adds one or two watchers, which are killed and resume a few times. They watch until the run ends.
fn add_watchers(plan: &mut Plan, rng: &mut Prng) {
    for client in (20..).take(*rng.pick(&[1, 1, 2])) {
        let keys = *rng.pick(&["*", "*", "*", "r*", "l*", "e*", "r0", "log0"]);
        let watching =
            Watching { keys: watched_keys(keys), from_start: rng.chance(400), previous: rng.chance(300) };
        let kills = rng.below(4);
        let pause_ms = *rng.pick(&[100, plan.calm_ms / 3]);
        let mut wait = || Step::Wait(rng.between(1, pause_ms));
        let mut steps = vec![wait(), Step::Watch(watching.clone())];
        for _ in 0..kills {
            steps.extend([wait(), Step::Unwatch, wait(), Step::Watch(watching.clone())]);
        }
        plan.clients.insert(client, steps);
    }
}

/// Adds one or two clients that take snapshots. The first client ends with a backup.
fn add_snapshots(plan: &mut Plan, rng: &mut Prng) {
    for client in (30..).take(*rng.pick(&[1, 1, 2])) {
        let mut steps = Vec::new();
        let pause_ms = *rng.pick(&[100, plan.calm_ms / 3]);
        for _ in 0..rng.between(1, 4) {
            steps.extend([
                Step::Wait(rng.between(1, pause_ms)),
                Step::Snapshot(*rng.pick(&[0, 0, 50, 1_000])),
            ]);
        }
        steps.extend((client == 30 || rng.chance(150)).then_some(Step::Backup));
        plan.clients.insert(client, steps);
    }
}

/// In one run of three, adds a client that renews keys.
fn add_renewals(plan: &mut Plan, rng: &mut Prng) {
    if rng.chance(333) {
        let renew = |key: &str| Step::Renew(key.to_string(), rng.between(1, plan.calm_ms / 3));
        plan.clients.insert(8, ["e8", "e9"].map(renew).into());
    }
}

/// Gives groups other members. In one run of three, a spare also replaces a node.
fn add_member_changes(plan: &mut Plan, rng: &mut Prng) {
    plan.shape.spares = plan.shape.spares.max(1);
    for _ in 0..rng.between(1, 4) {
        add_event(plan, rng, |it| it.members());
    }
    if rng.chance(333) {
        add_event(plan, rng, |it| Action::Replace { old: it.node(), new: it.shape.nodes + it.shape.spares });
    }
}

/// Adds a client whose transactions meet in bundles.
fn add_bursts(plan: &mut Plan, rng: &mut Prng) {
    let pause_ms = plan.calm_ms / 4;
    let steps = (0..8).flat_map(|_| {
        [Step::Wait(rng.between(1, pause_ms)), Step::ReadBurst(*rng.pick(&[6, 8, 10]), rng.below(1_000_000))]
    });
    plan.clients.insert(80, steps.collect());
}

/// Sets a limit that a run reaches, and fits the large values to it.
fn limit_state(plan: &mut Plan, rng: &mut Prng) {
    plan.resources
        .settings
        .insert(STATE_LIMIT.to_owned(), rng.pick(&["384KiB", "512KiB", "1MiB"]).to_string());
    plan.load = None;
    let Some(limit) = plan.resources.state_limit() else { return };
    for step in plan.clients.values_mut().flatten() {
        if let Step::PutLarge(_, bytes) = step {
            *bytes = limit.write_bytes().min(*bytes);
        }
    }
    // A burst of copies sends three times the limit between groups, and back.
    plan.resources.grace_ms += plan.resources.write_time(96, limit.write_bytes()).as_millis() as u64;
}

fn add_large_transactions(plan: &mut Plan) {
    // The stored reply of one of them would fill half of a smaller store.
    if plan.resources.state_limit().is_some_and(|limit| limit.bytes < 1 << 20) {
        return;
    }
    plan.has_large_transactions = true;
    // Elections begin up to 3 s later after one of them. Its request, Prepares, votes and decisions have up to 128 KiB each.
    plan.resources.grace_ms += 3_000 + plan.resources.write_time(8, 128 << 10).as_millis() as u64;
}

/// Adds two clients that write and delete batches of keys in one shard each, and look for half batches.
fn add_batches(plan: &mut Plan, rng: &mut Prng) {
    for client in [40, 41] {
        let prefix = format!("{{k{client}}}");
        let count = *rng.pick(&[2, 16, 128]);
        let ends = Step::Look(vec![format!("{prefix}0"), format!("{prefix}{}", count - 1)]);
        let mut steps = Vec::new();
        for _ in 0..rng.between(1, 4) {
            let batch = if rng.chance(700) { Step::PutBatch } else { Step::DeleteBatch };
            steps.extend([
                Step::Wait(rng.between(1, plan.calm_ms / 3)),
                batch(prefix.clone(), count),
                ends.clone(),
            ]);
        }
        plan.clients.insert(client, steps);
    }
}

/// Adds a client that sends its steps together, on the keys of the other clients.
fn add_batch_calls(plan: &mut Plan, rng: &mut Prng) {
    let transactions = if plan.has_step(|step| matches!(step, Step::Transfer(..))) { 400 } else { 0 };
    let mut steps = Vec::new();
    for _ in 0..5 {
        let count = *rng.pick(&[1, 4, 8]);
        let together = std::iter::repeat_with(|| step(rng, 2, transactions)).filter(Step::fits_into_batch);
        let together = Step::Together(together.take(count).collect());
        steps.extend([Step::Wait(rng.between(1, plan.calm_ms / 3)), together]);
    }
    plan.clients.insert(90, steps);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::plan::{Plan, draw};

    #[test]
    fn each_feature_is_planned_with_and_without_each_other_one() {
        let words = [
            "\nmirror",
            "\ntenants ",
            "\nrate ",
            " lend ",
            " hold ",
            " watch ",
            " transfer ",
            "-batch ",
            " join ",
            " members ",
            " backup",
        ];
        let mut seen = BTreeSet::new();
        for plan in (0..200).map(draw) {
            let text = Plan { target: None, ..plan }.to_string();
            let has = words.map(|word| (word, text.contains(word)));
            seen.extend(has.into_iter().flat_map(|a| has.map(|b| (a, b))).filter(|(a, b)| a.0 < b.0));
        }
        assert_eq!(seen.len(), 55 * 4);
    }
}
