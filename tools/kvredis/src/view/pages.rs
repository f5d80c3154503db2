//! Fetches the pages that a command has skipped.

use client::ErrorKind;

use super::{Stamp, View};
use crate::abort::Abort;
use crate::collection::DAMAGED;
use crate::layout;

/// Maximum number of pages in a query. It falls while large elements make the answer too large.
const QUERY_PAGES_MAX: usize = 512;

pub(super) async fn fetch(view: &mut View) -> Result<(), Abort> {
    view.check_size()?;
    let missing = Vec::from_iter(view.pager.lock().take_missing());
    let user = view.user.clone();
    let mut rest = &missing[..];
    let mut count = QUERY_PAGES_MAX;
    while !rest.is_empty() {
        count = count.min(rest.len());
        let keys: Vec<_> = rest[..count].iter().map(|(key, _)| key).collect();
        let query = async {
            match user.client.read_keys(&keys, user.consistency).await {
                Err(error) if error.kind == ErrorKind::TooLarge && count > 1 => Ok(None),
                result => result.map(Some),
            }
        };
        let Some(read) = user.read(query).await? else {
            count /= 2;
            continue;
        };
        for ((key, wanted), state) in rest.iter().zip(read.states) {
            if !state.is_some_and(|state| view.pager.lock().supply(key, wanted, state.value.into())) {
                return Err(explain_mismatch(view, key).await);
            }
        }
        view.check_size()?;
        rest = &rest[count..];
    }
    Ok(())
}

/// A wrong page under an unchanged head stays wrong, so the round must not try again.
async fn explain_mismatch(view: &View, page: &[u8]) -> Abort {
    let (head, _) = layout::parse_page_key(page).expect("the pager asks for pages");
    let earlier = view.fetched.get(head).map(|fetched| fetched.stamp);
    match view.user.read_keys(&[head]).await {
        Ok(read) if earlier == Some(Stamp::of(read.states[0].as_ref())) => Abort::refused(DAMAGED),
        Ok(_) => Abort::Conflict,
        Err(abort) => abort,
    }
}
