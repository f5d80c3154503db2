//! Fetches the pages that a command has skipped, or that a commit copies.

use bytes::Bytes;
use redis_layout::keys::{Id, PageKey, page_key, pages_prefix};
use redis_layout::page::{self, Link};

use super::{Shortcuts, Stamp, View};
use crate::abort::Abort;
use crate::collection::DAMAGED;
use crate::reader::Reader;
use crate::user::User;
use crate::volume::Volume;

/// Maximum number of pages in a query.
const QUERY_PAGES_MAX: usize = 512;

pub(super) async fn fetch(view: &mut View) -> Result<(), Abort> {
    view.check_size()?;
    let missing = Vec::from_iter(view.pager.lock().take_missing());
    let user = view.user.clone();
    let keys = Vec::from_iter(missing.iter().map(|(key, _)| key));
    let mut reader = Reader::new(&user, &keys).at_most(QUERY_PAGES_MAX).with(view.consistency());
    let mut missing = missing.iter();
    while let Some(part) = reader.next().await? {
        for (state, (key, wanted)) in part.states.into_iter().zip(&mut missing) {
            if !state.is_some_and(|state| view.pager.lock().supply(key, wanted, state.value.into())) {
                return Err(explain_mismatch(view, key).await);
            }
        }
        view.check_size()?;
    }
    Ok(())
}

/// Reads the pages of the last links with one query, and replaces these links with those to their children.
pub(super) async fn read_linked(
    view: &View,
    (head, id): (&[u8], Id),
    links: &mut Vec<Link>,
) -> Result<Vec<(u64, Bytes)>, Abort> {
    let keys =
        Vec::from_iter(links.iter().rev().take(QUERY_PAGES_MAX).map(|link| page_key(head, id, link.number)));
    let Some(part) = Reader::new(&view.user, &keys).next().await? else { return Ok(Vec::new()) };
    let read = links.split_off(links.len() - part.keys.len());
    let mut pages = Vec::new();
    for ((link, key), state) in read.into_iter().rev().zip(part.keys).zip(part.states) {
        let value = state.map(|state| Bytes::from(state.value)).unwrap_or_default();
        let opened = page::open(value.clone()).filter(|(stamp, _)| *stamp == link.stamp);
        let Some(children) = opened.and_then(|(_, mut node)| page::take_links(&mut node)) else {
            return Err(explain_mismatch(view, key).await);
        };
        links.extend(children);
        pages.push((link.number, value));
    }
    Ok(pages)
}

/// Adds up the stored pages of a collection, without holding them.
pub(super) async fn measure(user: &User, head: &[u8], id: Id) -> Result<Volume, Abort> {
    let mut scan = user.client.scan(pages_prefix(head, id)).paged();
    let mut volume = Volume::default();
    while let Some(pages) = user.read(scan.next_page()).await? {
        let bytes = pages.iter().map(|page| page.key.len() + page.value.len()).sum();
        volume.add(Volume { keys: pages.len(), bytes });
    }
    Ok(volume)
}

/// A wrong page under an unchanged head stays wrong, so the round must not try again. But a shortcut may have led to it.
async fn explain_mismatch(view: &View, page: &[u8]) -> Abort {
    if view.shortcuts == Shortcuts::On {
        return Abort::Conflict;
    }
    let head = PageKey::parse(page).expect("the pager asks for pages").head;
    let earlier = view.fetched.get(head).map(|fetched| fetched.stamp);
    match Stamp::read(&view.user, &[head]).await {
        Ok(stamps) if earlier == Some(stamps[0]) => Abort::refused(DAMAGED),
        Ok(_) => Abort::Conflict,
        Err(abort) => abort,
    }
}
