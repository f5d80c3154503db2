//! Generates a plan from a seed. It first chooses which kinds of faults occur, and then their number: a run
//! without message loss finds bugs that a run with all faults hides (A. Groce et al., "Swarm Testing", 2012).

mod combine;
mod constrain;

use std::collections::BTreeMap;

use scripted::prng::Prng;
use testcluster::TXN_STEPS;

use super::text::watched_keys;
use super::{Action, Event, Log, Network, Plan, Resources, Shape, Step, Target, Watching};
use crate::features::Feature;

/// Maximum deviation of a clock, in parts per million. Leases tolerate it.
const DRIFT_PPM_MAX: u64 = 9_000;
/// From this seed on, the members of groups change, too.
const CHANGING_MEMBERS: u64 = scripted::random::CHANGING_MEMBERS;
/// From this seed on, each seed chooses a subset of all features.
pub const COMBINING: u64 = 2_000_000_000_000_000;
/// From this seed on, a third of the seeds also have slow links and disks, other limits, and large values. Half of them
/// have calls of `Kv.Batch`.
pub const CONSTRAINED: u64 = 4_000_000_000_000_000;
/// From this seed on, half of the seeds also have bursts of transactions on the same keys.
pub const CONTENDED: u64 = 6_000_000_000_000_000;
/// From this seed on, queries for several keys accompany the bursts, and transactions compare and keep deadlines.
pub const OPTIMISTIC: u64 = 8_000_000_000_000_000;
/// From this seed on, a quarter of the seeds have a small `limits.state`, and a quarter hold the formats of the previous release.
/// A fifth have large transactions.
pub const FILLED: u64 = 10_000_000_000_000_000;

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
    let mut rng = Prng::new(seed);
    let rng = &mut rng;
    let groups = *rng.pick(&[1, 2, 2, 3]);
    let (nodes, shards) = (*rng.pick(&[3, 3, 3, 5]), *rng.pick(&[4, 8, 16]));
    let shape = Shape { nodes, groups, shards, spares: spares(seed) };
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
    let mut drawing = Drawing { rng, shape, calm_ms, events: Vec::new() };
    let per_mille = *drawing.rng.pick(&[0, 100, 250, 250, 400]);
    let kinds: Vec<_> = KINDS.into_iter().filter(|_| drawing.rng.chance(per_mille)).collect();
    for kind in kinds {
        for _ in 0..drawing.rng.between(1, 4) {
            drawing.push(kind);
        }
    }
    let mut events = drawing.events;
    let changes = changes_of_members(seed, &shape, calm_ms);
    events.extend(copy(seed, &shape, calm_ms, &changes));
    events.extend(changes);
    events.sort_by_key(|event| event.at_ms);
    let mut clients = clients(rng);
    clients.extend(lender(seed));
    clients.extend(holders(seed));
    let mut plan = Plan {
        seed,
        shape,
        network,
        log,
        timeout_ms,
        calm_ms,
        is_mirrored: false,
        is_held: false,
        has_large_transactions: false,
        keys_max: None,
        rate: None,
        resources: Resources::default(),
        load: None,
        events,
        clients,
    };
    // Most later seeds also have watchers, renewals, snapshots and clocks that jump. They have a generator of their own, and
    // the seeds in `tests/fixtures/seeds.txt` keep their plans.
    let rng = &mut Prng::new(seed.rotate_left(32) ^ 3);
    if seed >= COMBINING {
        combine::combine(&mut plan, rng);
        add_jumps(&mut plan, rng);
        if seed >= CONSTRAINED && seed.is_multiple_of(3) {
            constrain::constrain(&mut plan, rng);
        }
        if seed >= CONSTRAINED && rng.chance(500) {
            combine::add(Feature::BatchCalls, &mut plan, rng);
        }
    } else if seed >= CHANGING_MEMBERS && seed % 4 != 2 {
        add_watchers(&mut plan, rng);
        add_renewals(&mut plan, rng);
        add_jumps(&mut plan, rng);
        add_snapshots(&mut plan, rng);
    }
    if seed >= CONTENDED && rng.chance(500) {
        combine::add(Feature::Bundles, &mut plan, rng);
    }
    if seed >= OPTIMISTIC {
        make_optimistic(&mut plan, rng);
    }
    if seed >= FILLED {
        match rng.below(4) {
            0 => combine::add(Feature::FullStore, &mut plan, rng),
            1 => plan.is_held = true,
            _ => {}
        }
        if rng.chance(200) {
            combine::add(Feature::LargeTransactions, &mut plan, rng);
        }
    }
    plan
}

/// Replaces some steps by their variants with queries for several keys.
fn make_optimistic(plan: &mut Plan, rng: &mut Prng) {
    for step in plan.clients.values_mut().flatten() {
        match step {
            Step::Burst(count, seed) => *step = Step::ReadBurst(*count, *seed),
            Step::Lend(key, ttl_ms) if rng.chance(500) => {
                *step = Step::Keep(key.clone(), *ttl_ms, *rng.pick(&[0, 3, 200]))
            }
            _ => {}
        }
    }
}

/// Adds up to two watchers, which are killed and resume a few times. They watch until the run ends.
fn add_watchers(plan: &mut Plan, rng: &mut Prng) {
    for client in (20..).take(*rng.pick(&[0, 1, 1, 2])) {
        let keys = *rng.pick(&["*", "*", "*", "r*", "l*", "e*", "r0", "log0"]);
        let watching =
            Watching { keys: watched_keys(keys), from_start: rng.chance(400), previous: rng.chance(300) };
        let (kills, pause_ms) = (rng.below(4), *rng.pick(&[100, plan.calm_ms / 3]));
        let mut wait = || Step::Wait(rng.between(1, pause_ms));
        let mut steps = vec![wait(), Step::Watch(watching.clone())];
        for _ in 0..kills {
            steps.extend([wait(), Step::Unwatch, wait(), Step::Watch(watching.clone())]);
        }
        plan.clients.insert(client, steps);
    }
}

/// Adds up to two clients that take snapshots. In some runs, the last one is a backup.
fn add_snapshots(plan: &mut Plan, rng: &mut Prng) {
    for client in (30..).take(*rng.pick(&[0, 1, 1, 2])) {
        let (mut steps, pause_ms) = (Vec::new(), *rng.pick(&[100, plan.calm_ms / 3]));
        for _ in 0..rng.between(1, 4) {
            steps.extend([
                Step::Wait(rng.between(1, pause_ms)),
                Step::Snapshot(*rng.pick(&[0, 0, 50, 1_000])),
            ]);
        }
        steps.extend(rng.chance(150).then_some(Step::Backup));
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
    let mut drawing = Drawing { rng, shape: plan.shape, calm_ms: plan.calm_ms, events: Vec::new() };
    for _ in 0..count {
        drawing.push(|it| Action::Jump(it.target(), *it.rng.pick(&[100, 1_000, 5_000, 30_000])));
    }
    plan.events.extend(drawing.events);
    plan.events.sort_by_key(|event| event.at_ms);
}

/// In one run of ten, a node is started from an older copy of its disk. This has a generator of its own, so
/// that the other events of a seed stay the same.
///
/// It is never a node that becomes the only member of a group. No other node knows its votes in that group, so the
/// copy would lose chosen entries unnoticed.
fn copy(seed: u64, shape: &Shape, calm_ms: u64, changes_of_members: &[Event]) -> Option<Event> {
    let mut rng = Prng::new(!seed);
    if !rng.chance(100) {
        return None;
    }
    let node = u32::try_from(rng.between(1, u64::from(shape.nodes))).unwrap_or(1);
    let is_only_member =
        |event: &Event| matches!(&event.action, Action::Members(_, nodes) if *nodes == [node]);
    if changes_of_members.iter().any(is_only_member) {
        return None;
    }
    let action = Action::Restore(Target::Node(node));
    Some(Event { at_ms: rng.below(calm_ms), action, lasts_ms: None })
}

/// In one run of three, another client sets keys that expire. This has a generator of its own, too.
fn lender(seed: u64) -> Option<(u32, Vec<Step>)> {
    let mut rng = Prng::new(seed.rotate_left(32) ^ 1);
    if !rng.chance(333) {
        return None;
    }
    let count = rng.between(1, 4);
    let lend = |number| Step::Lend(format!("e{number}"), rng.between(1, 3_000));
    Some((9, (0..count).map(lend).collect()))
}

/// In one run of five, three other clients want the same lock. This has a generator of its own, too.
fn holders(seed: u64) -> Vec<(u32, Vec<Step>)> {
    let mut rng = Prng::new(seed.rotate_left(32) ^ 2);
    if !rng.chance(200) {
        return Vec::new();
    }
    let mut step = || {
        let lock = "lock".to_string();
        if rng.chance(250) {
            Step::Nap(lock, rng.between(1, 20_000))
        } else {
            Step::Hold(lock, rng.between(1, 6_000))
        }
    };
    (10..13).map(|client| (client, vec![step(), step()])).collect()
}

/// Number of nodes that join the cluster.
fn spares(seed: u64) -> u32 {
    if seed < CHANGING_MEMBERS { 0 } else { 1 + u32::from(seed.is_multiple_of(3)) }
}

/// Later seeds also change the members of groups. The other events of earlier seeds stay the same.
fn changes_of_members(seed: u64, shape: &Shape, calm_ms: u64) -> Vec<Event> {
    if seed < CHANGING_MEMBERS {
        return Vec::new();
    }
    let mut rng = Prng::new(seed.rotate_left(16) ^ 2);
    let all = shape.nodes + shape.spares;
    let mut node = |most: u32| u32::try_from(rng.between(1, u64::from(most))).unwrap_or(1);
    let replace = Action::Replace { old: node(shape.nodes), new: all };
    let mut changes: Vec<Action> = Vec::new();
    for _ in 0..node(4) {
        let group = node(u32::from(shape.groups) + 1) - 1;
        let size = if node(4) == 1 { node(all) } else { 3 };
        let mut nodes: Vec<u32> = (1..=all).collect();
        while nodes.len() > size as usize {
            let place = node(u32::try_from(nodes.len()).unwrap_or(1)) as usize - 1;
            nodes.remove(place);
        }
        changes.push(Action::Members(group, nodes));
    }
    if node(3) == 1 {
        changes.push(replace);
    }
    let event = |action| Event { at_ms: rng.below(calm_ms), action, lasts_ms: None };
    changes.into_iter().map(event).collect()
}

struct Drawing<'a> {
    rng: &'a mut Prng,
    shape: Shape,
    calm_ms: u64,
    events: Vec<Event>,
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

    fn push(&mut self, kind: fn(&mut Drawing<'_>) -> Action) {
        let action = kind(self);
        let lasts = match &action {
            Action::Move { .. }
            | Action::Join(_)
            | Action::Leave(_)
            | Action::Members(..)
            | Action::Replace { .. }
            | Action::Jump(..)
            | Action::Heal => None,
            Action::Drift(..) => self.rng.chance(300).then_some((500, 4_000)),
            Action::Crash(_) | Action::CrashAt(..) | Action::FailSync(_) => Some((10, 2_500)),
            // Some faults last until the calm.
            _ => self.rng.chance(850).then_some((20, 3_000)),
        };
        let lasts_ms = lasts.map(|(min, max)| self.rng.between(min, max));
        let at_ms = self.rng.below(self.calm_ms);
        self.events.push(Event { at_ms, action, lasts_ms });
    }

    fn cut(&mut self, side: usize) -> Action {
        let mut nodes = self.shuffled();
        let mut other = nodes.split_off(side);
        nodes.sort_unstable();
        other.sort_unstable();
        Action::Cut(nodes, other)
    }
}

/// The clients work for about as long as the faults last, and a little longer.
fn clients(rng: &mut Prng) -> BTreeMap<u32, Vec<Step>> {
    let clients = rng.between(2, 5);
    let transactions = *rng.pick(&[0, 100, 400]);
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
        let plans: Vec<Plan> = (0..300).map(draw).collect();
        let word = |event: &Event| event.action.to_string().split(' ').next().unwrap_or_default().to_string();
        let words: BTreeSet<String> = plans.iter().flat_map(|plan| plan.events.iter().map(word)).collect();
        let all = [
            "clog",
            "crash",
            "crash-at",
            "cut",
            "drift",
            "fail-sync",
            "fill",
            "heal",
            "join",
            "leave",
            "move",
            "one-way",
            "pause",
            "restore",
            "slow",
            "stall",
        ];
        assert_eq!(words, all.map(str::to_string).into());
        assert!(plans.iter().any(|plan| plan.events.is_empty() && plan.network.lost == 0));
        let steps = plans.iter().flat_map(|plan| plan.clients.values().flatten());
        let first = |step: &Step| step.to_string().split(' ').next().unwrap_or_default().to_string();
        assert_eq!(steps.map(first).collect::<BTreeSet<_>>().len(), 14);
    }

    #[test]
    fn late_seeds_change_the_members_of_groups() {
        for plan in (CHANGING_MEMBERS..).take(100).map(draw) {
            let all = plan.shape.nodes + plan.shape.spares;
            let members = plan.events.iter().filter_map(|event| match &event.action {
                Action::Members(_, nodes) => Some(nodes),
                _ => None,
            });
            assert!(members.clone().count() > 0, "{plan}");
            assert!(members.flatten().all(|node| (1..=all).contains(node)), "{plan}");
            assert_eq!(plan.to_string().parse(), Ok(plan));
        }
        assert_eq!(draw(7).shape.spares, 0);
    }

    #[test]
    fn the_only_member_of_a_group_never_starts_from_a_copy() {
        let mut copies = 0;
        for plan in (CHANGING_MEMBERS..).take(2_000).map(draw) {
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
    fn late_seeds_mix_expiry_locks_watchers_and_changes_of_members() {
        let has_all = |plan: Plan| {
            let text = plan.to_string();
            [" members ", " jump ", " renew ", " hold ", " unwatch", " crash "]
                .iter()
                .all(|word| text.contains(word))
        };
        assert!((CHANGING_MEMBERS..).take(2_000).map(draw).any(has_all));
    }

    #[test]
    fn events_come_before_the_calm_and_name_nodes_that_are_there() {
        for plan in (0..300).map(draw) {
            for event in &plan.events {
                assert!(event.at_ms < plan.calm_ms);
                if let Action::Cut(a, b) = &event.action {
                    assert!(a.iter().chain(b).all(|node| (1..=plan.shape.nodes).contains(node)));
                    assert!(a.iter().all(|node| !b.contains(node)) && !a.is_empty() && !b.is_empty());
                }
            }
        }
    }
}
