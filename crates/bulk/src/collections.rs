//! Keeps the large collections of the Redis gateway whole, while a command copies many keys.
//!
//! Such a collection is a head and its pages. If they were written one by one, a writer or a sweeper could come in between,
//! and a signal would leave half of them. So [`Collections`] takes them out of the stream of records, gives the collection
//! a new id, and replaces the old one in a single commit.
//!
//! A gateway of release 0.4.0 can't read a staged collection. So while the cluster can go back to that release, a collection
//! is staged only if no transaction holds it, and then with a warning.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Client, ClientOptions, KeyExpiry, Transaction};
use cmdline::failure::{Exit, Failure};
use cmdline::output::{self, plural, quoted};
use connections::admin_v2;
use connections::nodes::{CallOptions, Node};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use paxos::rsm::formats::Formats;
use redis_layout::assembly::Assembly;
use redis_layout::head::{self, Head};
use redis_layout::keys::{Format, Id, PageKey, page_key};
use redis_layout::messages;
use redis_layout::stage::{self, Stage};

use crate::pipeline::BATCH_KEYS_MAX;
use crate::records::Record;
use crate::throttled::patiently;

/// Maximum size of the pages that commit together with their head, in bytes. Larger collections are staged.
const HELD_BYTES_MAX: usize = 512 << 10;
/// The same while the cluster can go back to release 0.4.0, and the number of these pages. That release accepts 8 MiB and
/// 4,096 keys in a transaction.
const HELD_BYTES_MAX_FOR_0_4: usize = 7 << 20;
const HELD_PAGES_MAX_FOR_0_4: usize = 4000;
/// Maximum time for which the nodes are asked about a hold.
const HOLD_TIMEOUT: Duration = Duration::from_secs(5);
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
    /// `None` until a collection depends on it.
    way_back: Option<WayBack>,
    has_warned: bool,
}

/// Whether the cluster runs release 0.4.0, or has a hold that keeps the way back to it open.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WayBack {
    Open,
    Closed,
    /// No node has answered, or the user may not monitor the cluster.
    Unknown,
}

impl WayBack {
    async fn of(target: &ClientOptions) -> WayBack {
        let mut reach = CallOptions::plain(HOLD_TIMEOUT);
        reach.access = target.access.clone();
        let nodes = Vec::from_iter(
            target.endpoints.iter().map(|address| Node { id: None, address: address.clone() }),
        );
        let mut way_back = WayBack::Unknown;
        for status in admin_v2::statuses(&nodes, &reach).await.into_iter().flatten() {
            let upgrade = status.and_then(|status| status.upgrade);
            if upgrade.is_none_or(|it| it.held && it.formats_in_use < u32::from(Formats::ROOM.0)) {
                return WayBack::Open;
            }
            way_back = WayBack::Closed;
        }
        way_back
    }
}

struct Partial {
    head: Head,
    ttl_ms: Option<u64>,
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
        if let Some(page) = PageKey::of_collection(&record.key) {
            self.add_page(page, &record.value).await?;
            return Ok(true);
        }
        if head::has_groups(&record.value) {
            self.warn_of_format(&record.key, "has consumer groups").await;
        }
        let Some(head) = Head::parse(&record.value) else {
            return Ok(messages::would_publish(&record.key, &record.value));
        };
        let assembly = Assembly::new(&head);
        let partial = Partial {
            head,
            ttl_ms: record.ttl_ms,
            assembly,
            held: Vec::new(),
            held_bytes: 0,
            records: 1,
            stage: None,
        };
        self.partial.insert(record.key.clone(), partial);
        Ok(true)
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
        failure
            .hint("`kvctl export --snapshot` reads all keys at one moment; keep all its lines in their order")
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
            if self.must_write_ahead(&key, &partial).await {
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

    /// Whether the held pages go to a stage now. Warns before the first ones if that ends the way back.
    async fn must_write_ahead(&mut self, key: &[u8], partial: &Partial) -> bool {
        // Every release accepts a transaction with this number of keys.
        if partial.holds_at_most(HELD_BYTES_MAX, BATCH_KEYS_MAX - 2) {
            return false;
        }
        if partial.stage.is_some() || self.way_back().await == WayBack::Closed {
            return true;
        }
        if partial.holds_at_most(HELD_BYTES_MAX_FOR_0_4, HELD_PAGES_MAX_FOR_0_4) {
            return false;
        }
        self.warn_of_format(key, "is too large for one transaction").await;
        true
    }

    /// Warns once that a collection gets a format which release 0.4.0 can't read, unless the way back is closed.
    async fn warn_of_format(&mut self, key: &[u8], reason: &str) {
        if self.has_warned || self.way_back().await == WayBack::Closed {
            return;
        }
        self.has_warned = true;
        output::message(format!(
            "warning: the Redis collection {} {reason}, so a gateway of 0.4.0 can't read it; upgrade such gateways, and \
             keep the new ones if the nodes go back",
            quoted(key)
        ));
    }

    /// Asks the nodes once. Collections that are only checked end no way back.
    async fn way_back(&mut self) -> WayBack {
        let Some(target) = &self.target else { return WayBack::Closed };
        match self.way_back {
            Some(known) => known,
            None => *self.way_back.insert(WayBack::of(target).await),
        }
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

    fn holds_at_most(&self, bytes: usize, pages: usize) -> bool {
        self.held_bytes <= bytes && self.held.len() <= pages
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
        let transaction = transaction.put(key, self.head.with_id(id));
        let expiry = || self.ttl_ms.map(|ttl_ms| KeyExpiry::new(key, Some(Duration::from_millis(ttl_ms))));
        let reply =
            patiently(async || Ok(client.transact_with([], expiry(), transaction.clone()).await?)).await?;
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
