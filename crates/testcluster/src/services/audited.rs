//! Wraps a service so that it records the order of its commands, and compares each step of all replicas (P5). With that
//! order, a history can be checked without a search and without knowing what the commands mean.

use std::cell::RefCell;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use service::{App, Outcome};

use super::determinism::{CAUSES, Effect, Step};

/// The steps of all replicas of one simulation, which runs on one thread.
#[derive(Default)]
pub(super) struct Audit {
    /// The effect of each step on the first replica that made it, with the id of its command.
    steps: Vec<(Option<usize>, Effect)>,
    pub(super) violation: Option<String>,
}

thread_local! {
    pub(super) static AUDIT: RefCell<Audit> = RefCell::default();
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Audited<A> {
    app: A,
    steps: usize,
}

/// The result of a command, as its caller saw it.
pub(super) struct Observed {
    pub(super) command: String,
    /// The highest number of steps that any caller had seen when the command was sent.
    pub(super) after: usize,
    /// The number of its step and its reply, or the outcome of its error.
    pub(super) result: Result<(usize, String), Outcome>,
}

impl<A: App> Audited<A> {
    fn step(&mut self, id: Option<usize>, step: &Step) -> String {
        let effect = step.run(&mut self.app);
        let reply = effect.as_ref().map(|effect| effect.reply.clone()).unwrap_or_default();
        AUDIT.with_borrow_mut(|audit| {
            let checked = effect.and_then(|effect| {
                // The other replicas are compared with the first one.
                if audit.steps.len() == self.steps {
                    step.check_readable(&self.app, &effect)?;
                }
                audit.add(self.steps, id, step, effect)
            });
            if let Err(violation) = checked {
                audit.violation.get_or_insert(violation);
            }
        });
        self.steps += 1;
        reply
    }
}

impl<A: App> App for Audited<A> {
    const NAME: &str = A::NAME;
    const VERSION: u32 = A::VERSION;
    /// An id, and the command as JSON.
    type Command = (usize, String);
    /// The number of the step, and the reply as JSON.
    type Reply = (usize, String);
    type Query = ();
    /// The number of steps so far.
    type Answer = usize;

    fn apply(&mut self, (id, command): (usize, String)) -> (usize, String) {
        (self.steps, self.step(Some(id), &Step::Apply(command)))
    }

    fn query(&self, (): ()) -> usize {
        self.steps
    }

    fn tick(&mut self, now: Duration) {
        self.step(None, &Step::Tick(now));
    }

    fn upgrade(&mut self, version: u32) {
        self.step(None, &Step::Upgrade(version));
    }
}

impl Audit {
    fn add(&mut self, number: usize, id: Option<usize>, step: &Step, effect: Effect) -> Result<(), String> {
        let Some((first_id, first)) = self.steps.get(number) else {
            self.steps.push((id, effect));
            return Ok(());
        };
        if *first_id != id {
            return Err(format!("two replicas executed different commands in step {number}"));
        }
        let Some(difference) = first.difference(&effect) else { return Ok(()) };
        let (function, input) = step.describe();
        Err(format!("{function} isn't deterministic: on two replicas, {input} gave {difference}; {CAUSES}"))
    }

    /// Checks that the commands were executed as their callers were told. The id of a command is its index.
    pub(super) fn check(&self, history: &[Observed]) -> Result<(), String> {
        let mut executions = vec![Vec::new(); history.len()];
        for (number, (id, effect)) in self.steps.iter().enumerate() {
            if let Some(id) = id {
                executions[*id].push((number, effect.reply.clone()));
            }
        }
        for (Observed { command, after, result }, executions) in history.iter().zip(executions) {
            let problem = match (&executions[..], result) {
                ([_, _, ..], _) => "was executed twice",
                ([], Ok(_) | Err(Outcome::Executed)) => "was acknowledged, but lost",
                ([_], Err(Outcome::NotExecuted)) => "was refused, but executed",
                ([execution], Ok(reply)) if execution != reply => "got another command's reply",
                ([(number, _)], _) if number < after => "was executed before it was sent",
                _ => continue,
            };
            return Err(format!("the command {command} {problem}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_wrong_history_is_noticed() {
        let check = |executions, after, result| {
            let audit = Audit { steps: vec![(Some(0), Effect::default()); executions], violation: None };
            audit.check(&[Observed { command: "x".into(), after, result }]).err().unwrap_or_default()
        };
        let reply = |text: &str| Ok((0, text.to_owned()));
        assert_eq!(
            [check(1, 0, reply("")), check(0, 0, Err(Outcome::Unknown)), check(1, 0, Err(Outcome::Unknown))],
            [""; 3]
        );
        assert!(check(2, 0, Err(Outcome::Unknown)).contains("twice"));
        assert!(check(0, 0, reply("")).contains("lost"));
        assert!(check(1, 0, Err(Outcome::NotExecuted)).contains("refused"));
        assert!(check(1, 0, reply("other")).contains("another command's reply"));
        assert!(check(1, 1, reply("")).contains("before it was sent"));
    }
}
