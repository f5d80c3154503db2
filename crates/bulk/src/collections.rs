//! Keeps the large collections of the Redis gateway whole, while a command copies many keys.
//!
//! Such a collection is a head and its pages. If they were written one by one, a writer or a sweeper could come in between,
//! and a signal would leave half of them. So [`Collections`] takes them out of the stream of records, gives the collection
//! a new id, and replaces the old one in a single commit.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Client, ClientOptions, KeyExpiry, Transaction};
use cmdline::failure::{Exit, Failure};
use cmdline::output::{plural, quoted};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use redis_layout::assembly::Assembly;
use redis_layout::date;
use redis_layout::head::Head;
use redis_layout::keys::{Format, Id, PageKey, page_key};
use redis_layout::messages;
use redis_layout::stage::{self, Stage};

use crate::pipeline::BATCH_KEYS_MAX;
use crate::records::Record;
use crate::throttled::patiently;

/// Maximum size of the pages that commit together with their head, in bytes. Larger collections are staged.
const HELD_BYTES_MAX: usize = 512 << 10;
/// Maximum number of collections whose commits are in flight.
const COMMITS_MAX: usize = 16;

/// The collections in a stream of records. Each head must come before its pages, as it does in the order of keys.
#[derive(Default)]
pub struct Collections {
    /// `None` if the collections are only checked.
    target: Option<ClientOptions>,
    client: Option<Client>,
    /// The collections that still lack pages, by their keys.
    partial: BTreeMap<Vec<u8>, Partial>,
    /// Each ends with the number of its records.
    commits: FuturesUnordered<LocalBoxFuture<'static, Result<usize, Failure>>>,
    written: usize,
}

struct Partial {
    head: Head,
    ttl_ms: Option<u64>,
    /// The value of its date record, if that came before the last page.
    date: Option<Vec<u8>>,
    assembly: Assembly,
    /// The pages that aren't written yet, with their numbers.
    held: Vec<(u64, Vec<u8>)>,
    held_bytes: usize,
    /// Number of the head and the pages so far.
    records: usize,
    /// The stage and the new id, once the pages have outgrown one transaction.
    stage: Option<(Stage, Id)>,
}

impl Collections {
    /// Writes all further collections to this cluster. One whose pages have begun stays incomplete.
    pub fn write_to(&mut self, target: ClientOptions) {
        self.target = Some(target);
        for partial in self.partial.values_mut() {
            partial.assembly = Assembly::new(&partial.head);
        }
    }

    /// Takes a record if it must not be written by itself, and returns whether it did.
    ///
    /// It drops the pages of deleted collections, and the last published messages, which subscribers would get again.
    pub async fn take(&mut self, record: &Record) -> Result<bool, Failure> {
        if let Some(owner) = date::owner(&record.key) {
            let Some(partial) = self.partial.get_mut(owner) else { return Ok(false) };
            partial.date = (record.ttl_ms == partial.ttl_ms).then(|| record.value.clone());
            return Ok(true);
        }
        if let Some(page) = PageKey::of_collection(&record.key) {
            self.add_page(page, &record.value).await?;
            return Ok(true);
        }
        let Some(head) = Head::parse(&record.value) else {
            return Ok(messages::would_publish(&record.key, &record.value));
        };
        let assembly = Assembly::new(&head);
        let partial = Partial {
            head,
            ttl_ms: record.ttl_ms,
            date: None,
            assembly,
            held: Vec::new(),
            held_bytes: 0,
            records: 1,
            stage: None,
        };
        self.partial.insert(record.key.clone(), partial);
        Ok(true)
    }

    /// Whether the collection with this key still lacks pages.
    pub fn is_partial(&self, key: &[u8]) -> bool {
        self.partial.contains_key(key)
    }

    /// Waits for all commits, also after one has failed.
    pub async fn settle(&mut self) -> Result<(), Failure> {
        let mut result = Ok(());
        while !self.commits.is_empty() {
            result = result.and(self.next_commit().await);
        }
        result
    }

    /// Returns the number of records that were written since the last call.
    pub fn take_written(&mut self) -> usize {
        std::mem::take(&mut self.written)
    }

    /// Fails if a collection still lacks pages. `consequence` ends the message.
    pub fn check_complete(&self, consequence: &str) -> Result<(), Failure> {
        let Some(first) = self.partial.keys().next() else { return Ok(()) };
        let others = match self.partial.len() as u64 - 1 {
            0 => String::new(),
            count => format!(" and of {}", plural(count, "other")),
        };
        let text = format!(
            "pages of the Redis collection {}{others} are missing or outdated; {consequence}",
            quoted(first)
        );
        Err(Failure::new(Exit::Failed, "INCOMPLETE", text))
    }

    /// Adds the hint for an export that has missed pages because a collection was changing.
    pub fn advise_snapshot(failure: Failure) -> Failure {
        failure.hint(
            "`kvctl export` without --paged reads all keys at one moment; keep all its lines in their order",
        )
    }

    async fn add_page(&mut self, page: PageKey<'_>, value: &[u8]) -> Result<(), Failure> {
        let is_known = self.partial.get(page.head).is_some_and(|partial| partial.head.id == page.id);
        if !is_known || page.number >= stage::FIRST_MARKER {
            return Ok(());
        }
        let client = self.client().await?;
        let (key, mut partial) = self.partial.remove_entry(page.head).expect("it is known");
        if partial.assembly.add(page.number, value)
            && let Some(client) = &client
        {
            partial.hold(&key, page.number, value);
            if partial.outgrows_transaction() {
                partial.write_ahead(client, &key).await.map_err(|failure| failure.at(quoted(&key)))?;
            }
        }
        if !partial.assembly.is_whole() {
            self.partial.insert(key, partial);
        } else if let Some(client) = client {
            let commit = async move { partial.commit(&client, &key).await.map_err(|it| it.at(quoted(&key))) };
            self.commits.push(commit.boxed_local());
            if self.commits.len() >= COMMITS_MAX {
                self.next_commit().await?;
            }
        }
        Ok(())
    }

    async fn next_commit(&mut self) -> Result<(), Failure> {
        self.written += self.commits.next().await.unwrap_or(Ok(0))?;
        Ok(())
    }

    /// Connects at the first page. The caller's own client may number its requests by hand.
    async fn client(&mut self) -> Result<Option<Client>, Failure> {
        if let (None, Some(target)) = (&self.client, &self.target) {
            self.client = Some(Client::connect(target.clone()).await?);
        }
        Ok(self.client.clone())
    }
}

impl Partial {
    fn hold(&mut self, key: &[u8], number: u64, value: &[u8]) {
        self.held.push((number, value.to_vec()));
        self.held_bytes += 2 * key.len() + value.len();
        self.records += 1;
    }

    /// Whether the held pages no longer fit into one batch with the head and its date record.
    fn outgrows_transaction(&self) -> bool {
        self.held_bytes > HELD_BYTES_MAX || self.held.len() > BATCH_KEYS_MAX - 2
    }

    /// Writes the held pages to the stage, which it opens first if necessary.
    async fn write_ahead(&mut self, client: &Client, key: &[u8]) -> Result<(), Failure> {
        let (stage, id) = match &self.stage {
            Some(opened) => opened,
            None => {
                let id = Id::random(Format::Staged);
                let stage = Stage::new(key, id, 0);
                check_open(patiently(async || Ok(stage.open(client, Transaction::new()).await?)).await?)?;
                self.stage.insert((stage, id))
            }
        };
        let pages =
            Vec::from_iter(self.held.drain(..).map(|(number, value)| (page_key(key, *id, number), value)));
        self.held_bytes = 0;
        for batch in stage::batches(&pages) {
            check_open(patiently(async || Ok(stage.write(client, batch).await?)).await?)?;
        }
        Ok(())
    }

    /// Replaces the key's value with the collection. Returns the number of its records.
    async fn commit(mut self, client: &Client, key: &[u8]) -> Result<usize, Failure> {
        if self.stage.is_some() {
            self.write_ahead(client, key).await?;
        }
        let unused = self.assembly.unused();
        let (transaction, id) = match &self.stage {
            Some((stage, id)) => (stage.commit(Transaction::new(), &unused), *id),
            None => {
                let id = Id::random(Format::Plain);
                let used = self.held.iter().filter(|(number, _)| !unused.contains(number));
                let put = |puts: Transaction, (number, value): &(u64, _)| {
                    puts.put(page_key(key, id, *number), value)
                };
                (used.fold(Transaction::new(), put), id)
            }
        };
        let mut transaction = transaction.put(key, self.head.with_id(id));
        let ttl = self.ttl_ms.map(Duration::from_millis);
        let mut expiries = Vec::from_iter(ttl.is_some().then(|| KeyExpiry::new(key, ttl)));
        if let (Some(date), Some(_)) = (&self.date, ttl) {
            let record = date::record_key(key, client.routing().await.shards);
            expiries.push(KeyExpiry::new(&record, ttl));
            transaction = transaction.put(record, date);
            self.records += 1;
        }
        let reply = patiently(async || {
            Ok(client.transact(transaction.clone().with_expiries(expiries.clone())).await?)
        })
        .await?;
        check_open(reply.held).map(|()| self.records)
    }
}

fn check_open(is_open: bool) -> Result<(), Failure> {
    if is_open {
        return Ok(());
    }
    let text = "the unfinished copy of this Redis collection was deleted meanwhile; the key keeps its value";
    Err(Failure::new(Exit::Precondition, "INCOMPLETE", text).hint("run the command again"))
}
