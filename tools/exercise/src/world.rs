//! The state of nodes, network and clients, and the effect of one event on it. A clone is cheap.

mod election;
mod explain;
pub mod history;
pub mod network;
pub mod service;

use std::rc::Rc;

use serde_json::json;

use self::election::Election;
use self::explain::WrongResult;
use self::history::History;
use self::network::Network;
use self::service::{OWNERS, Service};
use crate::action::Action;
use crate::json::{Json, printable};
use crate::message::{Message, Timer};
use crate::operation::Operation;
use crate::rules::{Milestone, Rules};
use crate::setting::{Exercise, Name};
use crate::solution::{Request, Solution, Transition};
use crate::violation::{Property, Stop};

/// Maximum number of timers that are set at a time.
const TIMERS_MAX: usize = 1000;
/// Maximum number of times that `timeout` fires a timer: enough for 300 ms, counted in milliseconds. Scripts rely on it.
const TICKS_MAX: usize = 320;
const REPEATED_KEY: &str =
    "WARNING: a key occurs twice. JSON turns the key 1 into \"1\", so use string keys.";
const NOT_RECORDED: &str = "the script has no recorded answer for this move; to try it, attach the program with \
                            `cargo lab FILE -- COMMAND`";

/// A node that runs the learner's program.
#[derive(Clone)]
pub struct Node {
    /// Its name.
    pub name: Name,
    /// Whether it runs.
    pub status: Status,
    pub(crate) state: Json,
    pub(crate) disk: Json,
}

/// Whether a node runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// It runs.
    Up,
    /// It can restart.
    Crashed,
    /// It never returns.
    Gone,
}

impl Node {
    /// Returns a line for each field of its disk and state.
    pub fn facts(&self) -> Vec<String> {
        [self.disk.fields("disk"), self.state.fields("state")].concat()
    }

    pub(crate) fn digests(&self) -> [u64; 2] {
        [self.state.digest, self.disk.digest]
    }
}

/// The source of the nodes' answers, and the receiver of the trace.
#[derive(Default)]
pub struct Context {
    /// The learner's solution.
    pub solution: Solution,
    /// If present, it receives the trace in the form of golden scripts.
    pub trace: Option<Vec<String>>,
}

impl Context {
    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(line());
        }
    }
}

/// One moment of a run.
#[derive(Clone)]
pub struct World {
    /// The exercise.
    pub exercise: Exercise,
    pub(crate) rules: Rules,
    /// The learner's nodes.
    pub nodes: Vec<Node>,
    /// The timers, in the order in which they were last set.
    pub timers: Vec<Rc<Timer>>,
    /// The messages in transit.
    pub network: Network,
    /// The calls of the clients.
    pub history: Rc<History>,
    /// The judge's service.
    pub service: Rc<Service>,
    /// It is present only in the milestone `election`.
    pub(crate) election: Option<Rc<Election>>,
    /// Number of crashes that may still happen. The judge lowers it to look for a simpler counterexample.
    pub(crate) crashes_left: usize,
    /// The index of the running command, for evidence. The caller sets it.
    pub step: usize,
}

impl World {
    /// Creates the world of a script's first command, such as `exercise store nodes=5`.
    ///
    /// # Errors
    /// A sentence for the learner.
    pub fn parse(words: &[&str]) -> Result<World, &'static str> {
        let usage = "begin with a command such as `exercise paxos` or `exercise store nodes=5`";
        let ["exercise", name, options @ ..] = words else { return Err(usage) };
        let exercise = Exercise::named(name).ok_or(usage)?;
        let mut rules = Rules::default();
        for option in options {
            let (option, value) = option.split_once('=').ok_or(usage)?;
            rules.set(exercise, option, value)?;
        }
        Ok(World::with_rules(exercise, rules))
    }

    pub(crate) fn with_rules(exercise: Exercise, rules: Rules) -> World {
        let names = rules.nodes(exercise);
        let null = Json::new("null");
        let node = |name| Node { name, status: Status::Crashed, state: null.clone(), disk: null.clone() };
        World {
            exercise,
            rules,
            nodes: names.iter().copied().map(node).collect(),
            timers: Vec::new(),
            network: Network::default(),
            history: Rc::new(History::new(exercise)),
            service: Rc::new(Service::new(exercise)),
            election: (rules.milestone == Milestone::Election).then(|| Rc::new(Election::new(names))),
            crashes_left: usize::MAX,
            step: 0,
        }
    }

    /// Starts all nodes.
    ///
    /// # Errors
    /// If the program fails.
    pub fn start(&mut self, context: &mut Context) -> Result<(), Stop> {
        self.names().iter().try_for_each(|name| self.restart(name, context))
    }

    /// Returns the names of the nodes.
    pub fn names(&self) -> &'static [Name] {
        self.rules.nodes(self.exercise)
    }

    /// Returns the number of nodes that may stay down while clients must get answers.
    pub(crate) fn tolerated_failures(&self) -> usize {
        if self.exercise.has_quorums() { self.nodes.len() / 2 } else { 0 }
    }

    /// Returns a request that the milestone has instead of this one, if it lacks this one.
    pub(crate) fn substitute(&self, operation: &Operation) -> Option<Operation> {
        let is_read = matches!(operation, Operation::Read(_));
        match self.rules.milestone {
            Milestone::Election => (!is_read).then(|| Operation::Read(operation.key())),
            Milestone::Replication | Milestone::Restarts => is_read.then(|| self.next_write(operation.key())),
            Milestone::Reads => None,
        }
    }

    /// Returns the nodes to which a client may send a request.
    pub fn receivers(&self, client: Name, operation: &Operation) -> Vec<Name> {
        let nodes = self.names();
        match (self.exercise, operation) {
            (Exercise::Once, _) => vec![nodes[usize::from(client != self.exercise.clients()[0])]],
            (Exercise::Commit, Operation::Read(key)) => vec![OWNERS[*key]],
            (Exercise::Commit, _) => vec![nodes[2]],
            _ => nodes.to_vec(),
        }
    }

    /// Returns the exercise's usual write of a key. Its value shows which call wrote it.
    pub fn next_write(&self, key: usize) -> Operation {
        let calls = self.history.calls.len();
        match self.exercise {
            Exercise::Paxos => Operation::Propose(self.next_value()),
            Exercise::Commit => Operation::Transfer(key, [60, 70, 1, 2, 4, 8, 55, 16][calls % 8]),
            Exercise::Once | Exercise::Backup | Exercise::Store | Exercise::Move => {
                Operation::Append(key, self.next_value())
            }
        }
    }

    pub(crate) fn next_value(&self) -> String {
        ('a'..='w').chain('A'..='Z').cycle().skip(self.history.calls.len()).take(1).collect()
    }

    /// Returns the crashes, restarts and decisions of the service that are possible now.
    pub fn faults(&self) -> Vec<Action> {
        let of_node = |name| {
            [
                Action::Crash(name),
                Action::Restart(name),
                Action::Suspect(name),
                Action::Move(0, name),
                Action::Move(1, name),
            ]
        };
        self.names()
            .iter()
            .copied()
            .flat_map(of_node)
            .filter(|action| self.refusal(action).is_none())
            .collect()
    }

    /// Returns the reason against an action. The judge must ask for nothing that no solution could survive.
    pub fn refusal(&self, action: &Action) -> Option<&'static str> {
        let is_once = self.exercise == Exercise::Once;
        let has_lost_groups =
            self.exercise != Exercise::Backup && self.nodes.iter().any(|node| node.status == Status::Gone);
        let down = self.nodes.iter().filter(|node| node.status != Status::Up).count();
        Some(match (action, &*self.service) {
            (Action::Crash(name), _) if !self.names().contains(name) => "the cluster has no such node",
            (Action::Crash(_), _) if self.crashes_left == 0 => "this run has no further crashes",
            (Action::Crash(_), _) if !self.rules.has_restarts() && down == self.tolerated_failures() => {
                "a majority must stay up"
            }
            (Action::Restart(_), _) if !self.rules.has_restarts() => {
                "this step of the exercise has no restarts"
            }
            (Action::Call(.., operation), _) if self.substitute(operation).is_some() => {
                "this step of the exercise has no such request"
            }
            (Action::Call(client, ..), _) if self.history.pending(client).is_some() => {
                "the client is still waiting for a reply"
            }
            (Action::Call(client, node, operation), _)
                if !self.receivers(client, operation).contains(node) =>
            {
                "this request goes to another node"
            }
            (Action::Call(_, node, operation), service)
                if has_lost_groups
                    && [node, service.owner(operation.key())]
                        .iter()
                        .any(|name| self.status(name) == Status::Gone) =>
            {
                "this request needs a node that is switched off"
            }
            (Action::Retry(..), _) if is_once => "an application calls its client only once",
            (Action::Retry(client, node), _)
                if !self
                    .history
                    .pending(client)
                    .is_some_and(|call| self.receivers(client, &call.operation).contains(node)) =>
            {
                "the client has no request for this node"
            }
            (Action::Crash(name) | Action::Suspect(name), _) if self.status(name) != Status::Up => {
                "the node is down"
            }
            (Action::Crash(name), _) if is_once && *name != self.nodes[2].name => "only the server crashes",
            (Action::Crash(_) | Action::Move(..), _) if has_lost_groups => "the other nodes are switched off",
            (Action::Crash(name), Service::Views(views)) => {
                let mut views = views.clone();
                views.on_silence(name);
                (views.view.primary == *name).then_some("no backup could take over now")?
            }
            (Action::Restart(name), _) if self.status(name) != Status::Crashed => {
                "the node is up, or gone for good"
            }
            (Action::Suspect(_), Service::Absent | Service::Shardmaster(_)) => {
                "this exercise has no view service"
            }
            (Action::Move(..), Service::Absent | Service::Views(_)) => "this exercise has no shardmaster",
            (Action::Move(key, group), service) if service.owner(*key) == *group => {
                "the group already owns the key"
            }
            _ => return None,
        })
    }

    pub(crate) fn apply(&mut self, action: &Action, context: &mut Context) -> Result<(), Stop> {
        if let Some(reason) = self.refusal(action) {
            return Err(reason.into());
        }
        match action {
            Action::Call(client, node, operation) => {
                Rc::make_mut(&mut self.history).begin(client, operation.clone(), self.step);
                self.request(client, node, context)?;
            }
            Action::Retry(client, node) => self.request(client, node, context)?,
            Action::Deliver(selector) => {
                let message = self.network.take(selector)?;
                self.deliver(&message, context)?;
            }
            Action::Drop(selector) => drop(self.network.take(selector)?),
            Action::Duplicate(selector) => {
                let message = self.network.packets[self.network.find(selector)?].message.clone();
                self.network.send(message, self.step);
            }
            Action::DropAll => self.network.packets.clear(),
            Action::Timer(node, name) => self.fire(node, name, context)?,
            Action::Timeout(node, name) => self.time_out(node, name, context)?,
            Action::Crash(name) if self.exercise == Exercise::Backup => {
                self.stop(name, Status::Gone, context);
                self.decide(action, context);
            }
            Action::Crash(name) => self.stop(name, Status::Crashed, context),
            Action::Restart(name) => self.restart(name, context)?,
            Action::Suspect(_) | Action::Move(..) => self.decide(action, context),
        }
        Ok(())
    }

    fn fire(&mut self, node: Name, name: &str, context: &mut Context) -> Result<(), Stop> {
        let index = self.find_timer(node, name).ok_or("no such timer is set")?;
        let timer = self.timers.remove(index);
        context.note(|| format!("{node} timer {name}"));
        self.run_node(node, None, &timer.body, context)
    }

    /// Fires a timer for as long as it changes the node and sends nothing. The trace shows all ticks as one event.
    fn time_out(&mut self, node: Name, name: &str, context: &mut Context) -> Result<(), Stop> {
        self.find_timer(node, name).ok_or("no such timer is set")?;
        let sent = self.network.sent;
        let first_line = context.trace.as_ref().map_or(0, Vec::len);
        let mut ticks = 0;
        while ticks < TICKS_MAX && self.network.sent == sent && self.find_timer(node, name).is_some() {
            let before = self.node(node).digests();
            self.fire(node, name, context)?;
            ticks += 1;
            if self.node(node).digests() == before {
                break;
            }
        }
        if let Some(trace) = context.trace.as_mut().filter(|_| ticks > 1) {
            let lines = trace.split_off(first_line);
            trace.push(format!("{node} timer {name} ×{ticks}"));
            trace.extend(last_effects(lines));
        }
        Ok(())
    }

    fn find_timer(&self, node: Name, name: &str) -> Option<usize> {
        self.timers.iter().position(|timer| timer.node == node && *timer.name == *name)
    }

    /// Clients and services are always up.
    pub(crate) fn status(&self, name: &str) -> Status {
        self.nodes.iter().find(|node| node.name == name).map_or(Status::Up, |node| node.status)
    }

    fn node(&mut self, name: Name) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.name == name).expect("actions name only nodes of the exercise")
    }

    pub(crate) fn stop(&mut self, name: Name, status: Status, context: &mut Context) {
        context
            .note(|| format!("{name} {}", if status == Status::Gone { "stops for good" } else { "crashes" }));
        self.crashes_left = self.crashes_left.saturating_sub(1);
        self.timers.retain(|timer| timer.node != name);
        let node = self.node(name);
        node.status = status;
        node.state = Json::new("null");
    }

    fn restart(&mut self, name: Name, context: &mut Context) -> Result<(), Stop> {
        context.note(|| format!("{name} starts"));
        self.node(name).status = Status::Up;
        let mut body = json!({ "type": "init", "node_ids": self.names() });
        if matches!(self.exercise, Exercise::Move | Exercise::Commit) {
            body["owners"] = json!({ "x": OWNERS[0], "y": OWNERS[1] });
        }
        self.run_node(name, None, &Json::new(&body.to_string()), context)
    }

    /// Lets the service react to a silent server, or to the operator.
    fn decide(&mut self, action: &Action, context: &mut Context) {
        match (Rc::make_mut(&mut self.service), action) {
            (Service::Views(views), Action::Crash(name) | Action::Suspect(name)) => {
                views.on_silence(name);
                context.note(|| format!("views suspects {name}"));
            }
            (Service::Shardmaster(configs), Action::Move(key, group)) => {
                let mut owners = configs[configs.len() - 1];
                owners[*key] = group;
                configs.push(owners);
                context.note(|| format!("master assigns {} to {group}", crate::KEYS[*key]));
            }
            _ => unreachable!("other actions are refused"),
        }
        context.note(|| format!("  {}", self.service.facts().pop().unwrap_or_default()));
    }

    fn request(&mut self, client: Name, node: Name, context: &mut Context) -> Result<(), Stop> {
        let call = self.history.pending(client).expect("other retries are refused");
        let message = Message::with_body(client, node, &call.operation.request(call.id));
        context.note(|| format!("{client} -> {node} {message}"));
        self.send(message, context)
    }

    fn send(&mut self, message: Rc<Message>, context: &mut Context) -> Result<(), Stop> {
        let is_party = |name: &&Name| [message.from, message.to].contains(name);
        if self.exercise == Exercise::Once
            && let Some(application) = self.exercise.clients().iter().find(is_party)
        {
            // An application and its client are one process, with no network between them.
            let own = self.receivers(application, &Operation::Read(0))[0];
            if !is_party(&&own) {
                return Err(self.invalid(&message, &format!("Only {own} can reach {application}.")));
            }
            return self.deliver(&message, context);
        }
        self.network.send(message, self.step);
        Ok(())
    }

    fn deliver(&mut self, message: &Message, context: &mut Context) -> Result<(), Stop> {
        let Message { from, to, .. } = *message;
        let is_for_service = Some(to) == self.exercise.service();
        // A late ping must not bring a dead server back into a view.
        if self.status(to) != Status::Up || (is_for_service && self.status(from) == Status::Gone) {
            context.note(|| format!("{to} lost {from} {message}"));
            return Ok(());
        }
        context.note(|| format!("{to} <- {from} {message}"));
        if is_for_service {
            let answer = Rc::make_mut(&mut self.service).answer(from, &message.body.with_whole_numbers());
            let answer = Message::with_body(to, from, &answer.map_err(|rule| self.invalid(message, rule))?);
            context.note(|| format!("  -> {from} {answer}"));
            self.send(answer, context)
        } else if self.exercise.clients().contains(&to) {
            self.check_reply(message)
        } else {
            if let Some(election) = &mut self.election {
                Rc::make_mut(election).on_message(message);
            }
            self.run_node(to, Some(from), &message.body, context)
        }
    }

    fn run_node(
        &mut self,
        name: Name,
        sender: Option<Name>,
        body: &Json,
        context: &mut Context,
    ) -> Result<(), Stop> {
        let World { exercise, step, .. } = *self;
        let failed = |fault: &str| {
            let from = sender.map(|sender| format!(" from {sender}")).unwrap_or_default();
            let fault = fault.lines().map(printable).collect::<Vec<_>>().join("\n");
            Stop::broken(
                Property::Program,
                step,
                format!("{name} received `{}`{from}.\n{fault}", printable(&body.text)),
            )
        };
        let cluster = self.names();
        let node = self.node(name);
        let request = Request { node: name, cluster, state: &node.state, disk: &node.disk, sender, body };
        let answer =
            context.solution.step(exercise, &request).ok_or(NOT_RECORDED)?.map_err(|fault| failed(&fault))?;
        let before = context.trace.is_some().then(|| node.facts());
        node.state = answer.state.clone();
        node.disk = answer.disk.clone();
        if let Some((trace, before)) = context.trace.as_mut().zip(before) {
            if let Some(transitions) = &mut context.solution.transitions {
                let [body, state, disk] = [body, &node.state, &node.disk].map(Json::value);
                transitions.push(Transition { body, state, disk });
            }
            let printed = answer.log.lines().map(|line| format!("printed: {}", printable(line)));
            let changed = node.facts().into_iter().filter(|fact| !before.contains(fact));
            let sent = answer.messages.iter().map(|message| format!("-> {} {message}", message.to));
            let warning =
                (node.state.repeats_key() || node.disk.repeats_key()).then(|| REPEATED_KEY.to_string());
            let timers = answer.timers.iter().map(|timer| format!("sets the timer {}", timer.name));
            trace.extend(
                printed
                    .chain(changed)
                    .chain(warning)
                    .chain(sent)
                    .chain(timers)
                    .map(|line| format!("  {line}")),
            );
        }
        for timer in &answer.timers {
            self.timers.retain(|other| other.digest != timer.digest);
            self.timers.push(timer.clone());
        }
        if self.timers.len() > TIMERS_MAX {
            return Err(failed(&format!(
                "The program has set more than {TIMERS_MAX} timers. Reuse their names."
            )));
        }
        answer.messages.iter().try_for_each(|message| self.send(message.clone(), context))
    }

    fn check_reply(&mut self, message: &Message) -> Result<(), Stop> {
        let reply = message.body.with_whole_numbers();
        let id = reply["in_reply_to"].as_u64();
        let Some(index) =
            self.history.calls.iter().position(|call| call.client == message.to && Some(call.id) == id)
        else {
            return Err(self.invalid(
                message,
                "A reply needs `in_reply_to`, with the `msg_id` of a request of this client.",
            ));
        };
        let call = &self.history.calls[index];
        // Clients ignore late replies. But a second decision is wrong whenever it is announced.
        if call.reply.is_some() && self.exercise != Exercise::Paxos {
            return Ok(());
        }
        let Some(outcome) = call.operation.outcome(&reply).map_err(|rule| self.invalid(message, &rule))?
        else {
            return Ok(());
        };
        if let Some(election) = &mut self.election {
            Rc::make_mut(election).on_result(message.from, &reply, self.step)?;
        }
        let checked = match &call.reply {
            Some((first, _)) if *first == outcome => Ok(()),
            Some((first, _)) => Err(vec![first.clone()]),
            None => Rc::make_mut(&mut self.history).end(index, &outcome, self.step),
        };
        checked.map_err(|right| {
            let calls = &self.history.calls;
            let wrong = WrongResult {
                exercise: self.exercise,
                calls,
                call: &calls[index],
                outcome: &outcome,
                right: &right,
            };
            Stop::Broken(wrong.violation(self.step))
        })
    }

    fn invalid(&self, message: &Message, rule: &str) -> Stop {
        Stop::broken(
            Property::Program,
            self.step,
            format!("{} sent `{message}` to {}. {rule}", message.from, message.to),
        )
    }
}

/// Returns the effects in the trace of several events, with only the last value of each field.
fn last_effects(lines: Vec<String>) -> Vec<String> {
    let mut effects: Vec<String> = Vec::new();
    for line in lines.into_iter().filter(|line| line.starts_with(' ')) {
        if !line.starts_with("  -> ") {
            effects.retain(|earlier| earlier.split(" = ").next() != line.split(" = ").next());
        }
        effects.push(line);
    }
    effects
}
