//! With `--redeliver`, a blocking pop stores a copy of its element, in the same transaction.
//!
//! The gateway deletes this *receipt* when its client has had the element. If either dies before that, a sweeper
//! finds the receipt and returns the element to its list.

use std::time::Duration;

use bytes::{Buf, Bytes};
use redis_layout::keys::{Id, page_key};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::abort::Abort;
use crate::layout::{self, Kind};
use crate::resp::Reply;
use crate::user::User;
use crate::view::{Expiry, Stop, Value, View};

/// Time in which a client records its element elsewhere, unless it sends another command first.
const HOLD: Duration = Duration::from_secs(5);
/// Minimum age of a receipt whose gateway counts as dead.
pub(crate) const ABANDONED_AFTER: Duration = Duration::from_secs(10);
/// The version of a receipt's value.
const FORMAT: u8 = 1;

/// The receipt of an element that was sent to a client. Dropping it in time leaves it to the sweepers.
pub(crate) struct Receipt(oneshot::Sender<()>);

impl Receipt {
    /// Returns `None` unless the reply is that of a successful pop.
    pub(crate) fn of_reply(user: &User, database: u8, reply: &Reply, number: u64) -> Option<Receipt> {
        let Reply::Array(parts) = reply else { return None };
        let list = user.key(database, &parts.first()?.clone().into_bulk()?);
        let key = page_key(&list, Id::RECEIPT, number);
        let client = user.client.clone();
        let (sender, confirmation) = oneshot::channel();
        tokio::spawn(async move {
            if let Ok(Err(_dropped)) = timeout(HOLD, confirmation).await {
                return;
            }
            if let Err(error) = client.delete(&key).await {
                tracing::warn!("an element may be delivered again: {error}");
            }
        });
        Some(Receipt(sender))
    }

    pub(crate) fn confirm(self) {
        let _expired = self.0.send(());
    }

    pub(crate) fn has_expired(&self) -> bool {
        self.0.is_closed()
    }
}

/// Does nothing unless the running job asks for a receipt.
pub(crate) fn write(view: &mut View, name: &[u8], was_last: bool, element: &[u8]) -> Result<(), Abort> {
    let Some(number) = view.attempt.receipt else { return Ok(()) };
    let key = page_key(&view.key(name), Id::RECEIPT, number);
    view.put(key, [&[FORMAT, was_last.into()], element].concat().into(), Expiry::Never)
}

/// A command for sweepers. Its arguments are the name of the list, and the key of the receipt.
pub(crate) fn redeliver(view: &mut View, args: &[Bytes]) -> Result<Reply, Stop> {
    let Some(Value::Stored(mut element)) = view.get(&args[1])? else { return Ok(Reply::Null) };
    let (Ok(FORMAT), Ok(was_last)) = (element.try_get_u8(), element.try_get_u8()) else {
        return Err(layout::UNKNOWN_FORMAT.into());
    };
    // A value of another type would have replaced the element too.
    if view.kind(&args[0])?.is_none_or(|kind| kind == Kind::List) {
        let mut list = view.open(&args[0], Kind::List)?;
        list.items.insert(if was_last == 0 { 0 } else { list.len() }, element);
        view.save(list)?;
    }
    view.delete(args[1].to_vec())?;
    Ok(Reply::ok())
}
