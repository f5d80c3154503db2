//! Reports the result of a run: the verdict, the totals and the exit code.

use serde_json::json;

use super::checker::RunTotals;
use crate::failure::{Exit, Failure};
use crate::output;

/// The result of a run.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) tally: RunTotals,
    /// The requested kinds of faults, and how many times each was injected.
    pub(super) faults: Vec<(&'static str, u32)>,
    /// Number of shard moves; `None` if none were requested.
    pub(super) moves: Option<u32>,
    /// Number of rounds whose final read failed.
    pub(super) unread: u64,
    pub(super) clients: u32,
    pub(super) groups: usize,
    pub(super) seconds: f64,
    pub(super) seed: u64,
}

/// The text for stdout and the result of the command.
pub(super) type CommandResult = (String, Result<(), Failure>);

impl Report {
    pub(super) fn render(&self, as_json: bool) -> CommandResult {
        let doubts = self.inconclusive_reasons();
        let (verdict, end) = match (&self.tally.violation, doubts.is_empty()) {
            (Some(_), _) => (
                "violation",
                Err(Failure::new(Exit::CheckFailed, "VIOLATION", "the history is not linearizable")
                    .hint("the operations shown can't have happened in any order; please report them")),
            ),
            (None, true) => ("linearizable", Ok(())),
            (None, false) => {
                ("undecided", Err(Failure::new(Exit::Undecided, "UNDECIDED", doubts.join("; "))))
            }
        };
        let text = if as_json { self.json(verdict, &doubts) } else { self.text(verdict) };
        (text, end)
    }

    /// Returns the reasons why a run without a violation proves nothing.
    fn inconclusive_reasons(&self) -> Vec<String> {
        let RunTotals { rounds, operations, unknown, not_executed, undecided, .. } = self.tally;
        let mut doubts = Vec::new();
        if undecided > 0 {
            doubts.push(format!("the checker gave up on {undecided} of {}", output::plural(rounds, "round")));
        }
        if self.unread > 0 {
            doubts.push(format!("the final read failed in {}", output::plural(self.unread, "round")));
        }
        if operations == unknown + not_executed {
            doubts.push("no operation got a response".to_owned());
        }
        let moves = self.moves.map(|times| ("move", times));
        let never = self.faults.iter().copied().chain(moves).filter(|(_, times)| *times == 0);
        doubts.extend(never.map(|(kind, _)| format!("no {kind} occurred, although it was requested")));
        doubts
    }

    fn text(&self, verdict: &str) -> String {
        let tally = &self.tally;
        let mut text = format!(
            "{verdict}: {} by {} in {:.1} s\n  \
             rounds of keys: {}, groups: {}, outcomes unknown: {}, not executed: {}\n",
            output::plural(tally.operations, "operation"),
            output::plural(self.clients.into(), "client"),
            self.seconds,
            tally.rounds,
            self.groups,
            tally.unknown,
            tally.not_executed,
        );
        if !self.faults.is_empty() {
            let faults: Vec<String> =
                self.faults.iter().map(|(kind, times)| format!("{times} {kind}")).collect();
            text += &format!("  faults: {}\n", faults.join(", "));
        }
        if let Some(moves) = self.moves {
            text += &format!("  shard moves: {moves}\n");
        }
        text += &format!("  checked in {:.2} s; seed {}\n", tally.took.as_secs_f64(), self.seed);
        if let Some(window) = &tally.violation {
            text += &format!("\n{window}");
        }
        text
    }

    fn json(&self, verdict: &str, doubts: &[String]) -> String {
        let tally = &self.tally;
        let faults: serde_json::Map<_, _> =
            self.faults.iter().map(|(kind, times)| ((*kind).to_owned(), json!(times))).collect();
        let object = json!({
            "verdict": verdict,
            "operations": tally.operations,
            "unknown": tally.unknown,
            "not_executed": tally.not_executed,
            "rounds": tally.rounds,
            "undecided_rounds": tally.undecided,
            "unread_rounds": self.unread,
            "clients": self.clients,
            "groups": self.groups,
            "seconds": self.seconds,
            "judge_s": tally.took.as_secs_f64(),
            "judge_steps": tally.steps,
            "seed": self.seed,
            "faults": faults,
            "moves": self.moves,
            "doubts": doubts,
            "window": tally.violation.as_ref().map(ToString::to_string),
        });
        format!("{}\n", output::versioned(object))
    }
}

#[cfg(test)]
mod tests {
    use super::super::checker::tests::stale_read;
    use super::*;

    fn right() -> Report {
        let tally = RunTotals { rounds: 1, operations: 3, unknown: 1, ..RunTotals::default() };
        Report { tally, clients: 2, groups: 2, seed: 7, ..Report::default() }
    }

    fn exit(result: &CommandResult) -> u8 {
        result.1.as_ref().err().map_or(0, |failure| failure.exit() as u8)
    }

    #[test]
    fn a_planted_stale_read_is_exit_9_with_its_window() {
        let mut report = right();
        report.tally.add(&stale_read());
        let result = report.render(false);
        assert_eq!(exit(&result), 9);
        assert!(result.0.starts_with("violation: 6 operations"), "{}", result.0);
        for line in ["no order of these operations", "before: k = \"newer\"", "get k -> \"old\""] {
            assert!(result.0.contains(line), "{line}: {}", result.0);
        }
        let words = result.1.unwrap_err().report();
        assert!(words.starts_with("error[VIOLATION]: the history is not linearizable\n"), "{words}");
        // A violation takes precedence over inconclusive results.
        report.faults = vec![("kill", 0)];
        let result = report.render(true);
        assert_eq!(exit(&result), 9);
        let object: serde_json::Value = serde_json::from_str(&result.0).unwrap();
        assert_eq!((&object["v"], &object["verdict"]), (&json!(1), &json!("violation")));
        assert!(object["window"].as_str().unwrap().contains("get k -> \"old\""));
    }

    #[test]
    fn a_right_history_is_exit_0() {
        let mut report = right();
        report.faults = vec![("kill", 2), ("loss", 1)];
        report.moves = Some(3);
        let result = report.render(false);
        assert_eq!(exit(&result), 0);
        let expected = "linearizable: 3 operations by 2 clients in 0.0 s\n  \
            rounds of keys: 1, groups: 2, outcomes unknown: 1, not executed: 0\n  \
            faults: 2 kill, 1 loss\n  shard moves: 3\n  checked in 0.00 s; seed 7\n";
        assert_eq!(result.0, expected);
        assert!(report.render(true).0.starts_with("{\"v\":1,"));
    }

    #[test]
    fn an_inconclusive_run_exits_with_10() {
        let never = Report { faults: vec![("kill", 1), ("pause", 0)], ..right() };
        let still = Report { moves: Some(0), ..right() };
        let unread = Report { unread: 2, ..right() };
        let undecided = Report { tally: RunTotals { undecided: 1, ..right().tally }, ..right() };
        let idle = Report { tally: RunTotals { unknown: 1, not_executed: 2, ..right().tally }, ..right() };
        let words =
            ["no pause", "no move", "failed in 2 rounds", "gave up on 1 of 1 round", "got a response"];
        for (report, words) in [never, still, unread, undecided, idle].into_iter().zip(words) {
            let result = report.render(false);
            assert_eq!(exit(&result), 10, "{words}");
            assert!(result.0.starts_with("undecided: "), "{}", result.0);
            let result = result.1.unwrap_err().report();
            assert!(result.contains(words), "{words}: {result}");
        }
    }
}
