//! Describes the room that a refused commit needs, so that an evictor can tell whether it can make that room.

use std::collections::BTreeSet;

use client::GroupId;
use redis_layout::keys::page_key;

use super::changes::{Change, Value};
use super::{View, pages};
use crate::abort::Abort;
use crate::collection::Collection;
use crate::gateway::Volume;
use crate::pressure::Shortage;
use crate::reader::Reader;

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

    /// The limit that has refused the commit, if eviction can make room under it.
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        self.shortage.lock().clone()
    }

    /// Reads the values that the commit would replace, and compares their sizes. A stage needs more room than this.
    pub(crate) async fn measure_growth(&self) -> Result<Growth, Abort> {
        let mut before = Volume::default();
        let mut after = Volume { keys: 0, bytes: self.changes.messages.len() };
        let mut keys = Vec::new();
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
