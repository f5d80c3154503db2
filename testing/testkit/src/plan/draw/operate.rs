//! Adds the long-term life of a cluster to a plan: slow checkpoints, administrative commands with faults that hit their
//! nodes, new addresses, lasting faults (P24), and nodes that are lost for good (P25). It has a random stream of its own,
//! so the rest of the plan doesn't depend on it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use scripted::prng::Prng;

use super::Drawing;
use super::extend::{NODES_MAX, add_calls, all_nodes, end_faults, may_grow, within};
use crate::plan::{Action, DEFERRAL_MS_MAX, Event, PROBE_BOUND_MS, Plan, Target};

/// Separates the random stream from those of the rest of the plan.
const STREAM: u64 = 0x6f_7065_7261_7465;
/// Time after the other faults in which commands may still come, in ms.
const LATE_MS: u64 = 1_500;
/// Time for which probes begin after all other events, in ms.
const PROBING_MS: u64 = 2_500;

/// Changes some plans.
pub(super) fn operate(plan: &mut Plan) {
    let rng = &mut Prng::new(plan.seed ^ STREAM);
    // An older copy of a disk is noticed only by other members that are still there.
    let has_older_copy = plan.events.iter().any(|event| matches!(event.action, Action::Restore(_)));
    if !may_grow(plan) || has_older_copy || !rng.chance(900) {
        return;
    }
    end_faults(plan);
    let calm_ms = plan.calm_ms;
    for event in plan.events.iter_mut().filter(|event| event.action.lasts()) {
        event.lasts_ms = event.lasts_ms.min(Some(calm_ms - event.at_ms));
    }
    if plan.places.is_empty() && rng.chance(800) {
        place_groups(plan, rng);
    }
    // Clocks don't skip during these events.
    let period = plan.skips().last().map_or(0, |(at_ms, _)| at_ms + 1)..plan.calm_ms + LATE_MS;
    let mut life = Life { places: plan.places.clone(), plan, rng, period };
    life.add_all();
    plan.events.sort_by_key(|event| event.at_ms);
    plan.calls.sort_by_key(|call| call.at_ms);
}

/// Adds nodes, and gives one or three to each group, including the one that may join. Groups overlap when the nodes run out.
fn place_groups(plan: &mut Plan, rng: &mut Prng) {
    let sizes: &[u32] = rng.pick::<&[u32]>(&[&[1], &[1, 3], &[3]]);
    let mut sizes: Vec<u32> = (0..plan.shape.groups + 2).map(|_| *rng.pick(sizes)).collect();
    if rng.chance(500) {
        // The shardmaster stays on the founders.
        sizes[0] = 3;
    }
    let nodes_max = *rng.pick(&[6, NODES_MAX, NODES_MAX]);
    let count = sizes.iter().sum::<u32>().min(nodes_max).max(all_nodes(plan).nodes);
    plan.shape.spares = count - plan.shape.nodes;
    let mut nodes = (1..=count).cycle();
    for (group, size) in (0..).zip(sizes) {
        plan.places.insert(group, nodes.by_ref().take(size as usize).collect());
    }
}

struct Life<'a> {
    plan: &'a mut Plan,
    rng: &'a mut Prng,
    /// The time of the commands.
    period: Range<u64>,
    /// The members of the groups, if the commands so far succeed.
    places: BTreeMap<u32, Vec<u32>>,
}

/// An administrative command, and the nodes that it concerns.
struct Command {
    at_ms: u64,
    nodes: Vec<Target>,
    moves_shards: bool,
}

impl Life<'_> {
    fn add_all(&mut self) {
        if self.rng.chance(750) {
            let time_ms = *self.rng.pick(&[300, 4_000, 4_000, 4_000]);
            self.push(0, Action::SlowCheckpoints(time_ms), None);
        }
        let mut times: Vec<u64> =
            (0..self.rng.between(2, 4)).map(|_| within(&self.period, self.rng)).collect();
        times.sort_unstable();
        let commands: Vec<Command> = times.into_iter().map(|at_ms| self.add_command(at_ms)).collect();
        for command in &commands {
            if self.rng.chance(if command.moves_shards { 200 } else { 700 }) {
                let at_ms = self.soon_after(command);
                let lasts_ms = self.rng.between(10, 1_000);
                self.push(at_ms, Action::Crash(command.nodes.clone()), Some(lasts_ms));
            }
        }
        if self.rng.chance(300) {
            self.add_relocation();
        }
        match self.rng.below(10) {
            0..5 => self.add_lasting_faults(&commands),
            5..9 => self.add_loss(&commands),
            _ => self.plan.calm_ms = self.end_ms(),
        }
    }

    fn push(&mut self, at_ms: u64, action: Action, lasts_ms: Option<u64>) {
        self.plan.events.push(Event { at_ms, action, lasts_ms });
    }

    /// The time by which all events have happened, and all faults with a duration are over.
    fn end_ms(&self) -> u64 {
        let ends = self.plan.events.iter().map(|event| event.at_ms + event.lasts_ms.unwrap_or(0) + 1);
        ends.fold(self.period.end, u64::max)
    }

    fn drawing(&mut self) -> Drawing<'_> {
        Drawing { shape: all_nodes(self.plan), rng: self.rng }
    }

    fn members(&self, group: u32) -> Vec<u32> {
        self.places.get(&group).cloned().unwrap_or_else(|| (1..=self.plan.shape.nodes).collect())
    }

    /// A time at which a command may be at any of its steps. These take a number of round trips.
    fn soon_after(&mut self, command: &Command) -> u64 {
        let scale_ms =
            *self.rng.pick(&[300, 1_000, 2_000, 2_000]) + 10 * self.plan.network.delay_us.1 / 1_000;
        command.at_ms + self.rng.between(1, scale_ms)
    }

    /// Adds faults without an end that meet a command. Returns their earliest time.
    fn add_during(&mut self, command: &Command, actions: Vec<Action>) -> u64 {
        let awaits_move = command.moves_shards && self.rng.chance(600);
        let at_ms = if awaits_move { command.at_ms } else { self.soon_after(command) };
        for action in actions {
            self.push(at_ms, if awaits_move { Action::InMove(Box::new(action)) } else { action }, None);
        }
        at_ms
    }

    /// The data groups at a time, if the commands so far succeed.
    fn groups(&self, at_ms: u64) -> Vec<u32> {
        let mut events: Vec<&Event> = self.plan.events.iter().filter(|event| event.at_ms <= at_ms).collect();
        events.sort_by_key(|event| event.at_ms);
        let mut groups: BTreeSet<u32> = (1..=self.plan.shape.groups.into()).collect();
        for event in events {
            match event.action {
                Action::Join(group) => _ = groups.insert(group),
                Action::Leave(group) if groups.len() > 1 => _ = groups.remove(&group),
                _ => {}
            }
        }
        groups.into_iter().collect()
    }

    fn add_command(&mut self, at_ms: u64) -> Command {
        let groups = self.groups(at_ms);
        let absent = (1..=u32::from(self.plan.shape.groups) + 1).find(|group| !groups.contains(group));
        let data_group = *self.rng.pick(&groups);
        let group = *self.rng.pick(&[0, data_group, data_group]);
        let (node, other) = self.drawing().two_nodes();
        let kind = self.rng.below(13);
        let moves_shards = kind < 7;
        // The only group can neither leave nor give shards away.
        let joining = absent.filter(|_| kind < 3 || (moves_shards && groups.len() == 1));
        let (action, nodes) = match (joining, kind) {
            (Some(group), _) => (Action::Join(group), vec![Target::Group(group)]),
            (None, 0..5) => (Action::Leave(data_group), vec![Target::Group(data_group)]),
            (None, 5 | 6) => {
                let shard = self.rng.below(self.plan.shape.shards.into()) as u16;
                (Action::Move { shard, to: data_group }, vec![Target::Leader(data_group)])
            }
            (None, 7..11) => {
                // As far as possible, all replicas move to other nodes.
                let old = self.members(group);
                let mut nodes = self.drawing().shuffled();
                nodes.sort_by_key(|node| old.contains(node));
                nodes.truncate(*self.rng.pick(&[1, old.len(), old.len()]));
                self.places.insert(group, nodes.clone());
                (Action::Members(group, nodes.clone()), targets(&nodes))
            }
            (None, 11) => {
                (Action::Replace { old: node, new: other }, targets(&[*self.rng.pick(&[node, other])]))
            }
            _ => (Action::Remove(node), targets(&[*self.rng.pick(&[node, other])])),
        };
        self.push(at_ms, action, None);
        Command { at_ms, nodes, moves_shards }
    }

    /// Gives all or some nodes other addresses. The others may restart too, and some nodes start late.
    fn add_relocation(&mut self) {
        let at_ms = within(&self.period, self.rng);
        let all = self.drawing().shuffled();
        let count =
            if self.rng.chance(600) { all.len() } else { self.rng.between(1, all.len() as u64) as usize };
        let lasts_ms = self.rng.between(10, 1_000);
        let rotates = count > 1 && self.rng.chance(250);
        self.push(at_ms, Action::Relocate { nodes: all[..count].to_vec(), rotates }, Some(lasts_ms));
        let restarts_all = self.rng.chance(500);
        for node in &all[..if restarts_all { all.len() } else { count }] {
            let late_ms = *self.rng.pick(&[0, 0, 100, 1_000]);
            let lasts_ms = lasts_ms + self.rng.between(0, late_ms);
            self.push(at_ms, Action::Crash(vec![Target::Node(*node)]), Some(lasts_ms));
        }
    }

    /// Chooses a command for a lasting fault. Those that move shards have the most steps.
    fn choose<'c>(&mut self, commands: &'c [Command]) -> &'c Command {
        let weight = |command: &Command| if command.moves_shards { 5 } else { 1 };
        let weighted: Vec<&Command> =
            commands.iter().flat_map(|it| std::iter::repeat_n(it, weight(it))).collect();
        self.rng.pick::<&Command>(&weighted)
    }

    /// Loses a group that joins or leaves, one node of another command, or any node, while the command runs.
    fn add_loss(&mut self, commands: &[Command]) {
        let command = self.choose(commands);
        let nodes =
            vec![if self.rng.chance(150) { self.drawing().target() } else { *self.rng.pick(&command.nodes) }];
        let at_ms = self.add_during(command, vec![Action::Lose(nodes)]);
        self.plan.calm_ms = self.end_ms().max(at_ms + DEFERRAL_MS_MAX + 10);
        // A lost group can't leave until the hold has ended, which P21 would report.
        self.plan.is_held = false;
    }

    /// Adds faults that outlast all others, and the probes and calls that meet them.
    fn add_lasting_faults(&mut self, commands: &[Command]) {
        self.plan.network.lost = 0;
        let mut first_ms = u64::MAX;
        for _ in 0..*self.rng.pick(&[1, 1, 2]) {
            let command = self.choose(commands);
            let actions = self.lasting_fault();
            first_ms = first_ms.min(self.add_during(command, actions));
        }
        self.plan.events.retain(|event| event.action != Action::Heal || event.at_ms < first_ms);
        let period = first_ms.saturating_sub(300).max(self.period.start)..self.end_ms() + PROBING_MS;
        add_calls(self.plan, 15, &period, &period, self.rng);
        self.plan.calm_ms = period.end + PROBE_BOUND_MS + 200;
        self.plan.probes_ms = Some(period);
    }

    fn lasting_fault(&mut self) -> Vec<Action> {
        let all = self.drawing().shuffled();
        match self.rng.below(12) {
            0 | 1 => (0..self.rng.between(1, 3)).map(|_| self.dropped_link()).collect(),
            2 | 3 => {
                // Each link fails with the same chance.
                let per_mille = *self.rng.pick(&[150, 300]);
                let mut ends = targets(&all);
                ends.push(Target::Clients);
                let mut actions = Vec::new();
                for (at, end) in ends.iter().enumerate() {
                    let others: Vec<Target> =
                        ends[..at].iter().copied().filter(|_| self.rng.chance(per_mille)).collect();
                    actions.extend((!others.is_empty()).then(|| Action::Drop(vec![*end], others)));
                }
                actions
            }
            4..8 => {
                // Most outages of a whole group hit the shardmaster.
                let group = if self.rng.chance(750) { 0 } else { self.drawing().group() };
                let nodes = vec![Target::Group(group)];
                vec![if self.rng.chance(500) {
                    Action::Crash(nodes)
                } else {
                    Action::Drop(nodes, targets(&all))
                }]
            }
            8 => vec![Action::Pause(self.drawing().target())],
            9 => vec![Action::Fill(self.drawing().target())],
            _ => vec![Action::Fill(Target::Leader(self.drawing().group().max(1)))],
        }
    }

    fn dropped_link(&mut self) -> Action {
        let end = self.drawing().target();
        let other = Some(self.drawing().target()).filter(|other| *other != end && self.rng.chance(750));
        let other = other.unwrap_or(Target::Clients);
        Action::Drop(vec![end], vec![other])
    }
}

fn targets(nodes: &[u32]) -> Vec<Target> {
    nodes.iter().copied().map(Target::Node).collect()
}

#[cfg(test)]
mod tests {
    use crate::plan::{Plan, draw};

    #[test]
    fn each_dimension_meets_each_feature() {
        let texts: Vec<String> =
            (0..2_000).map(|seed| Plan { target: None, ..draw(seed) }.to_string()).collect();
        for dimension in
            [" slow-checkpoints ", " relocate ", " rotate ", " lose ", " drop ", " in-move ", "\nprobes "]
        {
            for feature in
                ["\ntenants ", " hold ", " watch ", " backup", " lend ", " skip ", " remove ", " join "]
            {
                let has_both = |text: &String| text.contains(dimension) && text.contains(feature);
                assert!(texts.iter().any(has_both), "{dimension:?} never meets {feature:?}");
            }
        }
    }
}
