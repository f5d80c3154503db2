//! The handoff of a shard: it moves from one group to the other and back while clients write to it.
//!
//! The groups are [applied states](crate::groups), and the shardmaster is the shipped `Master`. A message
//! that arrives is chosen and applied in one step. The network keeps every message that was ever due, as the
//! shipped `duties` say, so it makes no difference who leads, or how often leaders change.
//!
//! For P9, the digest of the newest copy is compared with that of a group that never moved. The digest covers
//! keys, values, versions, session rows and the revision, and the values are also compared with a plain map.
//! To find dead ends, the checker runs the shipped code from each state until nothing is left to do. The
//! network doesn't matter for this, so it is done once for each state of the groups and the shardmaster.
//!
//! A pull is assumed to be answered from the current state. An older answer would change nothing: a chunk
//! that starts at another position than the staged copy has reached has no effect, and positions don't move
//! back as long as no copy differs from its seal.

use std::fmt;
use std::sync::Arc;

use kvstore::command::{Refusal, Reply};
use kvstore::handoff::CopyPhase;
use scripted::shard::{language, view};
use shardmaster::command::Command;
use stateright::Property;

use crate::bugs::Bug;
use crate::groups::{self, GROUPS, group, index, is_answer};
use crate::handoff::bounds::{Bounds, OPS_MAX, SHARD};
use crate::handoff::machines::{Done, Group, Machines, Message, Shardmaster};
use crate::handoff::replays::Replays;
use crate::hashed::{Shared, hash_of};
use crate::memo::Memo;
use crate::network::{Network, Networks};
use crate::search::{Search, World};
use crate::steps::Checked;

pub mod bounds;
pub mod machines;
pub mod properties;
pub mod replays;

/// Many times the number of rounds that a move takes.
const ROUNDS_MAX: usize = 100;

/// An action of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A message arrives.
    Deliver(Shared<Message>),
    /// A request of a client arrives at a group.
    Request {
        /// Index of the request.
        op: usize,
        /// Index of the group.
        to: usize,
    },
    /// An order of the operator arrives at the shardmaster.
    Operate(usize),
    /// Time passes at a group.
    Age(usize),
}

/// A state.
#[derive(Clone, PartialEq, Hash)]
pub struct State {
    /// The shardmaster.
    pub master: Shared<Shardmaster>,
    /// The groups.
    pub groups: [Shared<Group>; GROUPS],
    /// All messages ever sent.
    pub network: Arc<Network<Message>>,
    /// Number of the operator's orders that have arrived.
    pub moves: usize,
    /// The answer to each request.
    pub received: [Option<Reply>; OPS_MAX],
}

/// The model.
pub struct Handoff {
    /// The bounds.
    pub bounds: Bounds,
    /// The groups and the shardmaster.
    pub machines: Machines,
    /// All valid contents of the shard.
    pub replays: Replays,
    completions: Memo<Checked<()>>,
    networks: Networks<Message>,
}

impl Handoff {
    /// Delivers a message. Returns what is reported because of it.
    fn deliver(&self, state: &mut State, message: &Shared<Message>) -> Checked<Option<Shared<Message>>> {
        match &message.value {
            Message::Report { from, report } => {
                let command = Command::Report { from: group(*from), report: *report };
                state.master = self.machines.apply_to_master(&state.master, message.hash, command)?;
                Ok(None)
            }
            Message::Command { to, .. } => {
                let done = self.machines.deliver(*to, &state.groups[*to], message)?;
                state.groups[*to] = done.group.clone();
                Ok(done.report.clone())
            }
        }
    }

    /// The client receives the answer in the step that gives it. For all others, later would be the same.
    fn on_answer(&self, next: &mut State, op: usize, done: &Done) -> Checked<()> {
        let Some(reply) = &done.reply else { return Ok(()) };
        let counts = is_answer(reply) || self.bounds.bug == Some(Bug::RefusalsAreAnswers);
        match &next.received[op] {
            Some(received) if is_answer(reply) && received != reply => {
                return Err(format!("P9: operation {op} is answered {received:?}, then {reply:?}").into());
            }
            None if is_known(reply) => {
                return Err(format!("P9: operation {op} counts as answered and isn't").into());
            }
            None if counts => next.received[op] = Some(reply.clone()),
            Some(_) | None => {}
        }
        Ok(())
    }

    /// The groups and the shardmaster carry out each of their duties once.
    fn round(&self, state: &mut State) -> Checked<()> {
        let deliver = |state: &mut State, message: &Shared<Message>| -> Checked<()> {
            let report = self.deliver(state, message)?;
            report.map_or(Ok(()), |report| self.deliver(state, &report).map(drop))
        };
        for message in &state.master.clone().sends {
            deliver(state, message)?;
        }
        for at in 0..GROUPS {
            for message in &state.groups[at].clone().sends {
                deliver(state, message)?;
            }
            if let Some(chunk) = self.machines.pull(at, &state.groups) {
                deliver(state, &chunk)?;
            }
        }
        Ok(())
    }

    /// Checks a state without pending duties.
    fn check_rest(&self, state: &State) -> Checked<()> {
        if !state.master.master.is_at_rest() {
            return Err("a move never ends".into());
        }
        let owner = state.master.owner.and_then(|owner| Some((index(owner.group)?, owner.epoch)));
        let (at, epoch) = owner.ok_or("nobody owns the shard")?;
        let own = state.groups[at].copy.as_ref();
        if !own.is_some_and(|copy| copy.phase == CopyPhase::Serving && copy.epoch == epoch) {
            return Err(format!("{} owns the shard and doesn't serve it", group(at).group).into());
        }
        if state.groups[1 - at].copy.is_some() {
            return Err(format!("{} keeps a copy forever", group(1 - at).group).into());
        }
        let mut group = state.groups[at].clone();
        for n in 0..self.bounds.ops.len() {
            let done = self.machines.request(at, &group, n)?;
            let too_old = Reply::Refused(Refusal::SessionExpired);
            let ends = |reply: &Reply| {
                is_answer(reply) || is_known(reply) || (self.bounds.ages && *reply == too_old)
            };
            if !done.reply.as_ref().is_some_and(ends) {
                return Err(format!("operation {n} is never answered").into());
            }
            group = done.group.clone();
        }
        Ok(())
    }
}

impl World for Handoff {
    type Bounds = Bounds;
    type State = State;
    type Action = Action;

    fn new(bounds: Bounds) -> Handoff {
        assert!(bounds.ops.len() <= OPS_MAX, "a state has room for {OPS_MAX} operations");
        Handoff {
            machines: Machines::new(bounds.clone()),
            replays: Replays::new(&bounds),
            bounds,
            completions: Memo::default(),
            networks: Networks::default(),
        }
    }

    fn start(&self) -> State {
        State {
            master: self.machines.master(self.bounds.master(), None),
            groups: std::array::from_fn(|at| self.machines.group(at, self.bounds.store(at))),
            network: Arc::default(),
            moves: 0,
            received: [const { None }; OPS_MAX],
        }
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(state.network.iter().cloned().map(Action::Deliver));
        let ops = self.bounds.ops.iter().enumerate();
        let issued = ops.filter(|(_, request)| self.bounds.is_issued(request, &state.received));
        actions.extend(issued.flat_map(|(op, _)| (0..GROUPS).map(move |to| Action::Request { op, to })));
        if self.bounds.ages {
            actions.extend((0..GROUPS).map(Action::Age));
        }
        // An earlier order may arrive again.
        let orders = self.bounds.moves.len().min(state.moves + 1);
        actions.extend((0..orders).map(Action::Operate));
    }

    fn after(&self, state: &State, action: &Action) -> Checked<Option<State>> {
        let mut next = state.clone();
        let mut report = None;
        match action {
            Action::Deliver(message) => report = self.deliver(&mut next, message)?,
            Action::Request { op, to } => {
                let done = self.machines.request(*to, &next.groups[*to], *op)?;
                next.groups[*to] = done.group.clone();
                self.on_answer(&mut next, *op, &done)?;
            }
            Action::Operate(n) => {
                let command = Command::Move { shards: vec![SHARD], to: group(self.bounds.moves[*n]).group };
                next.master = self.machines.apply_to_master(&next.master, *n as u64, command)?;
                next.moves = next.moves.max(n + 1);
            }
            Action::Age(at) => {
                next.groups[*at] = self.machines.age(*at, &next.groups[*at])?.group.clone();
            }
        }
        let chunks = [0, 1].map(|to| self.machines.pull(to, &next.groups));
        let pending = [&next.master.sends, &next.groups[0].sends, &next.groups[1].sends];
        let sent = report.iter().chain(pending.into_iter().flatten()).chain(chunks.iter().flatten());
        next.network = self.networks.send(&state.network, sent);
        Ok(Some(next))
    }

    /// Carries out the duties of the shipped code, round after round. The messages in the network don't
    /// matter for this, so it is done once for each state of the groups and the shardmaster.
    fn completes(&self, state: &State) -> Checked<()> {
        let mut state = state.clone();
        let mut passed = Vec::new();
        let result = loop {
            let now = hash_of(&(&state.master, &state.groups));
            if let Some(known) = self.completions.get(now) {
                break known;
            }
            passed.push(now);
            if passed.len() > ROUNDS_MAX {
                break Err("it goes on forever".into());
            }
            if let Err(fault) = self.round(&mut state) {
                break Err(fault);
            }
            if hash_of(&(&state.master, &state.groups)) == now {
                break self.check_rest(&state);
            }
        };
        for hash in passed {
            let _known = self.completions.get_or(hash, || result.clone());
        }
        result
    }

    fn describe(&self, action: &Action) -> String {
        match action {
            Action::Deliver(message) => message.to_string(),
            Action::Request { op, to } => {
                let request = &self.bounds.ops[*op];
                format!("{} <- operation {op}: {}", group(*to).group, language::request(&request.op, 1))
            }
            Action::Age(at) => format!("{}: time passes", group(*at).group),
            Action::Operate(n) => format!("m <- move the shard to {}", group(self.bounds.moves[*n]).group),
        }
    }

    fn properties(&self) -> Vec<Property<Search<Handoff>>> {
        properties::all(&self.bounds)
    }

    fn steps_taken(&self) -> usize {
        self.machines.count()
    }
}

/// Whether a reply says that the client has already received the answer.
fn is_known(reply: &Reply) -> bool {
    matches!(reply, Reply::Refused(Refusal::AlreadyAcknowledged))
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in view::lines(&view::master(&self.master.master)) {
            writeln!(f, "m {line}")?;
        }
        groups::write(f, self.groups.iter().map(|group| &group.store), &self.received)?;
        self.network.iter().try_for_each(|message| writeln!(f, "sent: {}", message.value))?;
        write!(f, "{} orders of the operator", self.moves)
    }
}
