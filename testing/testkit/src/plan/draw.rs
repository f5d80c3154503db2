//! Generates a plan from a seed. It first chooses which kinds of faults occur, and then their number: a run
//! without message loss finds bugs that a run with all faults hides (A. Groce et al., "Swarm Testing", 2012).

mod combine;
mod constrain;
mod extend;
mod operate;

use std::collections::BTreeMap;

use scripted::prng::Prng;
use testcluster::TXN_STEPS;

use super::{Action, Event, Log, Network, Plan, Shape, Step, Target};
use crate::features::Feature;

/// Maximum deviation of a clock, in parts per million. Leases tolerate it.
const DRIFT_PPM_MAX: u64 = 9_000;

/// The kinds of events, each with the function that generates one. A plan has only some of the kinds.
const KINDS: [fn(&mut Drawing<'_>) -> Action; 20] = [
    // Crashes of one node, a leader, a minority, a majority and all.
    |it| it.crash(1),
    |it| Action::Crash(vec![Target::Leader(it.group())]),
    |it| it.crash(it.minority()),
    |it| it.crash(it.minority() + 1),
    |it| it.crash(it.shape.nodes),
    |it| {
        let step = it.rng.pick(&TXN_STEPS).to_string();
        Action::CrashAt(Target::Leader(it.group().max(1)), step)
    },
    |it| Action::Pause(it.target()),
    // Cuts around one node, between two sides, and between two nodes.
    |it| it.cut(1),
    |it| {
        let side = it.rng.between(1, u64::from(it.shape.nodes) - 1);
        it.cut(usize::try_from(side).unwrap_or(1))
    },
    |it| {
        let (a, b) = it.two_nodes();
        Action::Cut(vec![a], vec![b])
    },
    |it| {
        let (from, to) = it.two_nodes();
        Action::OneWay { from, to }
    },
    |it| {
        let (from, to) = it.two_nodes();
        Action::Clog { from, to }
    },
    |it| {
        let (a, b) = it.two_nodes();
        Action::Slow { a, b, delay_ms: it.rng.between(5, 100) }
    },
    |it| Action::Stall(it.target()),
    |it| Action::FailSync(it.target()),
    |it| Action::Fill(it.target()),
    |it| {
        let ppm = i64::try_from(it.rng.between(0, 2 * DRIFT_PPM_MAX)).unwrap_or_default();
        Action::Drift(Target::Node(it.node()), ppm - i64::try_from(DRIFT_PPM_MAX).unwrap_or_default())
    },
    |it| {
        let shard = u16::try_from(it.rng.below(u64::from(it.shape.shards))).unwrap_or(0);
        Action::Move { shard, to: it.group().max(1) }
    },
    |it| {
        let new = u32::from(it.shape.groups) + 1;
        let group = it.group().max(1);
        if it.rng.chance(600) { Action::Join(new) } else { Action::Leave(*it.rng.pick(&[new, group])) }
    },
    |_| Action::Heal,
];

/// Generates the plan of a seed.
pub fn draw(seed: u64) -> Plan {
    let mut plan = draw_cluster(seed);
    plan.target = plan.is_mirrored.then(|| Box::new(draw_target(seed)));
    extend::extend(&mut plan);
    operate::operate(&mut plan);
    // A generator of its own leaves the rest of each plan as it is.
    if !plan.is_light() && Prng::new(seed ^ 23 << 48).chance(400) {
        combine::add(Feature::Ranges, &mut plan, &mut Prng::new(seed));
    }
    plan.has_caches = !plan.is_light() && Prng::new(seed ^ 29 << 48).chance(250);
    plan
}

/// Generates the target of a mirror: the cluster and the faults of another seed.
pub(crate) fn draw_target(source_seed: u64) -> Plan {
    let Plan { seed, shape, network, log, timeout_ms, calm_ms, events, .. } =
        draw_cluster(source_seed ^ 0x5555);
    Plan { seed, shape, network, log, timeout_ms, calm_ms, events, ..Plan::default() }
}

fn draw_cluster(seed: u64) -> Plan {
    let rng = &mut Prng::new(seed);
    let features = combine::choose(rng);
    let mut plan = empty_plan(seed, rng);
    add_faults(&mut plan, rng);
    if !features.contains(&Feature::Moves) {
        plan.events.retain(|event| {
            !matches!(event.action, Action::Move { .. } | Action::Join(_) | Action::Leave(_))
        });
    }
    let transactions = if features.contains(&Feature::Transactions) { *rng.pick(&[0, 100, 400]) } else { 0 };
    plan.clients = clients(rng, transactions);
    for feature in &features {
        combine::add(*feature, &mut plan, rng);
    }
    plan.is_held = !features.contains(&Feature::FullStore) && rng.chance(250);
    add_jumps(&mut plan, rng);
    add_older_copy(&mut plan, rng);
    plan.events.sort_by_key(|event| event.at_ms);
    plan
}

/// Generates a plan without events and clients.
fn empty_plan(seed: u64, rng: &mut Prng) -> Plan {
    let shape = Shape {
        nodes: *rng.pick(&[3, 3, 3, 5]),
        groups: *rng.pick(&[1, 2, 2, 3]),
        shards: *rng.pick(&[4, 8, 16]),
        spares: *rng.pick(&[0, 0, 1, 2]),
    };
    let network = Network {
        delay_us: *rng.pick(&[(50, 500), (200, 2_000), (1_000, 30_000)]),
        lost: *rng.pick(&[0, 0, 0, 1, 5, 20]),
        doubled: *rng.pick(&[0, 0, 0, 2, 30]),
        reordered: *rng.pick(&[0, 0, 0, 5, 30]),
    };
    let log = Log {
        keep_bytes: *rng.pick(&[500, 5_000, 1 << 20]),
        checkpoint_bytes: *rng.pick(&[100_000, 300_000, 64 << 20]),
    };
    let calm_ms = rng.between(2_000, 8_000);
    let timeout_ms = *rng.pick(&[1_000, 4_000, 20_000, 20_000]);
    Plan { seed, shape, network, log, timeout_ms, calm_ms, ..Plan::default() }
}

fn add_faults(plan: &mut Plan, rng: &mut Prng) {
    let per_mille = *rng.pick(&[0, 100, 250, 250, 400]);
    for kind in KINDS {
        if rng.chance(per_mille) {
            for _ in 0..rng.between(1, 4) {
                add_event(plan, rng, kind);
            }
        }
    }
}

/// In one run of four, lets clocks jump. Locks tolerate one jump, and leases none.
fn add_jumps(plan: &mut Plan, rng: &mut Prng) {
    if !rng.chance(250) {
        return;
    }
    let mut count = rng.between(1, 3);
    for step in plan.clients.values_mut().flatten() {
        match step {
            Step::GetLeased(key) => *step = Step::Get(key.clone()),
            Step::Hold(..) => count = 1,
            _ => {}
        }
    }
    for _ in 0..count {
        add_event(plan, rng, |it| Action::Jump(it.target(), *it.rng.pick(&[100, 1_000, 5_000, 30_000])));
    }
}

/// In one run of ten, starts a node from an older copy of its disk.
///
/// It is never a node that becomes the only member of a group. No other node knows its votes in that group, so the
/// copy would lose chosen entries unnoticed.
fn add_older_copy(plan: &mut Plan, rng: &mut Prng) {
    let node = Drawing { rng, shape: plan.shape }.node();
    let is_only_member =
        |event: &Event| matches!(&event.action, Action::Members(_, nodes) if *nodes == [node]);
    if rng.chance(100) && !plan.events.iter().any(is_only_member) {
        add_event(plan, rng, |_| Action::Restore(Target::Node(node)));
    }
}

/// Adds an event at a random time before the calm.
fn add_event(plan: &mut Plan, rng: &mut Prng, kind: impl FnOnce(&mut Drawing<'_>) -> Action) {
    let action = kind(&mut Drawing { rng, shape: plan.shape });
    let lasts = match &action {
        _ if !action.lasts() => None,
        Action::Drift(..) => rng.chance(300).then_some((500, 4_000)),
        Action::Crash(_) | Action::CrashAt(..) | Action::FailSync(_) => Some((10, 2_500)),
        // Some faults last until the calm.
        _ => rng.chance(850).then_some((20, 3_000)),
    };
    let lasts_ms = lasts.map(|(min, max)| rng.between(min, max));
    plan.events.push(Event { at_ms: rng.below(plan.calm_ms), action, lasts_ms });
}

/// Chooses the nodes and groups of an action.
struct Drawing<'a> {
    rng: &'a mut Prng,
    shape: Shape,
}

impl Drawing<'_> {
    fn node(&mut self) -> u32 {
        u32::try_from(self.rng.between(1, u64::from(self.shape.nodes))).unwrap_or(1)
    }

    fn two_nodes(&mut self) -> (u32, u32) {
        let nodes = self.shuffled();
        (nodes[0], nodes[1])
    }

    fn shuffled(&mut self) -> Vec<u32> {
        let mut nodes: Vec<u32> = (1..=self.shape.nodes).collect();
        for end in (1..nodes.len()).rev() {
            let other = usize::try_from(self.rng.below(end as u64 + 1)).unwrap_or(0);
            nodes.swap(end, other);
        }
        nodes
    }

    /// Half of the faults hit a leader.
    fn target(&mut self) -> Target {
        if self.rng.chance(500) { Target::Leader(self.group()) } else { Target::Node(self.node()) }
    }

    /// A group, possibly the shardmaster.
    fn group(&mut self) -> u32 {
        u32::try_from(self.rng.below(u64::from(self.shape.groups) + 1)).unwrap_or(0)
    }

    fn crash(&mut self, nodes: u32) -> Action {
        let nodes = self.shuffled().into_iter().take(nodes as usize);
        Action::Crash(nodes.map(Target::Node).collect())
    }

    fn minority(&self) -> u32 {
        (self.shape.nodes - 1) / 2
    }

    /// New members for a group, spares included. Most often they are three.
    fn members(&mut self) -> Action {
        let mut nodes: Vec<u32> = (1..=self.shape.nodes + self.shape.spares).collect();
        let size = if self.rng.chance(250) { self.rng.between(1, nodes.len() as u64) } else { 3 };
        while nodes.len() as u64 > size {
            nodes.remove(self.rng.below(nodes.len() as u64) as usize);
        }
        Action::Members(self.group(), nodes)
    }

    fn cut(&mut self, side: usize) -> Action {
        let mut nodes = self.shuffled();
        let mut other = nodes.split_off(side);
        nodes.sort_unstable();
        other.sort_unstable();
        Action::Cut(nodes, other)
    }
}

/// The clients work for about as long as the faults last, and a little longer. `transactions` is their share
/// of the steps, per mille.
fn clients(rng: &mut Prng, transactions: u64) -> BTreeMap<u32, Vec<Step>> {
    let clients = rng.between(2, 5);
    let pause_ms = *rng.pick(&[5, 40, 200]);
    let keys = *rng.pick(&[1, 2, 4]);
    let steps = rng.between(20, 60);
    let of_client = |number| {
        let mut steps_of = Vec::new();
        for _ in 0..steps {
            if rng.chance(600) {
                steps_of.push(Step::Wait(rng.between(1, 2 * pause_ms)));
            }
            steps_of.push(step(rng, keys, transactions));
        }
        (number, steps_of)
    };
    (1..=u32::try_from(clients).unwrap_or(2)).map(of_client).collect()
}

/// Some keys are only appended to, and others only incremented, because P9 can check more of them.
fn step(rng: &mut Prng, keys: u64, transactions: u64) -> Step {
    let mut key = |kind: &str| format!("{kind}{}", rng.below(keys));
    let register = key("r");
    let register_b = key("r");
    let log = key("log");
    let counter = key("n");
    let account_a = key("a");
    let account_b = key("b");
    let by = i64::try_from(rng.between(1, 9)).unwrap_or(1);
    if rng.chance(transactions) {
        return match rng.below(4) {
            0 => Step::Transfer(account_a, account_b, by),
            1 => Step::Transfer(account_b, account_a, by),
            2 => Step::Look(vec![account_a, account_b]),
            _ if register != register_b => Step::Swap(register, register_b),
            _ => Step::Look(vec![register, log]),
        };
    }
    match rng.below(10) {
        0 => Step::Get(register),
        1 => Step::GetLeased(register),
        2 => Step::GetLeased(log),
        3 => Step::Get(counter),
        4 => Step::Put(register),
        5..7 => Step::Append(log),
        7 => Step::Incr(counter, by),
        8 => Step::Create(register),
        _ => Step::Delete(register),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_seed_draws_one_plan_and_another_one_another() {
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1).to_string(), draw(2).to_string());
    }

    #[test]
    fn seeds_have_every_kind_and_some_have_none() {
        let plans: Vec<Plan> = (0..500).map(draw).collect();
        let word = |event: &Event| event.action.to_string().split(' ').next().unwrap_or_default().to_string();
        let words: BTreeSet<String> = plans.iter().flat_map(|plan| plan.events.iter().map(word)).collect();
        let all = [
            "clog",
            "crash",
            "crash-at",
            "cut",
            "drift",
            "drop",
            "fail-sync",
            "fill",
            "heal",
            "in-move",
            "join",
            "jump",
            "leave",
            "lose",
            "members",
            "move",
            "one-way",
            "pause",
            "relocate",
            "remove",
            "replace",
            "restore",
            "rotate",
            "skip",
            "slow",
            "slow-checkpoints",
            "stall",
        ];
        assert_eq!(words, all.map(str::to_string).into());
        assert!(plans.iter().any(|plan| plan.events.is_empty() && plan.network.lost == 0));
        let steps = plans.iter().flat_map(|plan| plan.clients.values().flatten());
        let first = |step: &Step| step.to_string().split(' ').next().unwrap_or_default().to_string();
        assert_eq!(steps.map(first).collect::<BTreeSet<_>>().len(), 25);
    }

    #[test]
    fn new_members_are_nodes_of_the_cluster() {
        for plan in (0..100).map(draw) {
            let all = 1..=plan.shape.nodes + plan.shape.spares;
            for event in &plan.events {
                let Action::Members(_, nodes) = &event.action else { continue };
                assert!(nodes.iter().all(|node| all.contains(node)), "{plan}");
            }
        }
    }

    #[test]
    fn about_half_of_the_plans_are_light_and_some_are_plain() {
        let light: Vec<Plan> = (0..200).map(draw).filter(Plan::is_light).collect();
        assert!((80..130).contains(&light.len()), "{}", light.len());
        let is_plain = |plan: &Plan| plan.shape.nodes + plan.shape.spares == 3 && plan.clients.len() == 2;
        assert!(light.iter().any(is_plain));
    }

    #[test]
    fn the_only_member_of_a_group_never_starts_from_a_copy() {
        let mut copies = 0;
        for plan in (0..2_000).map(draw) {
            for event in &plan.events {
                let Action::Restore(Target::Node(node)) = event.action else { continue };
                let is_alone =
                    |event: &Event| matches!(&event.action, Action::Members(_, all) if *all == [node]);
                assert!(!plan.events.iter().any(is_alone), "{plan}");
                copies += 1;
            }
        }
        assert!(copies > 100, "{copies}");
    }

    #[test]
    fn seeds_mix_expiry_locks_watchers_and_changes_of_members() {
        let has_all = |plan: Plan| {
            let text = plan.to_string();
            [" members ", " jump ", " renew ", " hold ", " unwatch", " crash "]
                .iter()
                .all(|word| text.contains(word))
        };
        assert!((0..2_000).map(draw).any(has_all));
    }

    #[test]
    fn events_come_before_the_calm_and_name_nodes_that_are_there() {
        for plan in (0..300).map(draw) {
            for event in &plan.events {
                assert!(event.at_ms < plan.calm_ms);
                if let Action::Cut(a, b) = &event.action {
                    assert!(
                        a.iter()
                            .chain(b)
                            .all(|node| (1..=plan.shape.nodes + plan.shape.spares).contains(node))
                    );
                    assert!(a.iter().all(|node| !b.contains(node)));
                    assert!(!a.is_empty());
                    assert!(!b.is_empty());
                }
            }
        }
    }
}
