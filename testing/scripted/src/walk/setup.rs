//! Draws the group with which runs begin: its members, its clocks, and limits that a few entries reach.

use crate::prng::Prng;

/// The values of the limits. An entry has one or three bytes.
const LIMITS: [(&str, &[u64]); 7] = [
    ("window_slots", &[1, 2, 3, 3]),
    ("window_bytes", &[2, 100, 100]),
    ("accept_ahead_slots", &[3, 4, 16]),
    ("chunk_bytes", &[1, 2, 100]),
    ("chunk_slots", &[1, 2, 16]),
    ("keep_bytes_min", &[0]),
    ("keep_bytes_max", &[0, 2, 4, 100, 100]),
];

/// The error of a wrong clock. It is large, so that a lease without a margin is noticed.
const DRIFT_PPM: i64 = 200_000;

/// Returns the first commands of a script. With `is_specified`, its group is compared with the specification.
pub(super) fn draw(prng: &mut Prng, is_specified: bool) -> Vec<String> {
    let nodes = *prng.pick(&[3, 4, 5]);
    let voters = nodes - prng.pick(&[0, 0, 0, 1, 1, 2]);
    let standbys = prng.between(0, nodes - voters);
    let mut words = vec![format!("cluster nodes={nodes} voters={voters} standbys={standbys}")];
    for (name, values) in LIMITS {
        words.push(format!("{name}={}", prng.pick(values)));
    }
    words.push(prng.pick(&["leases=true", "leases=true", "leases=false", "pre_vote=false"]).to_string());
    words.push(format!("drift_ppm={DRIFT_PPM}"));
    if is_specified {
        words.push("specification=checked".to_string());
    }
    let mut commands = vec![words.join(" ")];
    for node in 1..=voters + standbys {
        commands.push(format!("drift n{node} {}", prng.pick(&[-DRIFT_PPM, DRIFT_PPM])));
    }
    commands
}
