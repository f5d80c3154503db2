//! Applies the events of a simulated cluster, and checks each picture.

use std::path::Path;

use views::event::{
    Confirmation, Detail, Event, Load, Map, Move, Outcome, Read, Replica, Request, Txn, What,
};
use views::picture::{Choice, Life, Picture, View};
use views::recording::{self, Head};
use views::states::{Colour, LightState, Shape};
use views::world::World;

use crate::cluster::{BEGAN, Cluster};
use crate::golden::check;

const MS: u64 = 1000;
const S: u64 = 1_000_000;

/// The pictures that a viewer sees, ten per second.
fn pictures(events: &[Event], view: &View, mut seen: impl FnMut(&Picture)) {
    let mut world = World::new(BEGAN);
    let mut next = 0;
    for event in events {
        while event.t > next {
            seen(&world.picture(view, next));
            next += 100 * MS;
        }
        world.apply(event);
    }
    seen(&world.picture(view, next));
}

/// Writes of four clients to random groups, polls and measurements, between two times in seconds.
fn run(cluster: &mut Cluster, seconds: std::ops::Range<u64>, writes_per_second: u64, groups: u32) {
    let mut free = [0; 4];
    let step = S / writes_per_second;
    for index in seconds.start * writes_per_second..seconds.end * writes_per_second {
        let client = cluster.random(4) as usize;
        let t = index * step + cluster.random(step);
        let group = cluster.random(u64::from(groups)) as u32 + 1;
        let name = format!("c{}", client + 1);
        let key = format!("demo/k{}", index % 9 + 1);
        if free[client] < t {
            free[client] = cluster.write(t, &name, &key, group).map_or(u64::MAX, |end| end + 10);
        }
    }
    for half in seconds.start * 2..seconds.end * 2 {
        cluster.poll(half * 500 * MS);
        cluster.load(half * 500 * MS, writes_per_second / 2, 900);
    }
}

/// The room that captions take in the page, in units of `x`: they are in the middle above their marks, but don't
/// leave the drawing.
fn captions_collide(life: &Life) -> Option<String> {
    for row in 0..life.rows.len() {
        let mut end = (f64::MIN, "");
        let mut marks: Vec<_> =
            life.marks.iter().filter(|mark| mark.row == row && !mark.text.is_empty()).collect();
        marks.sort_by(|a, b| a.x.total_cmp(&b.x));
        for mark in marks {
            let is_bold = ![Shape::Dot, Shape::Clock].contains(&mark.shape) || mark.colour == Colour::Client;
            let width = mark.text.chars().count() as f64 * if is_bold { 6.9 } else { 6.1 } / 43.0;
            let from = (mark.x - width / 2.0).min(life.width + 0.5 - width).max(-0.3);
            if from < end.0 {
                return Some(format!("{:?} and {:?} in {life:#?}", end.1, mark.text));
            }
            end = (from + width, &mark.text);
        }
    }
    None
}

fn assert_is_drawn_well(life: &Life) {
    assert_eq!(captions_collide(life), None);
    let took = life.ticks.last().map(|tick| format!(" {}", tick.text));
    assert!(took.is_none_or(|took| life.text.contains(&took)), "the ruler contradicts the text: {life:#?}");
    if let Some((_, adopted)) = life.text.split_once(" in slot ") {
        assert!(life.slots.iter().any(|slot| adopted.starts_with(&slot.to_string())), "{life:#?}");
    }
    let places =
        life.marks.iter().map(|mark| mark.x).chain(life.arrows.iter().flat_map(|a| [a.from.0, a.to.0]));
    assert!(places.into_iter().all(|x| (0.0..=life.width).contains(&x)), "{life:#?}");
    assert!(life.arrows.iter().all(|arrow| arrow.from.0 + 0.6 < arrow.to.0), "{life:#?}");
    assert!(life.disks.iter().chain(&life.outages).all(|span| span.from <= span.to && span.to <= life.width));
    assert!(life.marks.len() + life.arrows.len() < 80, "{life:#?}");
}

#[test]
fn healthy_writes_are_drawn_alike_and_nothing_is_broken() {
    let mut cluster = Cluster::new(3, 3, 2);
    run(&mut cluster, 0..10, 20, 2);
    let mut shown = Vec::new();
    pictures(&cluster.merged(), &View::default(), |picture| {
        assert!(picture.lights.iter().all(|light| light.state != LightState::Broken), "{:?}", picture.lights);
        if let Some(life) = &picture.life {
            assert_is_drawn_well(life);
            // A vote that arrives after the answer is left out.
            assert_eq!(life.marks.len(), 6, "{life:#?}");
            assert!((5..=6).contains(&life.arrows.len()), "{life:#?}");
            shown.push(life.id.clone());
        }
    });
    assert!(shown.len() > 80);
    shown.dedup();
    assert!(shown.len() <= 6, "a drawing stays for two seconds: {shown:?}");
}

#[test]
fn killed_leaders_leave_good_drawings_and_no_broken_property() {
    for seed in 0..6 {
        let mut cluster = Cluster::new(seed, 3, 2);
        let victim = cluster.random(3) as u32 + 1;
        let at = 3 * S + cluster.random(S);
        cluster.kill(at, victim);
        run(&mut cluster, 0..6, 20, 2);
        let events = cluster.merged();
        let mut slowest = 0;
        for group in [1, 2] {
            pictures(&events, &View { group: Some(group), life: Choice::Auto }, |picture| {
                let broken = picture.lights.iter().find(|light| light.state == LightState::Broken);
                assert_eq!(broken, None, "seed {seed}");
                picture.life.iter().for_each(assert_is_drawn_well);
                slowest = slowest.max(picture.lives.iter().map(|life| life.took_us).max().unwrap_or(0));
            });
        }
        // Each node leads one of the three groups, and one of them is the shardmaster's.
        assert!(!(1500..250 * MS).contains(&slowest), "seed {seed}: {slowest}");
    }
}

#[test]
fn a_write_is_shown_while_it_waits_and_with_its_election_for_a_while_after_a_fault() {
    let mut cluster = Cluster::new(5, 3, 1);
    // Node 3 leads group 1.
    cluster.kill(3 * S, 3);
    run(&mut cluster, 0..30, 20, 1);
    let mut shown: Vec<(u64, String)> = Vec::new();
    let mut waits = 0;
    pictures(&cluster.merged(), &View::default(), |picture| {
        let Some(life) = &picture.life else { return };
        waits += u32::from(life.text.contains("no answer for"));
        if shown.last().is_none_or(|(_, why)| *why != life.why) {
            shown.push((picture.t / S, life.why.clone()));
        }
    });
    let expected = [
        (0, "a recent write"),
        (3, "the slowest write since the last fault"),
        (3, "the failover after the last fault"),
        (23, "a recent write"),
    ];
    assert_eq!(shown, expected.map(|(t, why)| (t, why.to_owned())));
    assert!((1..=5).contains(&waits), "{waits}");
}

#[test]
fn a_command_shows_its_write_among_many_others() {
    let mut cluster = Cluster::new(5, 3, 1);
    // Another program writes at the same time.
    for (index, key) in (0..).zip(["x", "greeting", "y"]) {
        let text = format!("put \"{key}\" (5 B)");
        let request = Request { client: format!("feed{index}").repeat(6), sequence: 1, text, step: None };
        cluster.propose(3 * S + index * 5 * MS, 1, vec![request]).expect("the group has a leader");
    }
    cluster.ran(3 * S + 40 * MS, "put greeting hello");
    run(&mut cluster, 0..20, 20, 1);
    let mut shown = 0;
    pictures(&cluster.merged(), &View::default(), |picture| {
        let is_it = picture.life.as_ref().is_some_and(|life| life.text.contains("greeting"));
        shown += u32::from(is_it);
        assert_eq!(is_it, (3_040 * MS..13_040 * MS).contains(&picture.t), "{} ms", picture.t / MS);
    });
    assert!(shown > 90);
}

#[test]
fn memory_stays_the_same_for_ever() {
    let mut cluster = Cluster::new(5, 9, 6);
    for index in 0..6000 {
        let client = format!("c{}", index % 200);
        let group = index as u32 % 6 + 1;
        cluster.write(index * 5 * MS, &client, &format!("k{index}"), group);
        cluster.ran(index * 5 * MS, &format!("get k{index}"));
    }
    (0..60).for_each(|half| cluster.poll(half * 500 * MS));
    let events = cluster.merged();
    let mut world = World::new(BEGAN);
    let mut sizes = Vec::new();
    for half in events.chunks(events.len() / 2) {
        half.iter().for_each(|event| world.apply(event));
        sizes.push(format!("{world:?}").len());
    }
    assert!(sizes[1] < sizes[0] + sizes[0] / 20, "{sizes:?}");
}

#[test]
fn a_picture_of_a_large_cluster_can_be_sent_ten_times_a_second() {
    let mut cluster = Cluster::new(3, 30, 12);
    run(&mut cluster, 0..4, 60, 12);
    for index in 0..50 {
        cluster.ran(4 * S + index * MS, &format!("put key{index} {}", "x".repeat(1000)));
    }
    let mut events = cluster.merged();
    for event in &mut events {
        match &mut event.what {
            // After many moves, neighbouring shards have different owners.
            What::Map(map) => map.owners = (0..4096).map(|shard| (1, shard * 7 % 12 + 1)).collect(),
            What::Command { output, .. } => *output = "x".repeat(4000),
            _ => {}
        }
    }
    let mut bytes = 0;
    pictures(&events, &View::default(), |picture| {
        bytes = bytes.max(serde_json::to_string(picture).unwrap().len());
        assert!(picture.commands.last().is_none_or(|newest| newest.output.len() == 4000));
    });
    assert!((40_000..64_000).contains(&bytes), "{bytes}");
}

/// Events with extreme numbers and texts. A recording may come from anywhere.
fn strange(cluster: &mut Cluster) -> What {
    let numbers = [0, 1, 2, 7, 1 << 40, u64::MAX - 1, u64::MAX];
    let mut number = || numbers[cluster.random(7) as usize];
    let a = number();
    let b = number();
    let c = number();
    let text = ["", "s18446744073709551615", "txn \"", "txn c#1 try 1/2: shard 7 is done", "é\"ü"];
    let text = text[(a % 5) as usize].to_owned();
    let ballot = format!("b{b}.{}", c as u32);
    let kinds = ["Accepted", "Accept", "ChosenEnd", "Installed", "Chosen", "Prepare", "Promise", ""];
    let detail = Detail {
        kind: kinds[(b % 8) as usize].into(),
        b: Some(ballot.clone()),
        s: Some(c),
        text: text.clone(),
        ..Detail::default()
    };
    let client = "é".repeat((a % 9) as usize);
    let peer = format!("n{}", b as u32);
    let request = Request { client: client.clone(), sequence: b, text: text.clone(), step: None };
    match cluster.random(21) {
        0 => What::Sent { peer, detail, synced: true },
        1 => What::Got { peer, detail },
        2 => What::Lost { peer, detail },
        3 => What::Wrote { detail },
        4 => What::Timer { name: "Election".into() },
        5 => What::Proposed { requests: vec![request], more: a },
        6 => What::Role { role: "leader".into(), b: ballot },
        7 => What::Chosen { s: a, text },
        8 => What::Asked { node: peer, key: None, client, sequence: b, attempt: c as u32, text },
        9 => {
            let attempts = c as u32;
            let outcome = Outcome::Unknown;
            What::Answered { client, sequence: b, attempts, took_us: a, outcome, text }
        }
        10 => What::Node { up: a % 2 == 0, text },
        11 => What::Replica(Replica {
            generation: a % 3,
            role: "follower".into(),
            b: ballot,
            chosen: b,
            applied: a,
            compacted: c,
            from: a,
            slots: "vca-.é".into(),
            ..Replica::default()
        }),
        12 => What::Map(Map { config: a, owners: vec![(b as u32, c as u32)], change: text, groups: vec![] }),
        13 => What::Moving { shards: vec![Move { percent: a as u32, ..Move::default() }] },
        14 => What::Txns { txns: vec![Txn { since_ms: a, ..Txn::default() }] },
        15 => What::Command { line: format!("fault kill {a}"), output: text, exit: 0 },
        16 => What::Load(Load { period_us: a, writes: b, longest_us: c, errors: a, ..Load::default() }),
        17 => What::Sample { every: a },
        18 => What::Drained { nodes: vec![a as u32, b as u32] },
        19 => {
            let confirmations = vec![Confirmation { node: b as u32, got_us: c, back_us: a }];
            What::Read(Read { text, leader: Some(a as u32), took_us: b, confirmations, ..Read::default() })
        }
        _ => What::Clock { ahead_us: [i64::MIN, -1, 0, i64::MAX][(a % 4) as usize] },
    }
}

#[test]
fn any_recording_can_be_shown() {
    let mut random = Cluster::new(11, 3, 1);
    for _ in 0..30 {
        let mut world = World::new(random.random(2) * u64::MAX);
        let mut t = 0u64;
        for n in 1..=300 {
            t = t.saturating_add([0, 1, 1000, 500_000, 1 << 62][random.random(5) as usize]);
            let at = ["n1", "n2", "n4294967295", "c1", "cluster", "né"][random.random(6) as usize];
            let g = Some(random.random(3) as u32);
            let cause = Some(random.random(n));
            world.apply(&Event { n, t, at: at.into(), g, what: strange(&mut random), cause });
            if n % 10 == 0 {
                let picture = world.picture(&View { group: g, life: Choice::Auto }, t);
                assert!(!picture.sentence.lead.is_empty());
            }
        }
    }
}

/// A session as somebody might have it: writes, a leader that is killed and comes back, a move, a payment.
fn session() -> Vec<Event> {
    let mut cluster = Cluster::new(7, 3, 3);
    run(&mut cluster, 0..2, 6, 3);
    // Node 2 leads group 2, and dies before it has the votes for this write.
    cluster.kill(2 * S + 400, 2);
    cluster.write(2 * S, "c1", "demo/k7", 2).expect("the others have a majority");
    run(&mut cluster, 2..5, 6, 3);
    cluster.start(5 * S, 2);
    run(&mut cluster, 5..6, 6, 3);
    cluster.move_shard(6 * S, 82, 3).expect("all groups have leaders");
    cluster.pay(6 * S + 300 * MS, "c4").expect("all groups have leaders");
    run(&mut cluster, 7..8, 6, 3);
    cluster.merged()
}

#[test]
fn a_recorded_session_shows_its_events() {
    let head = Head { v: recording::VERSION, run: "5e55".into(), world: "live".into(), began_unix_us: BEGAN };
    let text = recording::write(&head, &session());
    check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/session.jsonl"), &text);
    let (_, events) = recording::read(text.as_bytes()).unwrap();
    let mut sentences: Vec<String> = Vec::new();
    let mut titles: Vec<String> = Vec::new();
    pictures(&events, &View::default(), |picture| {
        sentences.push(picture.sentence.lead.clone());
        titles.extend(picture.lives.iter().map(|life| life.title.clone()));
        picture.life.iter().for_each(assert_is_drawn_well);
    });
    sentences.dedup();
    assert_eq!(sentences, ["All is well.", "n2 is down.", "Group 2 has a new leader."]);
    for title in ["election b2.", "move of shard 82", "txn \"demo/ann\"", "put \"demo/k"] {
        assert!(titles.iter().any(|known| known.starts_with(title)), "{title}");
    }
}
