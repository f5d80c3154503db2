//! Extends a plan in space and in time: groups on different nodes, quiet hours between busy periods, outages of whole
//! groups, and gRPC callers. It has a random stream of its own, so the rest of the plan doesn't depend on it.

use std::ops::Range;

use scripted::prng::Prng;

use super::{Drawing, add_faults, step};
use crate::plan::{
    Action, Call, CallOp, Caller, Event, Plan, Resources, SKIP_INTERVAL_MS, Shape, Step, Target,
};

/// Separates the random stream from that of the rest of the plan.
const STREAM: u64 = 0x6578_7465_6e64_6564;
/// The stream that decides whether a plan ends with a night.
const NIGHT_STREAM: u64 = 0x6e_6967_6874;
/// The table of seeded bugs is recorded with the light plans below this seed, so they are never extended.
const RECORDED_SEEDS_END: u64 = 200;
pub(super) const NODES_MAX: u32 = 12;
const MINUTE_MS: u64 = 60_000;
/// Number of the Rust client that works in each busy period.
const RETURNING_CLIENT: u32 = 6;

/// Extends some plans.
pub(super) fn extend(plan: &mut Plan) {
    let rng = &mut Prng::new(plan.seed ^ STREAM);
    // Under a hold, only requests remove sessions.
    plan.ends_with_night = !plan.is_mirrored
        && !plan.is_held
        && !is_recorded(plan)
        && Prng::new(plan.seed ^ NIGHT_STREAM).chance(200);
    if !may_grow(plan) || !rng.chance(if plan.is_light() { 500 } else { 900 }) {
        return;
    }
    if rng.chance(750) {
        place_groups(plan, rng);
    }
    if rng.chance(666) {
        // Loss lasts for the whole plan, and excuses failed calls and old timestamps.
        plan.network.lost = 0;
    }
    let mut busy = Vec::from_iter(Some(0..plan.calm_ms));
    // The clocks of clients don't skip, so a holder wouldn't notice that its lock has expired.
    let is_lock = |step: &Step| matches!(step, Step::Hold(..) | Step::Nap(..));
    if !plan.has_step(is_lock) || rng.chance(666) {
        plan.clients.retain(|_, steps| !steps.iter().any(is_lock));
        end_faults(plan);
        for _ in 0..rng.between(1, 3) {
            busy.push(add_quiet_time(plan, rng));
        }
    }
    for (at, period) in busy.iter().enumerate() {
        let next = busy.get(at + 1).unwrap_or(period);
        if rng.chance(333) {
            add_short_faults(plan, period, rng);
        }
        if rng.chance(500) {
            add_outage(plan, period, next.end, rng);
        }
        add_calls(plan, rng.between(10, 40), period, next, rng);
        if period != next && rng.chance(666) {
            // Most nights aren't completely quiet.
            add_calls(plan, rng.between(1, 20), &(period.end..next.start), next, rng);
        }
    }
    add_returning_client(plan, &busy, rng);
    plan.events.sort_by_key(|event| event.at_ms);
    plan.calls.sort_by_key(|call| call.at_ms);
}

fn is_recorded(plan: &Plan) -> bool {
    plan.is_light() && plan.seed < RECORDED_SEEDS_END
}

/// Whether a plan may get further dimensions. The checks of mirrors, of waste and of full stores assume the first layout,
/// and know only their own clients.
pub(super) fn may_grow(plan: &Plan) -> bool {
    !plan.is_mirrored && plan.resources == Resources::default() && !is_recorded(plan)
}

/// A shape in which faults may hit every node.
pub(super) fn all_nodes(plan: &Plan) -> Shape {
    Shape { nodes: plan.shape.nodes + plan.shape.spares, spares: 0, ..plan.shape }
}

pub(super) fn within(period: &Range<u64>, rng: &mut Prng) -> u64 {
    rng.between(period.start, period.end - 1)
}

/// Adds nodes, and gives three to each group, including the one that may join. Groups overlap when the nodes run out.
fn place_groups(plan: &mut Plan, rng: &mut Prng) {
    let count = rng.between(u64::from(all_nodes(plan).nodes).max(6), NODES_MAX.into()) as u32;
    plan.shape.spares = count - plan.shape.nodes;
    let mut nodes = Drawing { rng, shape: all_nodes(plan) }.shuffled();
    if rng.chance(666) {
        // The shardmaster stays on the founders.
        nodes.sort_unstable();
    }
    let mut nodes = nodes.into_iter().cycle();
    for group in 0..=u32::from(plan.shape.groups) + 1 {
        plan.places.insert(group, nodes.by_ref().take(3).collect());
    }
}

/// Gives an end to the faults that last until the calm, so that the calm can move.
pub(super) fn end_faults(plan: &mut Plan) {
    for event in plan.events.iter_mut().filter(|event| event.action.lasts()) {
        event.lasts_ms.get_or_insert(plan.calm_ms - event.at_ms);
    }
}

/// Appends minutes, hours or days, which may begin with an outage, and then a busy period, which it returns.
fn add_quiet_time(plan: &mut Plan, rng: &mut Prng) -> Range<u64> {
    let (skip_ms, skips) = match rng.below(5) {
        0 => (*rng.pick(&[10, 60, 24 * 60]) * MINUTE_MS, rng.between(1, 4)),
        1 | 2 => (MINUTE_MS, rng.between(1, 70)),
        _ => (rng.between(MINUTE_MS, 2 * MINUTE_MS), rng.between(20, 60)),
    };
    let lasts_ms = skips * SKIP_INTERVAL_MS;
    let action = Action::Skip(skip_ms);
    plan.events.push(Event { at_ms: plan.calm_ms, action, lasts_ms: Some(lasts_ms) });
    let begin_ms = plan.calm_ms + lasts_ms;
    if rng.chance(666) {
        add_outage(plan, &(plan.calm_ms - SKIP_INTERVAL_MS..plan.calm_ms), begin_ms, rng);
    }
    plan.calm_ms = begin_ms + rng.between(1_000, 4_000);
    begin_ms..plan.calm_ms
}

/// Adds the usual kinds of events, on any node.
fn add_short_faults(plan: &mut Plan, period: &Range<u64>, rng: &mut Prng) {
    let mut part = Plan { shape: all_nodes(plan), calm_ms: period.end - period.start, ..Plan::default() };
    add_faults(&mut part, rng);
    end_faults(&mut part);
    plan.events
        .extend(part.events.into_iter().map(|event| Event { at_ms: period.start + event.at_ms, ..event }));
}

/// Takes away one node, or all nodes of a group, which may be the shardmaster. That may last through a quiet time.
fn add_outage(plan: &mut Plan, period: &Range<u64>, end_ms_max: u64, rng: &mut Prng) {
    let shape = all_nodes(plan);
    let mut drawing = Drawing { rng, shape };
    let nodes = match plan.places.get(&drawing.group()) {
        Some(nodes) if drawing.rng.chance(666) => nodes.clone(),
        Some(_) | None => vec![drawing.node()],
    };
    let action = if rng.chance(500) {
        Action::Crash(nodes.into_iter().map(Target::Node).collect())
    } else {
        let others = (1..=shape.nodes).filter(|node| !nodes.contains(node)).collect();
        Action::Cut(nodes, others)
    };
    let at_ms = within(period, rng);
    plan.events.push(Event { at_ms, action, lasts_ms: Some(rng.between(1, end_ms_max - at_ms)) });
}

/// Adds calls through any node. Half of them come close to the beginning or the end of an event.
pub(super) fn add_calls(plan: &mut Plan, count: u64, period: &Range<u64>, next: &Range<u64>, rng: &mut Prng) {
    let edges = plan.events.iter().flat_map(|event| [event.at_ms, event.at_ms + event.lasts_ms.unwrap_or(0)]);
    let edges: Vec<u64> = edges.filter(|ms| period.contains(ms)).chain([period.end]).collect();
    let has_mistakes = rng.chance(250);
    for _ in 0..count {
        let at_ms = if rng.chance(500) {
            let distance_ms = *rng.pick(&[10, 200]);
            (rng.pick(&edges) + rng.below(2 * distance_ms)).saturating_sub(distance_ms)
        } else {
            within(period, rng)
        };
        let caller = match rng.below(10) {
            0..3 => Caller::Plain,
            3 => Caller::Stamped,
            4 | 5 if has_mistakes => Caller::UnixTime,
            _ => Caller::Session,
        };
        let op = call_op(rng);
        let misses_answer = caller != Caller::Plain && !op.is_read() && rng.chance(500);
        let retry_period = if rng.chance(500) { period } else { next };
        let again_ms = misses_answer.then(|| within(retry_period, rng).saturating_sub(at_ms));
        let node = Drawing { rng, shape: all_nodes(plan) }.node();
        plan.calls.push(Call { at_ms, node, caller, again_ms, op });
    }
}

fn call_op(rng: &mut Prng) -> CallOp {
    if rng.chance(250) {
        return CallOp::Scan(rng.pick(&["r", "log", "n", "a", "{t}"]).to_string(), *rng.pick(&[1, 2, 1_000]));
    }
    if rng.chance(100) {
        return CallOp::Step(Step::Put(format!("{{t}}{}", rng.below(4))));
    }
    loop {
        let step = step(rng, 4, 300);
        if step.fits_into_batch() {
            return CallOp::Step(step);
        }
    }
}

/// Adds a Rust client that stays connected through the quiet times.
fn add_returning_client(plan: &mut Plan, busy: &[Range<u64>], rng: &mut Prng) {
    let steps = plan.clients.entry(RETURNING_CLIENT).or_default();
    let mut last_ms = 0;
    for period in busy {
        let at_ms = within(period, rng);
        steps.push(Step::Wait(at_ms - last_ms));
        steps.extend((0..3).map(|_| step(rng, 2, 300)).filter(Step::fits_into_batch));
        last_ms = at_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::draw;

    #[test]
    fn plans_have_twelve_nodes_a_dead_shardmaster_and_quiet_days() {
        let plans: Vec<Plan> = (0..500).map(draw).collect();
        let has = |plan: &Plan, action| plan.events.iter().any(|event| event.action == action);
        let kills = |plan: &Plan, group| {
            let crash = |nodes: &Vec<u32>| Action::Crash(nodes.iter().copied().map(Target::Node).collect());
            plan.places.get(&group).is_some_and(|nodes| has(plan, crash(nodes)))
        };
        assert_eq!(plans.iter().map(|plan| all_nodes(plan).nodes).max(), Some(12));
        assert!(plans.iter().any(|plan| kills(plan, 0) && kills(plan, 1)));
        assert!(plans.iter().any(|plan| has(plan, Action::Skip(24 * 60 * MINUTE_MS))));
    }
}
