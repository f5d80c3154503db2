//! The network: the set of all messages ever sent. Each of them may arrive at any time, repeatedly, or never,
//! so loss, duplication and reordering need no actions of their own.

use std::sync::Arc;

use crate::hashed::{Hashed, Shared};
use crate::memo::Memo;

/// The messages ever sent, ascending by hash. The hash of a network doesn't depend on the order in which they
/// were sent.
pub type Network<M> = Hashed<Vec<Shared<M>>>;

impl<M> Network<M> {
    /// Whether a message was ever sent.
    pub fn has(&self, message: &Shared<M>) -> bool {
        self.binary_search_by_key(&message.hash, |sent| sent.hash).is_ok()
    }
}

/// All networks of a search. States with equal networks share them.
#[derive(Debug)]
pub struct Networks<M>(Memo<Arc<Network<M>>>);

impl<M> Default for Networks<M> {
    fn default() -> Self {
        Networks(Memo::default())
    }
}

impl<M> Networks<M> {
    /// Takes messages out of the network. States that differ only in these become one.
    pub fn lose(&self, network: &Arc<Network<M>>, is_lost: impl Fn(&M) -> bool) -> Arc<Network<M>> {
        let kept = || network.iter().filter(|message| !is_lost(message));
        let hash = kept().fold(0_u64, |hash, message| hash.wrapping_add(message.hash));
        if hash == network.hash { network.clone() } else { self.0.share(hash, || kept().cloned().collect()) }
    }

    /// Sends messages, some of which may have been sent before.
    pub fn send<'a>(
        &self,
        network: &Arc<Network<M>>,
        messages: impl IntoIterator<Item = &'a Shared<M>>,
    ) -> Arc<Network<M>>
    where
        M: 'a,
    {
        let mut new: Vec<&Shared<M>> = messages.into_iter().filter(|message| !network.has(message)).collect();
        if new.is_empty() {
            return network.clone();
        }
        new.sort_unstable_by_key(|message| message.hash);
        new.dedup();
        let hash = new.iter().fold(network.hash, |hash, message| hash.wrapping_add(message.hash));
        self.0.share(hash, || {
            let mut all: Vec<Shared<M>> = network.iter().chain(new).cloned().collect();
            all.sort_unstable_by_key(|message| message.hash);
            all
        })
    }
}
