//! Random runs.
//!
//! A uniform choice among all possible events rarely lets a protocol finish anything. So a run is a series of
//! episodes: something sets a node to work, its messages flow for a while, and the rest of them are held back for
//! later. Each run draws its own mix of faults (Groce et al., "Swarm Testing", 2012).

mod archive;
mod player;
mod situation;
mod traffic;

pub(super) use self::archive::Archive;
use self::player::Player;
use self::traffic::Traffic;
use crate::action::{Action, Command};
use crate::operation::Operation;
use crate::run::Run;
use crate::setting::{Exercise, KEYS, Name};
use crate::violation::Violation;
use crate::world::Status;

/// Number of commands after which a run begins no further episode.
const COMMANDS_MAX: usize = 500;

type Outcome = Result<(), Violation>;

/// Runs episodes with faults, and then reads all keys.
pub(super) fn with_faults(run: &mut Run<'_>, seed: u64) -> Outcome {
    let episodes = if run.world.exercise == Exercise::Paxos { 8 } else { 30 };
    let mut player = Player::new(run, seed, Traffic::mixed);
    play(&mut player, episodes)?;
    finish(&mut player)
}

/// Lets a few nodes take turns, mostly from a situation of the archive. Such runs share most of their answers, so the
/// cache makes many of them affordable.
pub(super) fn with_turns(run: &mut Run<'_>, seed: u64, archive: &mut Archive) -> Outcome {
    archive.renew(run.context.solution.generation);
    let mut player = Player::new(run, seed, Traffic::for_quorums);
    player.mix.partition = 100;
    player.mix.crash = player.dice.pick(&[0, 0, 40, 65]);
    if player.dice.chance(75) {
        archive.resume(player.run, &mut player.dice);
    }
    for _ in 0..3 {
        player.inject_faults()?;
        if player.dice.chance(60) {
            while player.run.commands.len() < COMMANDS_MAX && player.traffic.maybe_release(player.run) {
                player.flow()?;
                archive.keep(player.run, &mut player.dice);
            }
        }
        player.take_turn()?;
        archive.keep(player.run, &mut player.dice);
        if player.run.world.history.calls.len() >= 3 {
            break;
        }
    }
    Ok(())
}

/// Runs a few episodes, restarts some nodes and loses all messages. The solution must recover on its own.
pub(super) fn with_outage(run: &mut Run<'_>, seed: u64) -> Outcome {
    let mut player = Player::new(run, !seed, Traffic::mixed);
    play(&mut player, 8)?;
    for node in player.run.world.names() {
        if player.dice.chance(40) {
            player.reboot(node)?;
        }
    }
    player.act(Action::DropAll)?;
    finish(&mut player)?;
    // A lock that was never released may stop only writes.
    player.call(player.run.world.next_write(0))?;
    player.run.attempt(Command::Settle).map(drop)
}

/// Ends the faults and reads all keys, so that lost writes show. `choice` selects the node that is asked first.
pub(super) fn read_back(run: &mut Run<'_>, choice: usize) -> Outcome {
    run.attempt(Command::Settle)?;
    let exercise = run.world.exercise;
    let is_used = |key: &usize| {
        exercise == Exercise::Commit
            || run.world.history.calls.iter().any(|call| call.operation.key() == *key)
    };
    let mut keys: Vec<_> = (0..KEYS.len()).filter(is_used).collect();
    // Half of an unanswered transfer shows only if the new balance is read before the old one.
    if run.world.history.calls.iter().any(|call| call.reply.is_none()) {
        keys = keys.repeat(2);
    }
    for key in keys {
        let clients = exercise.clients();
        let is_idle = |client: &&Name| run.world.history.pending(client).is_none();
        let Some(client) = clients[1..].iter().chain(clients).find(is_idle) else { break };
        let read = if exercise == Exercise::Paxos { run.world.next_write(key) } else { Operation::Read(key) };
        let mut nodes = run.world.receivers(client, &read);
        nodes.retain(|node| run.world.status(node) == Status::Up);
        if let Some(node) = nodes.into_iter().cycle().nth(choice) {
            run.attempt(Command::Single(Action::Call(client, node, read)))?;
            run.attempt(Command::Settle)?;
        }
    }
    Ok(())
}

fn play(player: &mut Player<'_, '_>, episodes_max: usize) -> Outcome {
    if player.dice.chance(70) {
        player.run.attempt(Command::Settle)?;
    }
    for _ in player.dice.below(episodes_max * 3 / 4)..episodes_max {
        if player.run.commands.len() < COMMANDS_MAX {
            player.play_episode()?;
        }
    }
    Ok(())
}

fn finish(player: &mut Player<'_, '_>) -> Outcome {
    if player.dice.chance(60) {
        player.act(Action::DropAll)?;
    }
    // The node that was active knows most, so the others are more likely to lack something.
    if player.dice.chance(50) {
        player.act(Action::Crash(player.active))?;
    }
    for _ in 1..player.run.world.tolerated_failures() {
        if player.dice.chance(50) {
            let node = player.any_node();
            player.act(Action::Crash(node))?;
        }
    }
    let choice = player.dice.below(player.run.world.nodes.len());
    read_back(player.run, choice)
}
