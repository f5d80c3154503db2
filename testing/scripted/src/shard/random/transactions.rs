//! Random scripts of transactions over shards that move. There are transfers between accounts, reads of the
//! whole bank, lists that transactions append to, swaps in opposite directions, and requests on single keys.
//! Some arrive in one batch, and form bundles.
//! Leaders die, groups lose their majority, and messages are lost, repeated, late or misdirected. P7, P8 and
//! P9 are checked after every step. When the faults are over, everything is answered and nothing is locked
//! (P10).

use crate::prng::Prng;

const SHARDS: u64 = 4;
/// Share of the scripts whose groups turn bundles on only in the middle, each at its own time, as real groups do.
const UPGRADES_PER_MILLE: u64 = 200;
/// Reads all accounts. There is one in each shard, and their sum is always 0.
const BANK: &str = "get 0/a, get 1/a, get 2/a, get 3/a";

/// Generates a request or a read.
fn ask(prng: &mut Prng) -> String {
    let one = prng.below(SHARDS);
    let two = prng.below(SHARDS);
    let three = prng.below(SHARDS);
    let client = prng.below(4) + 1;
    let amount = prng.below(9) + 1;
    match prng.below(20) {
        0..=2 => format!("txn c{client}: incr {one}/a -{amount}, incr {two}/a {amount}"),
        3..=4 => format!(
            "txn c{client}: incr {one}/a -{amount}, incr {two}/a {amount}, incr {three}/a -1, incr {one}/a 1"
        ),
        5..=6 => format!("txn c{client}: {BANK}"),
        7..=8 => format!("txn c{client}: append {one}/l {amount}, append {two}/m {amount}, get {one}/l"),
        9..=10 => format!("txn c{client}: swap {one}/s {two}/s"),
        11 => format!("txn c{client}: swap {two}/s {one}/s, delete {two}/d"),
        12 => format!(
            "txn c{client}: if {one}/s present, {two}/l != v3 then put {two}/s {amount} else put {one}/s {amount}, copy {two}/d {one}/s"
        ),
        13 => format!("txn c{client}: cas {one}/s {amount} x, delete {two}/l"),
        14 => format!("txn c{client}: incr {one}/s 1, incr {two}/a 0"),
        15 => format!("incr c{client} {one}/a 0"),
        16 => format!("append c{client} {one}/l {amount}"),
        17 => format!("put c{client} {one}/s {amount}"),
        18 => format!("get {one}/a"),
        _ => format!("scan {one}"),
    }
}

/// Generates requests that arrive together. The transactions among them that have one coordinator form a bundle.
fn batch(prng: &mut Prng) -> String {
    let count = prng.between(2, 5);
    let mut requests: Vec<String> = (0..count).map(|_| ask(prng)).collect();
    requests.retain(|request| !request.starts_with("get") && !request.starts_with("scan"));
    requests.push(format!("retry c{}", prng.below(4) + 1));
    format!("batch {}", requests.join("; "))
}

/// Generates a single step of a transaction. In scripts of such steps few messages are repeated, so that a
/// lost or misdirected one matters.
fn step(prng: &mut Prng) -> String {
    let shard = prng.below(SHARDS);
    let group = prng.below(3) + 1;
    match prng.below(10) {
        0..=1 => format!("redirect Decide to g{group}"),
        2 => format!("drop Decide {shard}"),
        3 => format!("send g{group}"),
        4 => "deliver Ask".to_string(),
        5 => "deliver Decided".to_string(),
        6 => "deliver Granted".to_string(),
        7 => format!("deliver Decide {shard}"),
        8 => "deliver Done".to_string(),
        _ => "deliver Prepare".to_string(),
    }
}

/// Generates a command. Some are refused where they appear. The script then continues.
fn draw(prng: &mut Prng, terse: bool) -> String {
    if terse && prng.chance(400) {
        return step(prng);
    }
    let shard = prng.below(SHARDS);
    let group = prng.below(4) + 1;
    let client = prng.below(4) + 1;
    let place = if prng.chance(200) { "m".to_string() } else { format!("g{group}") };
    let first = prng.below(3) + 1;
    match prng.below(60) {
        0..=10 => ask(prng),
        11..=13 => batch(prng),
        14..=15 => format!("retry c{client} at g{group}"),
        16..=17 => format!("retry c{client}"),
        18 => format!("retry c{client} #{}", first),
        19 => format!("give up c{client}"),
        20..=22 => format!("move {shard} to {group}"),
        23 => format!("join {group} 1 2 3"),
        24 => format!("leave {group}"),
        25 => format!("down {place}"),
        26..=27 => format!("up {place}"),
        28..=29 => format!("leader {place} dies"),
        30 => format!("pause g{group}"),
        31 => format!("resume g{group}"),
        32 => match prng.below(3) {
            0 => format!("behind g{group} {}", prng.below(40)),
            _ => format!("tick {}", prng.below(80)),
        },
        33 => format!("drop first={first}"),
        34 => format!("drop {} {shard}", prng.pick(&["Prepare", "Granted", "Decide", "Done"])),
        35..=36 => format!("copy first={first}"),
        37 => format!("hold {shard} {}", prng.pick(&["first=1", "Prepare", "Decide"])),
        38 => "release".to_string(),
        39 => format!("redirect first={first} to g{group}"),
        40 => format!("redirect {} to g{group}", prng.pick(&["Prepare", "Decide", "Ask"])),
        41 => format!("{} g{group}", prng.pick(&["expire", "forget"])),
        42..=43 => format!("send {place}"),
        44..=45 => if terse { "deliver" } else { "send" }.to_string(),
        46..=48 => format!("deliver {shard}"),
        49..=50 => format!("deliver c{client}"),
        51..=55 => format!("deliver first={first}"),
        _ if terse => "deliver".to_string(),
        _ => "round".to_string(),
    }
}

/// Generates the commands of a seed.
pub fn script(seed: u64) -> Vec<String> {
    let mut prng = Prng::new(seed);
    let ttl = *prng.pick(&[150, 100_000]);
    let txns = *prng.pick(&[2, 100]);
    let parked = *prng.pick(&[1, 100]);
    let mut commands = vec![format!(
        "{} groups={} ttl={ttl} ahead=100 txns={txns} parked={parked}",
        super::cluster(&mut prng),
        prng.between(2, 3)
    )];
    let terse = prng.chance(500);
    commands.extend((0..super::STEPS).map(|_| draw(&mut prng, terse)));
    if prng.chance(UPGRADES_PER_MILLE) {
        commands[0].push_str(" bundles=false");
        for group in 1..=4 {
            let place = prng.between(1, super::STEPS) as usize;
            commands.insert(place, format!("bundles g{group}"));
        }
    }
    commands.extend(super::calm().chain(["release", "finish"].map(String::from)));
    commands.extend([format!("txn c9: {BANK}"), "finish".to_string()]);
    commands
}

/// Runs the script of a seed. Returns the number of transactions that ran.
///
/// # Errors
/// The first violation, with the commands that led to it.
pub fn run(seed: u64) -> Result<usize, String> {
    let lines = super::run(seed, &script(seed), "all is answered")?;
    let ran = lines.iter().filter(|line| line.contains(" ran ")).count();
    let bank = lines.iter().rev().find(|line| line.contains(" c9 ") && line.contains(" ran then "));
    let amounts = bank.and_then(|line| line.split_once('[')).map_or("", |(_, rest)| rest);
    let amounts = amounts.trim_end_matches(']').split(", ").filter_map(|value| value.split(' ').next());
    let sum: i64 = amounts.filter_map(|amount| amount.parse::<i64>().ok()).sum();
    if bank.is_none() || sum != 0 {
        return Err(format!("seed {seed}: P7: the bank holds {bank:?}"));
    }
    Ok(ran)
}
