//! A tenant with a limit of two keys in two groups. Rival coordinators grant allowances, while clients write and retry, a
//! transaction commits, a shard moves and a group joins.
//!
//! The groups are [applied states](crate::groups), and the shardmaster and the coordinators are the shipped ones. A
//! coordinator may abandon its round at any point. Its commands may arrive at any later time, repeatedly or never.

pub mod bounds;
mod cluster;
pub mod properties;

use std::fmt;
use std::sync::Arc;

use kvstore::command::{Refusal, Reply, ShardId};
use kvstore::entry::GroupCommand;
use kvstore::query::{Answer, Query};
use kvstore::quota::{Accounts, Coordinator, GrantNumber, Message, QuotaCommand};
use kvstore::store::Store;
use paxos::ids::NodeId;
use paxos::mutants::{self, Mutant};
use paxos::rsm::state_machine::StateMachine;
use shardmaster::command::Command;
use shardmaster::group::GroupState;
use shardmaster::ids::GroupRef;
use shardmaster::tenants::{Tenant, TenantCommand};
use stateright::Property;

use crate::groups::{self, entry, group};
use crate::hashed::{Hashed, Shared, hash_of};
use crate::memo::Memo;
use crate::network::{Network, Networks};
use crate::search::{Search, World};
use crate::steps::Checked;
use crate::txn::bounds::SHARDS;
use bounds::{Bounds, LIMIT, PREFIX, Write};
use cluster::{Cluster, Machines, position};

/// Maximum number of attempts of transactions in a run.
const ATTEMPTS_MAX: u8 = 1;
/// Number of undisturbed rounds after which a tenant with room can write.
const RECOVERY_ROUNDS: usize = 5;

type Letter = Shared<(GroupRef, QuotaCommand)>;

/// An action of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A coordinator begins a round, if necessary in a new term.
    Begin(usize),
    /// A coordinator reads a group.
    Read(usize, GroupRef),
    /// A command reaches its group.
    Deliver(Letter),
    /// A write reaches the group of its shard.
    Write(usize),
    /// The transaction takes its next step.
    Commit,
    /// A shard freezes, or arrives.
    Move,
}

/// A coordinator with its driver.
#[derive(Clone, PartialEq, Hash)]
struct Process {
    coordinator: Coordinator,
    rounds_left: u8,
    is_in_round: bool,
    /// The commands whose replies it waits for.
    awaited: Vec<Letter>,
}

/// A state.
#[derive(Clone, PartialEq, Hash)]
pub struct State {
    cluster: Cluster,
    processes: Vec<Shared<Process>>,
    network: Arc<Network<(GroupRef, QuotaCommand)>>,
    moves: u8,
    attempts: u8,
}

/// The model.
pub struct Quota {
    /// The bounds.
    pub bounds: Bounds,
    machines: Machines,
    networks: Networks<(GroupRef, QuotaCommand)>,
    recoveries: Memo<Checked<()>>,
}

fn accounts(store: &Store) -> Accounts {
    let Answer::Accounts(accounts) = store.query(&Query::Accounts) else { unreachable!("another answer") };
    *accounts
}

impl State {
    fn new(cluster: Cluster, rounds: &[u8]) -> State {
        let process = |(id, &rounds_left)| {
            Hashed::new(Process {
                coordinator: Coordinator::new(id, SHARDS),
                rounds_left,
                is_in_round: false,
                awaited: Vec::new(),
            })
        };
        State {
            cluster,
            processes: (0..).zip(rounds).map(process).collect(),
            network: Arc::default(),
            moves: 0,
            attempts: 0,
        }
    }

    /// The next read of a coordinator, and the groups that it needs.
    fn reads(&self, id: usize) -> Option<(Query, Vec<GroupRef>)> {
        let process = Some(&self.processes[id]).filter(|process| process.is_in_round)?;
        let (Message::Read(query), groups) = process.coordinator.pending()? else { return None };
        Some((query, groups))
    }

    /// The reply that a session table has for a write.
    fn stored_reply(&self, write: Write, number: usize) -> Option<Reply> {
        let client = write.request(number).client;
        let mut rows = self.cluster.copies().flat_map(|(store, shard)| store.copy_sessions(shard));
        Some(rows.find(|(other, _)| *other == client)?.1.outcomes.pop()?.reply)
    }
}

impl Quota {
    fn begin(&self, state: &mut State, id: usize) -> Checked<()> {
        let mut process = state.processes[id].value.clone();
        let mut view = state.cluster.tenancy();
        while !process.coordinator.begin(&view.0, &view.1) {
            self.machines
                .submit(&mut state.cluster, Command::Tenants(TenantCommand::BeginTerm(id as u64)))?;
            view = state.cluster.tenancy();
        }
        let joining =
            view.1.iter().filter(|group| group.state == GroupState::Joining && view.0.is_awaited_by(group));
        let mut to: Vec<GroupRef> = joining.map(|group| group.group_ref).collect();
        if let Some((Message::Command(_), groups)) = process.coordinator.pending() {
            to.extend(groups);
        }
        process.awaited =
            to.into_iter().map(|group| Hashed::new((group, process.coordinator.install()))).collect();
        process.rounds_left -= 1;
        process.is_in_round = true;
        self.update(state, id, process);
        Ok(())
    }

    fn read(&self, state: &mut State, id: usize, group: GroupRef) {
        let Some((query, _)) = state.reads(id) else { return };
        let mut process = state.processes[id].value.clone();
        process.is_in_round =
            process.coordinator.on_answer(group, state.cluster.stores[position(group)].query(&query));
        if process.coordinator.pending().is_none() {
            process.awaited.extend(process.coordinator.finish().grants.into_iter().map(Hashed::new));
            process.is_in_round = false;
        }
        self.update(state, id, process);
    }

    fn update(&self, state: &mut State, id: usize, mut process: Process) {
        state.network = self.networks.send(&state.network, &process.awaited);
        if process.rounds_left == 0 && !process.is_in_round {
            process.coordinator = Coordinator::default();
            process.awaited.clear();
        }
        state.processes[id] = Hashed::new(process);
    }

    fn deliver(&self, state: &mut State, letter: &Letter) -> Checked<()> {
        let (group, command) = &letter.value;
        self.machines.log(
            &mut state.cluster,
            position(*group),
            &entry(GroupCommand::Quota(command.clone())),
        )?;
        if let QuotaCommand::Install(_, table) = command {
            self.machines.submit(
                &mut state.cluster,
                Command::Tenants(TenantCommand::Installed(table.version, [*group].into())),
            )?;
        }
        if !mutants::is_on(Mutant::LateGrantAccepted) {
            // The group ignores these from now on. Those whose reply is awaited come back below.
            state.network = self
                .networks
                .lose(&state.network, |(to, other)| to == group && other.number() <= command.number());
        }
        for id in 0..state.processes.len() {
            let mut process = state.processes[id].value.clone();
            if process.awaited.contains(letter) {
                process.awaited.retain(|other| other != letter);
                process.coordinator.on_applied(*group);
            }
            self.update(state, id, process);
        }
        Ok(())
    }

    fn write(&self, state: &mut State, write: Write, number: usize) -> Checked<Option<Reply>> {
        let request = write.request(number);
        let stored = state.stored_reply(write, number);
        let Some(at) = state.cluster.owner(request.shard) else { return Ok(None) };
        if matches!((write, &stored), (Write::PutFrom(_), None) | (Write::BundleFrom(_), _)) {
            if state.attempts == ATTEMPTS_MAX {
                return Ok(None);
            }
            state.attempts += 1;
        }
        let reply = self
            .machines
            .log_batch(&mut state.cluster, at, &write.entries(number))?
            .first()
            .map(|(_, reply)| reply.clone());
        if matches!(state.stored_reply(write, number), Some(Reply::Refused(_))) {
            return Err("P9: a refusal is stored".into());
        }
        if stored.is_some() && matches!(reply, Some(Reply::Refused(Refusal::Quota(_)))) {
            return Err("P9: a quota refuses the retry of an executed write".into());
        }
        Ok(reply)
    }

    fn move_on(&self, state: &mut State) -> Checked<()> {
        if state.cluster.master.is_at_rest() && state.moves < self.bounds.moves {
            let to = group(1 - state.cluster.owner(ShardId(1)).ok_or("a shard has no owner")?).group;
            self.machines.submit(&mut state.cluster, Command::Move { shards: vec![ShardId(1)], to })?;
            state.moves += 1;
        }
        self.machines.move_on(&mut state.cluster)
    }

    /// Runs an additional round of the first coordinator, in which nothing else happens.
    fn run_round(&self, state: &mut State) -> Checked<()> {
        let rounds_left = state.processes[0].rounds_left;
        state.processes[0] =
            Hashed::new(Process { rounds_left: u8::MAX, ..state.processes[0].value.clone() });
        self.begin(state, 0)?;
        loop {
            if let Some(letter) = state.processes[0].awaited.first().cloned() {
                self.deliver(state, &letter)?;
            } else if let Some((_, groups)) = state.reads(0) {
                self.read(state, 0, groups[0]);
            } else {
                state.processes[0] = Hashed::new(Process { rounds_left, ..state.processes[0].value.clone() });
                return Ok(());
            }
        }
    }

    fn first_state(&self) -> Checked<State> {
        let mut state =
            State::new(self.machines.cluster([0, usize::from(!self.bounds.joins)])?, self.bounds.rounds);
        let tenant = Tenant {
            name: "t".into(),
            prefix: PREFIX.into(),
            storage: [Some(LIMIT as u64), None],
            rates: [None; 2],
        };
        self.machines
            .submit(&mut state.cluster, Command::Tenants(TenantCommand::Replace(0, vec![tenant])))?;
        self.run_round(&mut state)?;
        if self.bounds.joins {
            self.machines.submit(
                &mut state.cluster,
                Command::Join { group: group(1).group, nodes: vec![NodeId(1)] },
            )?;
        }
        Ok(state)
    }

    /// All commands are lost, and a new coordinator takes over. A new key is then accepted exactly if there is room.
    fn recover(&self, cluster: &Cluster) -> Checked<()> {
        let mut state = State::new(cluster.clone(), &[0]);
        self.machines.submit(&mut state.cluster, Command::Tenants(TenantCommand::BeginTerm(0)))?;
        self.run_round(&mut state)?;
        let mut before = None;
        while before.replace(state.cluster.clone()).as_ref() != Some(&state.cluster) {
            self.machines.commit_on(&mut state.cluster)?;
            self.machines.move_on(&mut state.cluster)?;
        }
        let has_room = state.cluster.keys().len() < LIMIT;
        for _ in 0..RECOVERY_ROUNDS {
            self.run_round(&mut state)?;
            match self.write(&mut state, Write::Put(1), 9)? {
                Some(Reply::Written { .. }) if has_room => return Ok(()),
                Some(Reply::Refused(Refusal::Quota(refusal))) if !refusal.reason.is_full() => {}
                Some(Reply::Refused(Refusal::Quota(_))) if !has_room => return Ok(()),
                reply => return Err(format!("a new key gets {reply:?}").into()),
            }
        }
        Err("a new key keeps waiting for an allowance".into())
    }
}

impl World for Quota {
    type Bounds = Bounds;
    type State = State;
    type Action = Action;

    fn new(bounds: Bounds) -> Quota {
        Quota {
            bounds,
            machines: Machines::new(),
            networks: Networks::default(),
            recoveries: Memo::default(),
        }
    }

    fn start(&self) -> State {
        self.first_state().unwrap_or_else(|why| panic!("P16: {why}"))
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend((0..self.bounds.writes.len()).map(Action::Write));
        actions.extend(state.network.iter().cloned().map(Action::Deliver));
        for (id, process) in state.processes.iter().enumerate() {
            actions.extend((process.rounds_left > 0).then_some(Action::Begin(id)));
            actions.extend(
                state
                    .reads(id)
                    .into_iter()
                    .flat_map(|(_, groups)| groups)
                    .map(|group| Action::Read(id, group)),
            );
        }
        actions.extend([Action::Commit, Action::Move]);
    }

    fn after(&self, state: &State, action: &Action) -> Checked<Option<State>> {
        let mut next = state.clone();
        match action {
            Action::Begin(id) => self.begin(&mut next, *id)?,
            Action::Read(id, group) => self.read(&mut next, *id, *group),
            Action::Deliver(letter) => self.deliver(&mut next, letter)?,
            Action::Write(number) => {
                self.write(&mut next, self.bounds.writes[*number], *number)?;
            }
            Action::Commit => self.machines.commit_on(&mut next.cluster)?,
            Action::Move => self.move_on(&mut next)?,
        }
        Ok(Some(next))
    }

    fn completes(&self, state: &State) -> Checked<()> {
        self.recoveries.get_or(hash_of(&state.cluster), || self.recover(&state.cluster))
    }

    fn describe(&self, action: &Action) -> String {
        match action {
            Action::Begin(id) => format!("coordinator {id} begins a round"),
            Action::Read(id, group) => format!("coordinator {id} reads {}", group.group),
            Action::Deliver(letter) => {
                let GrantNumber { term, step } = letter.1.number();
                let kind = if matches!(letter.1, QuotaCommand::Install(..)) { "install" } else { "grant" };
                format!("{} <- {kind} {term}.{step}", letter.0.group)
            }
            Action::Write(number) => format!("write {number}: {:?}", self.bounds.writes[*number]),
            Action::Commit => "the transaction goes on".to_string(),
            Action::Move => "the move goes on".to_string(),
        }
    }

    fn properties(&self) -> Vec<Property<Search<Quota>>> {
        properties::all(&self.bounds)
    }

    fn steps_taken(&self) -> usize {
        self.machines.steps_taken()
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, store) in self.cluster.stores.iter().enumerate() {
            for account in accounts(store).accounts {
                writeln!(f, "{} {:?}", group(at).group, account.allowances.keys)?;
            }
        }
        groups::write::<()>(f, self.cluster.stores.iter().map(|store| &store.value), &[])
    }
}
