//! Requests and commands that are wrong or too large get a refusal, and no panic.

use lab::catalog;
use lab::script::{STEPS_MAX, Script, WorldName};
use scripted::prng::Prng;
use serde_json::json;

use crate::{ask, play};

#[test]
fn a_wrong_request_is_refused_with_its_reason() {
    let view = |steps: serde_json::Value| json!({ "op": "view", "script": { "world": "consensus", "steps": steps } });
    let open = |text: String| json!({ "op": "open", "text": text });
    let requests = [
        (json!({ "op": "fly" }), "the request is invalid"),
        (json!({ "op": "lesson", "name": "../README" }), "there is no lesson"),
        (json!({ "op": "golden", "name": "consensus/none" }), "there is no golden script"),
        (open("x".repeat(lab::REQUEST_BYTES_MAX)), "at most 1024 KiB"),
        (open("status\n".repeat(STEPS_MAX + 1)), "at most 1000 commands"),
        (open("x".repeat(301)), "longer than 300 bytes"),
        (open("Dear reader,".to_string()), "isn't a script"),
        (open(format!("cluster nodes=3\ncampaign n1\n{}", "duplicate\n".repeat(60))), "messages in transit"),
        (view(json!([{ "line": "status\n> crash n1" }])), "control character"),
        (view(json!([{ "line": "status", "notes": ["> crash n1"] }])), "must begin with #"),
    ];
    for (request, reason) in requests {
        let response = ask(&request);
        assert!(
            response["error"].as_str().is_some_and(|error| error.contains(reason)),
            "{reason}: {response}"
        );
    }
}

#[test]
fn a_wrong_command_is_refused_with_its_reason() {
    let commands = [
        ("cluster nodes=4000000000", "at most 7 nodes"),
        ("cluster nodes=0", "1 to 7 voters"),
        ("cluster nodes=3 voters=4", "1 to 7 voters"),
        ("run 18446744073709551615s", "at most 10 s"),
        ("tick +99999ms", "at most 10000 ms"),
        ("restart n1", "n1 is up"),
        ("restart n9", "n9 is no node here"),
        ("lose-checkpoint n1", "n1 is up"),
        ("drift n1 -1000000", "a drift is between"),
        ("deliver #1", "no such message"),
        ("bug none", "is no seeded bug"),
    ];
    for (command, reason) in commands {
        let errors = play(WorldName::Consensus, &format!("cluster nodes=3;{command}")).errors;
        assert!(errors.len() == 1 && errors[0].text.contains(reason), "{command}: {errors:?}");
    }
}

/// Replaces one number of each of some commands, in the beginning of every golden script.
#[test]
fn no_number_in_a_command_causes_a_panic() {
    const NUMBERS: [&str; 9] =
        ["0", "1", "2", "9", "-1", "65535", "4294967295", "9223372036854775807", "18446744073709551615"];
    let seeds = std::env::var("LAB_SEEDS").map_or(3, |seeds| seeds.parse().unwrap());
    for (index, entry) in (0..).zip(catalog::catalog().unwrap().scripts) {
        for seed in 0..seeds {
            let mut prng = Prng::new(seed * 1000 + index);
            let mut pick = |count: usize| prng.between(0, count as u64 - 1) as usize;
            let mut script: Script = catalog::golden(&entry.name).unwrap();
            for _ in 0..3 {
                let step = pick(script.steps.len());
                let line = &mut script.steps[step].line;
                let digits: Vec<usize> =
                    line.match_indices(|c: char| c.is_ascii_digit()).map(|(at, _)| at).collect();
                if !digits.is_empty() {
                    let at = digits[pick(digits.len())];
                    line.replace_range(at..=at, NUMBERS[pick(NUMBERS.len())]);
                }
            }
            let lines: Vec<&str> = script.steps.iter().map(|step| step.line.as_str()).collect();
            assert!(std::panic::catch_unwind(|| lab::view(&script)).is_ok(), "{}", lines.join("\n"));
        }
    }
}
