//! The view service: it decides who is primary and who is backup, and numbers its decisions.
//!
//! A server that says nothing may be dead, or only slow, and nobody can tell from outside. So the protocol
//! doesn't depend on a right guess. It depends on the numbers: whoever knows view 7 refuses to take part in
//! view 6.

use std::collections::BTreeSet;
use std::fmt;

use crate::net::Name;

/// An assignment of the roles of primary and backup. For each number there is one view only.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct View {
    /// Views are numbered 1, 2, 3. The number 0 means that a server knows no view yet.
    pub number: u64,
    /// The server that answers clients.
    pub primary: Name,
    /// The server that has the same data; none if no other server is alive.
    pub backup: Option<Name>,
}

/// The service. It is a single machine: if it dies, the servers go on, but no failover is possible.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ViewService {
    /// The current view.
    pub view: View,
    /// Whether the primary has acknowledged this view, which means that its backup has all data.
    pub acknowledged: bool,
    /// The servers that aren't silent, as far as the service knows.
    alive: BTreeSet<Name>,
}

impl ViewService {
    /// View 1 for new servers without data: the first is primary, the second its backup.
    pub fn new(servers: &[Name]) -> ViewService {
        let view = View { number: 1, primary: servers[0], backup: servers.get(1).copied() };
        ViewService { view, acknowledged: false, alive: servers.iter().copied().collect() }
    }

    /// A server says that it lives, and in which view it was last ready. It is told the current view.
    pub fn on_ping(&mut self, from: Name, ready: u64) -> View {
        self.alive.insert(from);
        self.acknowledged |= from == self.view.primary && ready == self.view.number;
        self.advance();
        self.view
    }

    /// A server has sent no ping for too long.
    pub fn on_silence(&mut self, server: Name) {
        self.alive.remove(server);
        self.advance();
    }

    /// Begins the next view if the primary or the backup is silent, or if there is no backup and a server is
    /// free.
    ///
    /// A silent backup is replaced at any time. A silent primary is replaced only if it has acknowledged this
    /// view, because only then its backup has all data. If the primary dies earlier, no next view can begin,
    /// even if some other server has all data. This dead end is known: to leave it, more than one machine has
    /// to remember what was decided, and that takes a consensus protocol.
    fn advance(&mut self) {
        let View { number, primary, backup } = self.view;
        let is_alive = |server: &Name| self.alive.contains(server);
        let successor = backup.filter(|_| self.acknowledged);
        let Some(next) = [Some(primary), successor].into_iter().flatten().find(is_alive) else { return };
        // The old backup stays if it can: it has the data already.
        let backups = backup.into_iter().chain(self.alive.iter().copied());
        let next_backup = backups.filter(is_alive).find(|server| *server != next);
        if (next, next_backup) != (primary, backup) {
            self.view = View { number: number + 1, primary: next, backup: next_backup };
            self.acknowledged = false;
        }
    }
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v{} primary={} backup={}", self.number, self.primary, self.backup.unwrap_or("none"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_primary_is_replaced_when_it_has_acknowledged_its_view() {
        let mut views = ViewService::new(&["n1", "n2", "n3"]);
        views.on_silence("n1");
        assert_eq!(views.view.number, 1);
        views.on_ping("n1", 1);
        views.on_silence("n1");
        assert_eq!(views.view, View { number: 2, primary: "n2", backup: Some("n3") });
    }

    #[test]
    fn a_backup_is_replaced_at_any_time() {
        let mut views = ViewService::new(&["n1", "n2", "n3"]);
        views.on_silence("n2");
        assert_eq!(views.view, View { number: 2, primary: "n1", backup: Some("n3") });
        views.on_silence("n3");
        assert_eq!(views.view, View { number: 3, primary: "n1", backup: None });
    }
}
