//! A replicated job queue. Each job goes to exactly one worker, even if nodes crash.

use serde::{Deserialize, Serialize};
use synod::service;

/// The state. Every node has a copy.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Queue {
    jobs: imbl::Vector<String>,
}

/// A change of the queue.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Adds a job at the end.
    Push(String),
    /// Takes the first job, if there is one.
    Pop,
}

impl service::App for Queue {
    const NAME: &str = "job-queue";
    type Command = Command;
    type Reply = Option<String>;
    type Query = ();
    type Answer = usize;

    fn apply(&mut self, command: Command) -> Option<String> {
        match command {
            Command::Push(job) => {
                self.jobs.push_back(job);
                None
            }
            Command::Pop => self.jobs.pop_front(),
        }
    }

    fn query(&self, (): ()) -> usize {
        self.jobs.len()
    }

    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Pop)
    }
}
