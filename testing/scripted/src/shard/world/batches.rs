//! The batches of a world that aren't one request or message: several requests at once, the entry that turns bundles on,
//! and the empty batch of a leader whose timer fires.

use kvstore::command::Request;
use kvstore::entry::GroupCommand;
use paxos::ids::LogTime;
use paxos::rsm::state_machine::RequestId;
use shardmaster::ids::GroupRef;

use super::World;
use crate::shard::trace::Fact;
use crate::shard::{text, view};

impl World {
    /// Runs `send`. The requests that it sends to one group arrive in one batch.
    pub(in crate::shard) fn gather(
        &mut self,
        send: impl FnOnce(&mut World) -> Result<(), String>,
    ) -> Result<(), String> {
        self.gathered = Some(Vec::new());
        let sent = send(self);
        let mut gathered = self.gathered.take().unwrap_or_default();
        while let Some(&(at, _)) = gathered.first() {
            let requests = gathered.extract_if(.., |(to, _)| *to == at).map(|(_, request)| request);
            self.apply_requests(at, &requests.collect::<Vec<_>>());
        }
        sent
    }

    fn apply_requests(&mut self, at: GroupRef, requests: &[Request]) {
        let Some(slot) = self.groups.get(&at).map(|group| group.end) else { return };
        let before = self.view(at);
        let replies = self.apply(at, &requests.iter().map(paxos::codec::encode).collect::<Vec<_>>());
        for request in requests {
            let id = RequestId { client: request.client, sequence: request.sequence };
            let from = text::client(request.client);
            let what = self.words_of(request);
            self.note(Fact::Requested.line(format!("{} {slot} <- {from} {what}", text::group(at))));
            if replies.iter().all(|(answered, _)| *answered != id) {
                self.note(Fact::Waits.line("  waits"));
            }
            self.clients.wait(at, id);
        }
        self.answer_clients(at, replies, None);
        self.lines.extend(view::stepped(&before, &self.view(at)));
        self.act(at);
        self.check();
    }

    /// The leader of a group logs the entry that turns bundles on.
    pub(in crate::shard) fn start_bundles(&mut self, at: GroupRef) {
        let Some(group) = self.groups.get(&at) else { return };
        let name = text::group(at);
        if !group.up {
            let ordered = Fact::Ordered("StartBundles".to_string());
            return self.note(ordered.line(format!("{name} <- StartBundles: down")));
        }
        self.note(format!("{name} {} <- StartBundles", group.end));
        let before = self.view(at);
        self.log(at, GroupCommand::StartBundles);
        self.lines.extend(view::stepped(&before, &self.view(at)));
        self.act(at);
        self.check();
    }

    /// The leader of a group proposes an empty batch. The trace shows it only if it has an effect.
    pub(super) fn wake(&mut self, at: GroupRef) {
        let before = self.view(at);
        let now_ms = self.clock_ms;
        let Some(group) = self.groups.get_mut(&at) else { return };
        let heading = format!("{} {}", text::group(at), group.end);
        let keys = group.store.keys();
        let was_closed = group.store.is_closed();
        let batch = group.batch_of(&[], LogTime(now_ms.saturating_sub(group.behind_ms)), now_ms);
        let replies = group.apply(batch);
        let has_opened = was_closed && !group.store.is_closed();
        let expired = keys.saturating_sub(group.store.keys());
        let changes = view::stepped(&before, &self.view(at));
        let ends_waiting = !replies.is_empty() || !changes.is_empty();

        if expired > 0 {
            self.note(Fact::KeysExpired.line(format!("{heading}: {expired} expired at {now_ms}")));
        }
        if has_opened {
            self.note(format!("{heading}: opens by itself at {now_ms}"));
        } else if ends_waiting {
            self.note(Fact::WaitIsOver.line(format!("{heading}: a wait is over at {now_ms}")));
        }
        self.answer_clients(at, replies, None);
        self.lines.extend(changes);
        if has_opened || ends_waiting {
            self.act(at);
        }
        self.check();
    }
}
