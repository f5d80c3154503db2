//! Random scripts of shard moves: groups join and leave, shards move and are called back, clients write,
//! leaders die, clocks differ, and messages are lost, repeated and late. P8 and P9 are checked after every
//! step. When the faults are over, all must come to rest (P10), and late messages must change nothing.

use crate::prng::Prng;

/// Generates a step of a narrow script, in which two shards go back and forth between two groups while old
/// messages of their earlier moves arrive.
fn step(prng: &mut Prng) -> String {
    let shard = prng.below(2);
    let group = prng.below(2) + 1;
    match prng.below(20) {
        0..=3 => format!("move {shard} to {group}"),
        4..=9 => "round".to_string(),
        10..=12 => "copy".to_string(),
        13..=16 => "send".to_string(),
        17..=18 => format!("tick {}", prng.below(60)),
        _ => format!("behind g{group} {}", prng.below(150)),
    }
}

/// Generates a command. Some are refused where they appear. The script then continues.
fn draw(prng: &mut Prng, narrow: bool) -> String {
    if narrow && prng.chance(600) {
        return step(prng);
    }
    let mut one = |count: u64| prng.below(count);
    let places = if narrow { 2 } else { 4 };
    let shard = one(places);
    let group = one(places) + 1;
    let client = one(3) + 1;
    let key = format!("{shard}/{}", ["a", "b", "c"][one(3) as usize]);
    let place = [format!("g{group}"), "m".to_string()][usize::from(one(5) == 0)].clone();
    match one(45) {
        0..=5 => format!("append c{client} {key} x at g{group}"),
        6..=8 => format!("append c{client} {key} y"),
        9 => format!("delete c{client} {key}"),
        10 => format!("put c{client} {key} z"),
        11..=12 => format!("retry c{client} at g{group}"),
        13 => format!("retry c{client} #{}", one(20) + 1),
        14..=15 => format!("move {shard} to {group}"),
        16 => format!("join {group} 1 2 3"),
        17 => format!("leave {group}"),
        18 => format!("swap {shard} {}", one(4)),
        19 => ["pause moves", "resume moves"][one(2) as usize].to_string(),
        20 => format!("down {place}"),
        21..=22 => format!("up {place}"),
        23 => format!("leader {place} dies"),
        24 => format!("pause g{group}"),
        25 => format!("resume g{group}"),
        26..=28 => format!("tick {}", one(60)),
        29 => format!("behind g{group} {}", one(60)),
        30 => format!("drop first={}", one(3) + 1),
        31 => format!("copy first={}", one(3) + 1),
        32 => format!("hold {shard} first=1"),
        33 => "release".to_string(),
        34..=36 => format!("send {place}"),
        37..=39 => "send".to_string(),
        40..=41 => format!("deliver {shard}"),
        42..=43 => "deliver first=2".to_string(),
        _ => "round".to_string(),
    }
}

/// Runs the script of a seed.
///
/// # Errors
/// The first violation, with the commands that led to it.
pub fn run(seed: u64) -> Result<(), String> {
    run_with(seed, draw)
}

/// Like [`run`], but the shardmaster also suspends groups and starts further moves, at any moment.
///
/// # Errors
/// The same as for [`run`].
pub fn run_with_suspensions(seed: u64) -> Result<(), String> {
    run_with(seed, |prng, narrow| match prng.below(20) {
        0..=2 => format!("suspend g{}", prng.below(4) + 1),
        3 => "hurry 0 1 2 3".to_string(),
        4 => format!("move 0 1 2 3 to {}", prng.below(3) + 1),
        5 => format!("join {}", prng.below(4) + 1),
        6..=8 => "round".to_string(),
        _ => draw(prng, narrow),
    })
}

fn run_with(seed: u64, draw: impl Fn(&mut Prng, bool) -> String) -> Result<(), String> {
    let mut prng = Prng::new(seed);
    let ttl = prng.pick(&[100, 1_000]);
    let window = prng.pick(&[3, 100]);
    let sessions = prng.pick(&[2, 100]);
    let settings = format!("groups=2 ttl={ttl} window={window} sessions={sessions}");
    let mut commands = vec![format!("{} {settings}", super::cluster(&mut prng))];
    let narrow = prng.chance(500);
    commands.extend((0..super::STEPS).map(|_| draw(&mut prng, narrow)));
    commands.extend(super::calm().chain(["settle", "release", "settle"].map(String::from)));
    super::run(seed, &commands, "at rest").map(drop)
}
