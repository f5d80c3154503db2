//! Combines the reports of all leaders into one list of the transactions in progress, for `txn list` and the console.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use client::Authorized;
use cmdline::failure::Failure;
use cmdline::output::{self, hex, human_duration, json_bytes, quoted};
use serde_json::{Value as Json, json};
use views::states::TxnState;
use wire::v1::admin_client::AdminClient;
use wire::v1::{Routing, RoutingRequest, Transaction, TransactionsRequest, TransactionsResponse};

use crate::context::Context;
use crate::nodes::{self, Node};
use crate::states::txn_state;

/// Maximum number of keys shown for a transaction in text output.
const KEYS_SHOWN: usize = 3;
/// Maximum number of transactions in an event of the console.
const LOCKS_MAX: usize = 20;
/// Maximum size of a key in such an event, in bytes.
const KEY_BYTES_MAX: usize = 60;

/// Prints the transactions in progress.
pub async fn list(context: &Context) -> Result<(), Failure> {
    let all = nodes::discover(context).await?;
    let reach = nodes::reach(context);
    let tables =
        nodes::on_all(&all, &reach, |mut node| async move { node.get_routing(RoutingRequest {}).await });
    let responses =
        nodes::on_all(
            &all,
            &reach,
            |mut node| async move { node.transactions(TransactionsRequest {}).await },
        );
    let (tables, responses) = tokio::join!(tables, responses);
    if responses.iter().all(Result::is_err) {
        return Err(nodes::nobody(&all, nodes::reason(&responses)));
    }
    let routing = tables.into_iter().flatten().max_by_key(|table| table.version);
    let list = List::new(&all, &responses, &routing.unwrap_or_default());
    if context.is_json() { output::object(list.json()) } else { output::data(list.text().as_bytes()) }
}

/// Describes the transaction that has locked `key`, if there is one.
pub async fn lock_on(key: &[u8], context: &Context) -> Option<String> {
    let all = nodes::discover(context).await.ok()?;
    let ask =
        |mut node: AdminClient<Authorized>| async move { node.transactions(TransactionsRequest {}).await };
    let responses = nodes::on_all(&all, &nodes::reach(context), ask).await;
    let mut locks = responses.iter().flatten().flat_map(|response| &response.transactions);
    let lock = locks
        .find(|txn| txn_state(txn) == TxnState::Prepared && txn.keys.iter().any(|locked| *locked == key))?;
    let age = human_duration(Duration::from_millis(lock.since_ms));
    Some(format!(
        "a transaction has locked {} for {age}: `kvctl txn list` shows what it waits for",
        quoted(key)
    ))
}

/// Returns the transactions that have locked keys, the oldest first, for the console.
pub fn held_locks<'a>(
    responses: impl Iterator<Item = &'a TransactionsResponse>,
    routing: Option<&Routing>,
) -> Vec<views::event::Txn> {
    let responses: Vec<_> = responses.cloned().map(Ok).collect();
    let list = List::new(&[], &responses, routing.unwrap_or(&Routing::default()));
    let tries = list.tries.iter().filter(|(_, entry)| {
        entry.participants.values().any(|report| txn_state(report) == TxnState::Prepared)
    });
    let mut held: Vec<views::event::Txn> = tries.map(|(name, entry)| list.event(name, entry)).collect();
    held.sort_by_key(|txn| std::cmp::Reverse(txn.since_ms));
    held.truncate(LOCKS_MAX);
    held
}

/// A key as text, without its end if it is long.
pub fn shortened(key: &[u8]) -> String {
    let more = if key.len() > KEY_BYTES_MAX { "…" } else { "" };
    format!("{}{more}", String::from_utf8_lossy(&key[..key.len().min(KEY_BYTES_MAX)]))
}

/// Identifies an attempt: home shard, number of the attempt there, client and sequence.
type Name = (u32, u64, Vec<u8>, u64);

/// One attempt at a transaction, combined from the reports of its shards.
#[derive(Debug, Default)]
struct Try {
    /// The report of its coordinator.
    coordinator: Option<Transaction>,
    /// The reports of its participants, by shard.
    participants: BTreeMap<u32, Transaction>,
}

/// All attempts in progress, and the reasons why the list may be incomplete.
struct List {
    tries: BTreeMap<Name, Try>,
    /// The group of each shard, according to the newest routing table.
    owners: Vec<u32>,
    problems: Vec<String>,
}

impl List {
    fn new(nodes: &[Node], responses: &[Result<TransactionsResponse, Failure>], routing: &Routing) -> List {
        let mut tries: BTreeMap<Name, Try> = BTreeMap::new();
        for report in responses.iter().flatten().flat_map(|response| &response.transactions) {
            let name = (report.home, report.attempt, report.client.to_vec(), report.sequence);
            let entry = tries.entry(name).or_default();
            if matches!(txn_state(report), TxnState::Prepared | TxnState::Waiting) {
                entry.participants.entry(report.shard).or_insert_with(|| report.clone());
            } else {
                entry.coordinator.get_or_insert_with(|| report.clone());
            }
        }
        let spoke: BTreeSet<u32> =
            responses.iter().flatten().flat_map(|response| response.groups.iter().copied()).collect();
        let silent = routing.groups.iter().map(|group| group.id).filter(|id| {
            // The shardmaster has no keys, and so no transactions.
            *id != shardmaster::ids::SHARDMASTER.0 && !spoke.contains(id)
        });
        let mut problems: Vec<String> = silent
            .map(|id| format!("group {id}: no leader is reachable, so its transactions aren't shown"))
            .collect();
        for (node, answer) in nodes.iter().zip(responses) {
            if let Err(failure) = answer {
                problems.push(format!("{} doesn't answer: {}", node.name(), failure.message()));
            }
        }
        List { tries, owners: routing.owners.clone(), problems }
    }

    /// Returns the group of a shard, according to the shard's report or else to the routing table.
    fn group(&self, entry: &Try, shard: u32) -> Option<u32> {
        let report = entry.reports().find(|report| report.shard == shard).map(|report| report.group);
        report.or_else(|| self.owners.get(usize::try_from(shard).ok()?).copied())
    }

    fn text(&self) -> String {
        let mut text = String::new();
        if self.tries.is_empty() {
            let known = if self.problems.is_empty() { "" } else { "known to be " };
            let _ = writeln!(text, "no cross-group transaction is {known}in progress");
        } else {
            let header = ["transaction", "state", "age", "coordinator", "participants", "waits for", "keys"];
            let mut table = output::table(header);
            for (name, entry) in &self.tries {
                table.add_row(self.row(name, entry));
            }
            let _ = writeln!(text, "{table}");
        }
        for problem in &self.problems {
            let _ = writeln!(text, "\n{problem}");
        }
        text
    }

    fn row(&self, (home, attempt, client, sequence): &Name, entry: &Try) -> [String; 7] {
        let group =
            |shard| self.group(entry, shard).map_or_else(|| "?".to_owned(), |group| group.to_string());
        let place = |shard: &u32| format!("{shard} (group {})", group(*shard));
        let or_none = |text: String| if text.is_empty() { "-".to_owned() } else { text };
        let waits_for = entry.waits_for().iter().map(u32::to_string).collect::<Vec<_>>().join(" ");
        let keys: Vec<&[u8]> = entry.keys().collect();
        let mut shown: Vec<String> = keys.iter().take(KEYS_SHOWN).map(|key| quoted(key)).collect();
        if keys.len() > KEYS_SHOWN {
            shown.push(format!("and {} more", keys.len() - KEYS_SHOWN));
        }
        let bundle = entry.members().filter(|members| *members > 1);
        let bundle = bundle.map_or(String::new(), |members| format!(", bundle of {members}"));
        [
            // The end of a client's id is enough to distinguish clients.
            format!("{}:{sequence} try {attempt}{bundle}", hex(&client[client.len().saturating_sub(4)..])),
            entry.state().to_owned(),
            human_duration(Duration::from_millis(entry.age_ms())),
            place(home),
            or_none(entry.shards().iter().map(place).collect::<Vec<_>>().join(", ")),
            or_none(waits_for),
            or_none(shown.join(" ")),
        ]
    }

    fn event(&self, (home, _, client, sequence): &Name, entry: &Try) -> views::event::Txn {
        let shards: BTreeSet<u32> = entry.shards().into_iter().chain([*home]).collect();
        let part = |shard: u32| {
            let report = entry.participants.get(&shard);
            let coordinator = entry.coordinator.as_ref().filter(|_| shard == *home);
            views::event::TxnPart {
                shard,
                group: self.group(entry, shard).unwrap_or_default(),
                state: report.or(coordinator).map_or(TxnState::Waiting, txn_state),
            }
        };
        views::event::Txn {
            // Like the name of a client in the logs of the nodes.
            id: format!("c{}#{sequence}", hex(&client[..client.len().min(4)])),
            keys: entry.keys().take(KEYS_SHOWN).map(shortened).collect(),
            parts: shards.into_iter().map(part).collect(),
            since_ms: entry.age_ms(),
        }
    }

    fn json(&self) -> Json {
        let tries = self.tries.iter().map(|((home, attempt, client, sequence), entry)| {
            let participants = entry.shards().into_iter().map(|shard| {
                let report = entry.participants.get(&shard);
                json!({
                    "shard": shard,
                    "group": self.group(entry, shard),
                    "state": report.map(|report| &report.state),
                    "age_ms": report.map(|report| report.since_ms),
                    "keys": report.map(|report| report.keys.iter().map(|key| json_bytes(key)).collect::<Vec<_>>()),
                })
            });
            json!({
                "client": hex(client),
                "sequence": sequence,
                "attempt": attempt,
                "state": entry.state(),
                "age_ms": entry.age_ms(),
                "coordinator": { "shard": home, "group": self.group(entry, *home) },
                "participants": participants.collect::<Vec<_>>(),
                "waits_for": entry.waits_for(),
"members": entry.members(),
            })
        });
        json!({ "transactions": tries.collect::<Vec<_>>(), "problems": self.problems })
    }
}

impl Try {
    fn reports(&self) -> impl Iterator<Item = &Transaction> {
        self.coordinator.iter().chain(self.participants.values())
    }

    /// Returns the coordinator's state. Without it, a participant that waits is more informative than one
    /// that doesn't.
    fn state(&self) -> &str {
        let waits = || self.participants.values().find(|report| txn_state(report) == TxnState::Waiting);
        let report = self.coordinator.as_ref().or_else(waits).or_else(|| self.participants.values().next());
        report.map_or("", |report| &report.state)
    }

    /// Returns the number of transactions in the attempt. The coordinator knows it until the decision.
    fn members(&self) -> Option<u32> {
        self.coordinator.as_ref().map(|report| report.members).filter(|members| *members > 0)
    }

    fn age_ms(&self) -> u64 {
        self.reports().map(|report| report.since_ms).max().unwrap_or(0)
    }

    fn waits_for(&self) -> &[u32] {
        self.coordinator.as_ref().map(|report| &report.waits_for[..]).unwrap_or_default()
    }

    /// Returns the shards that take part, as far as they are known.
    fn shards(&self) -> BTreeSet<u32> {
        self.participants.keys().chain(self.waits_for()).copied().collect()
    }

    fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.participants.values().flat_map(|report| report.keys.iter().map(|key| &key[..]))
    }
}

#[cfg(test)]
mod tests {
    use cmdline::failure::Exit;
    use wire::v1::Group;

    use super::*;

    fn report(group: u32, shard: u32, state: &str, waits_for: &[u32], keys: &[&str]) -> Transaction {
        Transaction {
            group,
            shard,
            client: vec![0xab; 16].into(),
            sequence: 9,
            home: 5,
            attempt: 77,
            members: if state == "undecided" { 3 } else { 0 },
            state: state.to_owned(),
            since_ms: u64::from(shard) * 100,
            waits_for: waits_for.to_vec(),
            keys: keys.iter().map(|key| key.as_bytes().to_vec().into()).collect(),
        }
    }

    fn list() -> List {
        let node = |id: u32| Node { id: Some(id), address: format!("h:{id}") };
        let responses =
            |groups: &[u32], transactions| Ok(TransactionsResponse { transactions, groups: groups.to_vec() });
        let answers = [
            responses(&[1], vec![report(1, 5, "undecided", &[7, 8], &[])]),
            // This node also led group 1 before, and still reports its transactions.
            responses(
                &[1, 2],
                vec![report(1, 5, "undecided", &[7, 8], &[]), report(2, 7, "prepared", &[], &["a", "b"])],
            ),
            Err(Failure::new(Exit::Unavailable, "TIMEOUT", "no answer in 900 ms")),
        ];
        let group = |id| Group { id, ..Group::default() };
        let owners = vec![1, 1, 1, 1, 1, 1, 1, 2, 3];
        let routing = Routing { groups: [0, 1, 2, 3].map(group).to_vec(), owners, ..Routing::default() };
        List::new(&[node(1), node(2), node(3)], &answers, &routing)
    }

    #[test]
    fn an_attempt_is_assembled_from_shard_reports() {
        let list = list();
        let text = list.text();
        for part in [
            "abababab:9 try 77, bundle of 3",
            "undecided",
            "0.7s",
            "5 (group 1)",
            "7 (group 2), 8 (group 3)",
            "7 8",
            "\"a\" \"b\"",
        ] {
            assert!(text.contains(part), "{part} in\n{text}");
        }
        let json = list.json();
        assert_eq!(json["transactions"].as_array().unwrap().len(), 1);
        let first = &json["transactions"][0];
        assert_eq!(first["members"], 3);
        assert_eq!((first["age_ms"].as_u64(), first["coordinator"]["group"].as_u64()), (Some(700), Some(1)));
        assert_eq!(first["participants"][0]["keys"], json!(["a", "b"]));
        assert_eq!(
            first["participants"][1],
            json!({"shard": 8, "group": 3, "state": null, "age_ms": null, "keys": null})
        );
    }

    #[test]
    fn the_console_gets_the_transactions_that_hold_locks() {
        let waiting = TransactionsResponse {
            transactions: vec![report(2, 7, "waiting", &[], &["k"])],
            groups: vec![2],
        };
        assert_eq!(held_locks([waiting].iter(), None), []);
        let transactions = vec![report(1, 5, "undecided", &[7], &[]), report(2, 7, "prepared", &[], &["k"])];
        let held = held_locks([TransactionsResponse { transactions, groups: vec![1, 2] }].iter(), None);
        let part = |shard, group, state: &str| views::event::TxnPart { shard, group, state: state.into() };
        let parts = vec![part(5, 1, "undecided"), part(7, 2, "prepared")];
        let id = "cabababab#9".to_owned();
        assert_eq!(held, [views::event::Txn { id, keys: vec!["k".to_owned()], parts, since_ms: 700 }]);
        assert_eq!(shortened(&[b'x'; 16 << 10]).len(), KEY_BYTES_MAX + "…".len());
    }

    #[test]
    fn invisible_properties_are_marked() {
        let list = list();
        let silent = "group 3: no leader is reachable, so its transactions aren't shown";
        assert_eq!(list.problems, [silent, "n3 doesn't answer: no answer in 900 ms"]);
        assert!(list.text().contains(silent));
    }

    #[test]
    fn a_participant_alone_is_shown_too() {
        let answers = [Ok(TransactionsResponse {
            transactions: vec![report(2, 7, "waiting", &[], &["k"])],
            groups: vec![2],
        })];
        let list = List::new(&[], &answers, &Routing::default());
        assert!(list.text().contains("waiting"), "{}", list.text());
        assert!(list.text().contains("5 (group ?)"), "{}", list.text());
    }
}
