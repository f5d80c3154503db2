//! Describes the room that a refused commit needs, so that an evictor can tell whether it can make that room.

use std::collections::BTreeSet;

use bytes::Bytes;
use client::GroupId;
use redis_layout::date;
use redis_layout::keys::page_key;

use super::changes::{Change, Expiry, Value};
use super::{View, pages};
use crate::abort::Abort;
use crate::collection::Collection;
use crate::layout;
use crate::pressure::Shortage;
use crate::reader::Reader;
use crate::volume::Volume;

/// The data that a commit adds to the store.
#[derive(Clone)]
pub(crate) struct Growth {
    pub(crate) volume: Volume,
    /// The groups of the written keys.
    pub(crate) groups: BTreeSet<GroupId>,
}

impl View {
    /// Converts the error of a write, and records the limit that has caused it.
    pub(super) fn on_write_error(&self, error: client::Error) -> Abort {
        *self.shortage.lock() = Shortage::of(&error);
        self.user.on_error(error)
    }

    /// Records that a stage has written these pages. It begins with none.
    pub(super) fn on_staged(&self, pages: &[(Vec<u8>, Bytes)]) {
        let mut staged = self.staged.lock();
        let staged = staged.get_or_insert_default();
        for (key, page) in pages {
            staged.add(pair(key, page));
        }
    }

    /// The pages that the commit has written ahead. They take room until a sweeper deletes them.
    pub(crate) fn staged(&self) -> Volume {
        self.staged.lock().unwrap_or_default()
    }

    /// The limit that has refused the commit, if eviction can make room under it.
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        self.shortage.lock().clone()
    }

    /// Reads the values that the commit would replace, and compares their sizes.
    pub(crate) async fn measure_growth(&self) -> Result<Growth, Abort> {
        let mut before = Volume::default();
        let mut after = Volume::default();
        let mut keys = Vec::new();
        let messages_key = layout::messages_key(&self.user.root);
        if !self.changes.messages.is_empty() {
            after.add(pair(&messages_key, &self.changes.messages));
            keys.push(&messages_key);
        }
        for (key, change) in &self.changes.by_key {
            match change {
                Change::Put(Value::Stored(stored), _) => after.add(pair(key, stored)),
                Change::Put(Value::Collection(collection), _) => {
                    self.measure_collection(collection, &mut before, &mut after).await?;
                }
                Change::Delete => {}
                Change::Expire(_) => continue,
            }
            keys.push(key);
        }
        let dated =
            self.changes.by_key.iter().filter(|(_, change)| matches!(change, Change::Put(_, Expiry::In(_))));
        let records = Vec::from_iter(dated.map(|(key, _)| self.user.dates.record_key(key)));
        for record in &records {
            after.add(pair(record, &date::encode(self.now_ms())));
            keys.push(record);
        }
        let mut reader = Reader::new(&self.user, &keys);
        while let Some(part) = reader.next().await? {
            for (key, state) in part.keys.iter().zip(&part.states) {
                before.add(state.as_ref().map(|state| pair(key, &state.value)).unwrap_or_default());
            }
        }
        let routing = self.user.client.routing().await;
        let groups = keys.iter().filter_map(|key| routing.locate(key)).map(|place| place.group).collect();
        Ok(Growth { volume: after.minus(before), groups })
    }

    async fn measure_collection(
        &self,
        collection: &Collection,
        before: &mut Volume,
        after: &mut Volume,
    ) -> Result<(), Abort> {
        let key = collection.key();
        let encoded = collection.encode();
        after.add(pair(key, &encoded.head));
        for (key, page) in &encoded.pages {
            after.add(pair(key, page));
        }
        if let Some((origin, id)) = &collection.origin {
            after.add(pages::measure(&self.user, origin, *id).await?);
        }
        // A stage needs room for both versions of its pages.
        if self.staged.lock().is_some() {
            return Ok(());
        }
        let freed = self.changes.freed_pages(key, collection.id());
        let freed = freed.map(|number| page_key(key, collection.id(), number));
        let pager = self.pager.lock();
        for page in encoded.pages.into_iter().map(|(key, _)| key).chain(freed) {
            let bytes = pager.stored_bytes(&page);
            before.add(Volume { keys: usize::from(bytes > 0), bytes });
        }
        Ok(())
    }
}

fn pair(key: &[u8], value: &[u8]) -> Volume {
    Volume { keys: 1, bytes: key.len() + value.len() }
}
