//! Gives a plan any subset of the features. Most faults of a store lie where two features meet.

use std::collections::BTreeSet;

use scripted::prng::Prng;

use super::{Drawing, add_renewals, add_snapshots, add_watchers, holders, lender, step};
use crate::features::Feature;
use crate::plan::{Action, Plan, STATE_LIMIT, Step};

/// Chooses the features, adds what the plan lacks of them, and removes all others.
pub(super) fn combine(plan: &mut Plan, rng: &mut Prng) {
    let per_mille = *rng.pick(&[250, 500, 500, 850]);
    let optional = Feature::ALL.into_iter().filter(|feature| {
        !matches!(
            feature,
            Feature::LargeValues
                | Feature::BatchCalls
                | Feature::Bundles
                | Feature::FullStore
                | Feature::LargeTransactions
        )
    });
    let chosen: BTreeSet<Feature> = optional.filter(|_| rng.chance(per_mille)).collect();
    plan.events.retain(|event| match event.action {
        Action::Move { .. } | Action::Join(_) | Action::Leave(_) => chosen.contains(&Feature::Moves),
        Action::Members(..) | Action::Replace { .. } => chosen.contains(&Feature::MemberChanges),
        _ => true,
    });
    for steps in plan.clients.values_mut() {
        steps.retain(|step| match step {
            Step::Transfer(..) | Step::Swap(..) | Step::Look(_) => chosen.contains(&Feature::Transactions),
            Step::Lend(..) | Step::Hold(..) | Step::Nap(..) => false,
            _ => true,
        });
    }
    plan.clients.retain(|_, steps| !steps.is_empty());
    for feature in chosen {
        add(feature, plan, rng);
    }
}

pub(super) fn add(feature: Feature, plan: &mut Plan, rng: &mut Prng) {
    match feature {
        Feature::Mirror => plan.is_mirrored = true,
        Feature::StorageLimits => plan.keys_max = Some(rng.between(1, 7)),
        Feature::Rates => plan.rate = Some(*rng.pick(&[5, 20, 100])),
        Feature::Expiry => {
            until_added(plan, rng, |plan, rng| plan.clients.extend(lender(rng.below(u64::MAX))));
            add_renewals(plan, rng);
        }
        Feature::Locks => {
            until_added(plan, rng, |plan, rng| plan.clients.extend(holders(rng.below(u64::MAX))))
        }
        Feature::Watches => until_added(plan, rng, add_watchers),
        Feature::Transactions => {
            let pause_ms = plan.calm_ms / 10;
            let steps = (0..20).flat_map(|_| [Step::Wait(rng.between(1, pause_ms)), step(rng, 2, 1000)]);
            plan.clients.insert(7, steps.collect());
        }
        Feature::BulkRequests => add_batches(plan, rng),
        Feature::BatchCalls => add_batch_calls(plan, rng),
        Feature::Moves => {
            let mut drawing = Drawing { rng, shape: plan.shape, calm_ms: plan.calm_ms, events: Vec::new() };
            drawing.push(|it| Action::Join(u32::from(it.shape.groups) + 1));
            plan.events.extend(drawing.events);
            plan.events.sort_by_key(|event| event.at_ms);
        }
        Feature::Bundles => add_bursts(plan, rng),
        Feature::FullStore => limit_state(plan, rng),
        Feature::LargeTransactions => add_large_transactions(plan),
        // All later seeds have such events.
        Feature::MemberChanges => {}
        // `constrain` adds them.
        Feature::LargeValues => {}
        Feature::Restores => {
            until_added(plan, rng, add_snapshots);
            plan.clients.entry(30).or_default().push(Step::Backup);
        }
    }
}

/// Adds a client whose transactions meet in bundles.
fn add_bursts(plan: &mut Plan, rng: &mut Prng) {
    let pause_ms = plan.calm_ms / 4;
    let steps = (0..8).flat_map(|_| {
        [Step::Wait(rng.between(1, pause_ms)), Step::Burst(*rng.pick(&[6, 8, 10]), rng.below(1_000_000))]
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

/// Repeats a random choice until it adds a client.
fn until_added(plan: &mut Plan, rng: &mut Prng, add_clients: impl Fn(&mut Plan, &mut Prng)) {
    let before = plan.clients.len();
    while plan.clients.len() == before {
        add_clients(plan, rng);
    }
}

/// Adds two clients that write and delete batches of keys in one shard each, and look for half batches.
fn add_batches(plan: &mut Plan, rng: &mut Prng) {
    for client in [40, 41] {
        let (prefix, count) = (format!("{{k{client}}}"), *rng.pick(&[2, 16, 128]));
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

    use crate::plan::{COMBINING, draw};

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
        for plan in (COMBINING..).take(200).map(draw) {
            let text = plan.to_string();
            let has = words.map(|word| (word, text.contains(word)));
            seen.extend(has.into_iter().flat_map(|a| has.map(|b| (a, b))).filter(|(a, b)| a.0 < b.0));
            assert_eq!(text.parse(), Ok(plan));
        }
        assert_eq!(seen.len(), 55 * 4);
    }
}
