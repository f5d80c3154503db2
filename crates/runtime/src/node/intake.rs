//! Takes the calls of clients, and decides for each whether a replica answers it at once, queues it or refuses it.

use std::collections::VecDeque;

use paxos::ids::{LogTime, MonotonicTime};
use paxos::rsm::concerns::NodeMachine;

use crate::node::api::{Call, Counters, Inbox, ReadConsistency, Refused, RefusedReason, Submitted};
use crate::node::calls::caller::Caller;
use crate::node::calls::queue::Queued;
use crate::node::calls::reads::PendingRead;
use crate::node::digests::Standing;
use crate::node::driver::Driver;
use crate::node::group_replica::GroupReplica;
use crate::node::{following, write_path};

/// The entrance for calls.
pub(super) struct Intake<S: NodeMachine> {
    /// The calls that wait for a comparison of state hashes, oldest first.
    delayed_calls: Vec<Submitted<S>>,
}

impl<S: NodeMachine> Intake<S> {
    pub(super) fn new() -> Self {
        Intake { delayed_calls: Vec::new() }
    }

    pub(super) fn has_delayed_calls(&self) -> bool {
        !self.delayed_calls.is_empty()
    }

    /// Takes the calls that have arrived since the last turn.
    pub(super) fn take_calls(&mut self, driver: &mut Driver<S>, inbox: &Inbox<S>) {
        let calls: VecDeque<Submitted<S>> = inbox.take_calls();
        // Prefetch the keys of all reads together, so that their cache misses overlap.
        for GroupReplica { instance, machine, .. } in driver.hosted.iter() {
            let calls = calls.iter().filter(|submitted| submitted.group == instance.0);
            machine.machine().prefetch(&mut calls.filter_map(|submitted| match &submitted.call {
                Call::Read { query, .. } => Some(query),
                Call::Write { .. } => None,
            }));
        }
        let now = driver.env().now();
        for call in calls {
            self.take_call(driver, call, now);
        }
    }

    /// Answers, queues or refuses one call.
    pub(super) fn take_call(&mut self, driver: &mut Driver<S>, submitted: Submitted<S>, now: MonotonicTime) {
        let Submitted { group, call, number, sink } = submitted;
        let caller = Caller { sink, number };
        let Some(index) = driver.hosted.index_of(group) else {
            // Before Genesis, a node can't know that a group doesn't exist. So it lets the caller try again.
            let starting = driver.storage.genesis.is_none();
            let reason = if starting { RefusedReason::NotLeader } else { RefusedReason::UnknownGroup };
            Counters::add(&driver.shared.counters.refused, 1);
            return caller.refuse(Refused::not_executed(reason, None), LogTime(0));
        };
        if !driver.hosted.is_voting() || driver.stop_deadline.is_some() {
            return driver.hosted.refuse(index, &caller, RefusedReason::Stopping);
        }
        if driver.hosted[index].is_outvoted() {
            return driver.hosted.refuse(index, &caller, RefusedReason::NotLeader);
        }
        // A leader that only prepares again still takes calls, which wait in its queues.
        let leads =
            driver.hosted[index].replica.leading().is_some() || driver.hosted[index].was_leading.is_some();
        if !leads && let Call::Read { query, consistency: ReadConsistency::Follower } = call {
            return following::take_read(
                &mut driver.hosted,
                &driver.options,
                index,
                PendingRead { query, caller },
                now,
            );
        }
        // Any replica may answer a stale read. All other calls need the leader.
        if !leads && !matches!(call, Call::Read { consistency: ReadConsistency::Stale, .. }) {
            return driver.hosted.refuse(index, &caller, RefusedReason::NotLeader);
        }
        // A state that is known to differ from another one may be the wrong one (P5, P7).
        match standing_for(&driver.hosted[index], &call) {
            Standing::Trusted => {}
            Standing::Doubted => return self.delay_call(driver, index, call, caller),
            Standing::Disputed => {
                return driver.hosted.refuse(index, &caller, RefusedReason::Disputed(group));
            }
        }
        match call {
            Call::Read { consistency: ReadConsistency::Stale, .. }
                if driver.hosted.delays_stale_read(index, now) =>
            {
                self.delay_call(driver, index, call, caller);
            }
            Call::Read { query, consistency: ReadConsistency::Stale } => {
                Counters::add(&driver.shared.counters.stale_reads, 1);
                driver.hosted[index].serve_stale(PendingRead { query, caller });
            }
            // While the lease holds, no other leader can acknowledge a write, so the local state is current. Without a
            // lease, the read waits for a round of heartbeats like a quorum read (P7).
            Call::Read { query, consistency: ReadConsistency::Lease } => {
                match driver.hosted[index].read_handler().serve_by_lease(PendingRead { query, caller }) {
                    Ok(()) => Counters::add(&driver.shared.counters.lease_reads, 1),
                    Err(read) => queue_read(driver, index, read),
                }
            }
            Call::Read { query, consistency: ReadConsistency::Quorum | ReadConsistency::Follower } => {
                queue_read(driver, index, PendingRead { query, caller });
            }
            Call::Write { id, request, sent_at, flags } => {
                write_path::take_write(driver, index, Queued { id, request, sent_at, flags, caller }, now);
            }
        }
    }

    fn delay_call(&mut self, driver: &mut Driver<S>, index: usize, call: Call<S>, caller: Caller<S>) {
        if self.delayed_calls.len() >= driver.options.bounds.queue_requests {
            return driver.hosted.refuse(index, &caller, RefusedReason::Busy);
        }
        let Caller { sink, number } = caller;
        let group = driver.hosted[index].instance.0;
        self.delayed_calls.push(Submitted { group, call, number, sink });
    }

    pub(super) fn take_delayed_calls(&mut self, driver: &mut Driver<S>, now: MonotonicTime) {
        for call in std::mem::take(&mut self.delayed_calls) {
            self.take_call(driver, call, now);
        }
    }
}

fn queue_read<S: NodeMachine>(driver: &mut Driver<S>, index: usize, read: PendingRead<S>) {
    if let Err(read) = driver.hosted[index].reads.push(read, driver.options.bounds.queue_requests) {
        driver.hosted.refuse(index, &read.caller, RefusedReason::Busy);
    }
}

/// The standing that applies to a call. A repair needs no trusted state, but gets no promise of a quorum read either.
fn standing_for<S: NodeMachine>(hosted: &GroupReplica<S>, call: &Call<S>) -> Standing {
    let is_for_repair = || match call {
        Call::Write { request, .. } => hosted.state().is_request_for_repair(request),
        Call::Read { query, consistency } => {
            matches!(consistency, ReadConsistency::Lease | ReadConsistency::Stale)
                && S::is_query_for_repair(query)
        }
    };
    if hosted.standing != Standing::Trusted && is_for_repair() { Standing::Trusted } else { hosted.standing }
}
