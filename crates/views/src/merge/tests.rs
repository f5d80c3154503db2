//! Tests of the merger: order, causes, losses, gaps and clocks.

use super::*;
use crate::event::Detail;

const BEGAN: u64 = 1_000_000_000;

fn detail(kind: &str, slot: u64) -> Detail {
    Detail {
        kind: kind.into(),
        b: Some("b1.1".into()),
        s: Some(slot),
        text: String::new(),
        ..Detail::default()
    }
}

fn sent(to: u32, kind: &str, slot: u64) -> What {
    What::Sent { peer: format!("n{to}"), detail: detail(kind, slot), synced: false }
}

fn got(from: u32, kind: &str, slot: u64) -> What {
    What::Got { peer: format!("n{from}"), detail: detail(kind, slot) }
}

/// A merger and its events. Times are in µs since the beginning.
struct Merged {
    merger: Merger,
    events: Vec<Event>,
}

impl Merged {
    fn new() -> Merged {
        Merged { merger: Merger::new(BEGAN), events: Vec::new() }
    }

    /// An event that arrives when it happens.
    fn emit(&mut self, t: u64, node: u32, what: What) {
        self.emit_late(t, t, node, what);
    }

    fn emit_late(&mut self, arrives: u64, t: u64, node: u32, what: What) {
        self.merger.traced(BEGAN + arrives, node, BEGAN + t, 1, what);
    }

    fn take(&mut self, t: u64) {
        self.events.extend(self.merger.take(BEGAN + t));
    }

    /// The kind, the time and the cause of each event.
    fn lines(&self) -> Vec<String> {
        let name = |what: &What| match what {
            What::Sent { peer, detail, .. } => format!("-> {peer} {:?}", detail.s.unwrap()),
            What::Got { peer, detail } => format!("<- {peer} {:?}", detail.s.unwrap()),
            What::Lost { peer, detail } => format!("lost {peer} {:?}", detail.s.unwrap()),
            What::Gap { events } => format!("gap {events}"),
            What::Clock { ahead_us } => format!("clock {ahead_us}"),
            other => format!("{other:?}"),
        };
        let cause = |event: &Event| event.cause.map_or(String::new(), |cause| format!(" by {cause}"));
        let line = |event: &Event| format!("{} {} {}{}", event.t, event.at, name(&event.what), cause(event));
        self.events.iter().map(line).collect()
    }
}

#[test]
fn events_are_held_until_earlier_ones_have_arrived() {
    let mut merged = Merged::new();
    merged.emit_late(1000, 900, 2, got(1, "Accept", 1));
    merged.emit_late(1500, 800, 1, sent(2, "Accept", 1));
    merged.take(40_000);
    assert!(merged.events.is_empty());
    merged.take(60_000);
    assert_eq!(merged.lines(), ["800 n1 -> n2 1", "900 n2 <- n1 1 by 1"]);
    // Too late for its place: time doesn't run backwards.
    merged.emit_late(60_100, 5000, 1, sent(2, "Accept", 2));
    merged.take(200_000);
    assert_eq!(merged.events[2].t, 10_000);
    assert_eq!(merged.events.iter().map(|event| event.n).collect::<Vec<_>>(), [1, 2, 3]);
}

#[test]
fn a_message_that_was_overtaken_is_lost() {
    let mut merged = Merged::new();
    for slot in 1..=2 {
        merged.emit(slot * 100, 1, sent(2, "Accept", slot));
    }
    merged.emit(400, 2, got(1, "Accept", 2));
    merged.take(60_000);
    assert_eq!(merged.events.len(), 3, "it may still arrive");
    merged.take(200_000);
    assert_eq!(merged.lines()[3], "150000 n1 lost n2 1 by 1");
}

#[test]
fn a_message_without_a_successor_is_lost_after_two_seconds() {
    let mut merged = Merged::new();
    merged.emit(100, 1, sent(2, "Accept", 1));
    // The other stream of the link is independent.
    merged.emit(200, 1, sent(2, "Accepted", 1));
    merged.emit(300, 2, got(1, "Accepted", 1));
    merged.take(2_000_000);
    assert_eq!(merged.events.len(), 3);
    merged.take(2_100_000);
    assert_eq!(merged.lines()[3], "2050000 n1 lost n2 1 by 1");
}

#[test]
fn the_copy_that_arrived_is_the_one_that_took_as_long_as_others() {
    let mut merged = Merged::new();
    merged.emit(100, 1, sent(2, "Accept", 1));
    merged.emit(300, 2, got(1, "Accept", 1));
    merged.emit(1000, 1, sent(2, "Accept", 2));
    merged.emit(101_000, 1, sent(2, "Accept", 2));
    merged.emit(101_300, 2, got(1, "Accept", 2));
    merged.take(160_000);
    assert_eq!(merged.events[4].cause, Some(4), "the first copy was lost");
    // If the link has become slow, the older copy is the right one.
    let mut slow = Merged::new();
    slow.emit(0, 1, sent(2, "Accept", 1));
    slow.emit(120_000, 2, got(1, "Accept", 1));
    slow.emit(200_000, 1, sent(2, "Accept", 2));
    slow.emit(300_000, 1, sent(2, "Accept", 2));
    slow.emit(320_000, 2, got(1, "Accept", 2));
    slow.take(400_000);
    let last = slow.events.iter().rfind(|event| matches!(event.what, What::Got { .. })).unwrap();
    assert_eq!(last.cause, Some(3));
}

#[test]
fn a_message_may_arrive_twice() {
    let mut merged = Merged::new();
    merged.emit(100, 1, sent(2, "Accept", 1));
    merged.emit(300, 2, got(1, "Accept", 1));
    merged.emit(350, 2, got(1, "Accept", 1));
    merged.take(3_000_000);
    assert_eq!(merged.lines(), ["100 n1 -> n2 1", "300 n2 <- n1 1 by 1", "350 n2 <- n1 1 by 1"]);
}

#[test]
fn sampling_and_gaps_do_not_count_as_message_loss() {
    let mut merged = Merged::new();
    // The sample of n2 has every second slot, that of n1 all of them.
    merged.emit(500, 2, What::Sample { every: 2 });
    for slot in 1..=40 {
        let t = slot * 1000;
        merged.emit(t, 1, sent(2, "Accept", slot));
        if slot % 2 == 0 {
            merged.emit(t + 200, 2, got(1, "Accept", slot));
        }
    }
    merged.take(5_000_000);
    let lost = |merged: &Merged| merged.lines().iter().filter(|line| line.contains("lost")).count();
    assert_eq!(lost(&merged), 0);

    // It had fewer slots until shortly after the message arrived.
    let mut merged = Merged::new();
    merged.emit(100, 2, What::Sample { every: 4 });
    merged.emit(1000, 1, sent(2, "Accept", 2));
    merged.emit(1500, 2, What::Sample { every: 2 });
    merged.emit(2000, 1, sent(2, "Accept", 6));
    merged.take(5_000_000);
    assert_eq!(lost(&merged), 1, "only slot 6: {:?}", merged.lines());

    // Its events of a moment are missing.
    let mut merged = Merged::new();
    merged.emit(100, 1, sent(2, "Accept", 1));
    merged.emit(200, 2, What::Gap { events: 5 });
    merged.take(5_000_000);
    assert_eq!(merged.events.len(), 2);

    // It tells nothing, but it answers.
    let mut merged = Merged::new();
    merged.emit(100, 1, sent(2, "Accept", 1));
    merged.emit(300, 1, got(2, "Accepted", 1));
    merged.take(5_000_000);
    assert_eq!(merged.events.len(), 2);
}

#[test]
fn gaps_of_a_moment_are_one() {
    let mut merged = Merged::new();
    merged.emit(100, 1, What::Gap { events: 5 });
    merged.emit(200, 2, What::Gap { events: 1 });
    merged.emit(300, 1, What::Gap { events: 7 });
    merged.take(60_000);
    merged.emit(60_100, 1, What::Gap { events: 2 });
    merged.take(200_000);
    assert_eq!(merged.lines(), ["100 n1 gap 12", "200 n2 gap 1", "60100 n1 gap 2"]);
    assert_eq!(merged.events[0].g, None);
}

#[test]
fn too_many_events_become_a_gap() {
    let mut merged = Merged::new();
    for _ in 0..WAITING_MAX + 3 {
        merged.merger.own(BEGAN, "cluster", None, What::Unknown);
    }
    merged.take(60_000);
    assert_eq!(merged.events.len(), WAITING_MAX + 1);
    assert_eq!(merged.events[WAITING_MAX].what, What::Gap { events: 3 });
}

/// Two nodes that exchange messages, each on its way for 200 µs. `ahead` is the difference of the clock of n2.
fn exchange(ahead: i64) -> Merged {
    let mut merged = Merged::new();
    let n2 = |t: u64| (BEGAN + t).checked_add_signed(ahead).unwrap();
    for slot in 1..=50 {
        let t = slot * 10_000;
        let now = BEGAN + t;
        merged.merger.traced(now + 100, 1, now, 1, sent(2, "Accept", slot));
        merged.merger.traced(now + 300, 2, n2(t + 200), 1, got(1, "Accept", slot));
        merged.merger.traced(now + 400, 2, n2(t + 300), 1, sent(1, "Accepted", slot));
        merged.merger.traced(now + 600, 1, now + 500, 1, got(2, "Accepted", slot));
        merged.take(t + 1000);
    }
    merged.take(10_000_000);
    merged
}

#[test]
fn clocks_that_differ_are_corrected_and_reported() {
    for ahead in [0, 30_000, -30_000, 5_000_000, -5_000_000] {
        let merged = exchange(ahead);
        let clocks: Vec<i64> = merged
            .events
            .iter()
            .filter_map(|event| if let What::Clock { ahead_us } = event.what { Some(ahead_us) } else { None })
            .collect();
        match clocks.last() {
            None => assert_eq!(ahead, 0),
            Some(estimate) => assert!((estimate - ahead).abs() < 200, "{ahead} was estimated as {clocks:?}"),
        }
        // Once the clocks are known, each message arrives after it was sent, and at the right time.
        let late = merged.events.iter().filter(|event| event.t > 300_000);
        for event in late.filter(|event| matches!(event.what, What::Got { .. })) {
            let cause = event.cause.and_then(|cause| merged.events.iter().find(|sent| sent.n == cause));
            let transit = event.t - cause.expect("each message was sent").t;
            assert!((100..=300).contains(&transit), "{ahead}: {transit} µs");
        }
    }
}

#[test]
fn shuffled_late_and_doubled_lines_end_up_in_order() {
    // A small generator is enough here, and gives the same events each time.
    let mut seed = 17u64;
    let mut random = |below: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) % below
    };
    for _ in 0..50 {
        let mut arrivals: Vec<(u64, u64, u32, What)> = Vec::new();
        for slot in 1..=100 {
            let t = slot * 500;
            let mut emit = |at: u64, node, what| arrivals.push((at + random(40_000), at, node, what));
            emit(t, 1, sent(2, "Accept", slot));
            emit(t + 200, 2, got(1, "Accept", slot));
        }
        arrivals.extend(arrivals.iter().filter(|_| random(10) == 0).cloned().collect::<Vec<_>>());
        // The events of a node arrive in order, but not those of several nodes.
        let mut last = [0; 3];
        arrivals.sort_by_key(|(_, t, ..)| *t);
        for (arrives, _, node, _) in &mut arrivals {
            last[*node as usize] = (*arrives).max(last[*node as usize]);
            *arrives = last[*node as usize];
        }
        arrivals.sort_by_key(|(arrives, ..)| *arrives);
        let mut merged = Merged::new();
        for (arrives, t, node, what) in arrivals {
            merged.emit_late(arrives, t, node, what);
            merged.take(arrives);
        }
        merged.take(10_000_000);
        let events = &merged.events;
        assert!(events.windows(2).all(|pair| pair[0].t <= pair[1].t && pair[0].n + 1 == pair[1].n));
        for event in events.iter().filter(|event| matches!(event.what, What::Got { .. })) {
            let cause = event.cause.expect("each message was sent");
            let sent = &events[usize::try_from(cause).unwrap() - 1];
            assert!(cause < event.n);
            assert!(matches!(sent.what, What::Sent { .. }));
        }
    }
}

#[test]
fn a_late_trace_of_a_local_node_keeps_its_times() {
    let mut merger = Merger::new(1_000_000);
    merger.share_clock();
    merger.traced(1_900_000, 1, 1_000_100, 1, What::Timer { name: "Election".into() });
    let times: Vec<u64> = merger.take(3_000_000).iter().map(|event| event.t).collect();
    assert_eq!(times, [100]);
}
