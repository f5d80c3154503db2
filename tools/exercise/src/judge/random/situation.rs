//! Guesses the state of a protocol from the places where the clients' values occur. The guesses only steer the runs,
//! and never decide a verdict.

use crate::action::Selector;
use crate::json::{Json, digest};
use crate::world::World;

/// Whether two disks begin with different values.
pub(super) fn is_contested(world: &World) -> bool {
    first_values(world).windows(2).any(|pair| pair[0] != pair[1])
}

/// Whether some majority might come to another decision.
pub(super) fn is_fragile(world: &World) -> bool {
    is_contested(world) || first_values(world).len() <= world.tolerated_failures()
}

/// Returns the messages in transit that carry another value than the chosen one.
pub(super) fn rivals(world: &World) -> Vec<Selector> {
    let chosen = world.history.values()[0].as_str().unwrap_or_default().as_bytes();
    let is_rival = |index: &usize| {
        values([&world.network.packets[*index].message.body]).iter().any(|value| !chosen.contains(value))
    };
    (0..world.network.packets.len()).filter(is_rival).map(|index| world.network.selector(index)).collect()
}

fn first_values(world: &World) -> Vec<u8> {
    world.nodes.iter().filter_map(|node| values([&node.disk]).first().copied()).collect()
}

/// Returns a digest that doesn't depend on the order of the nodes.
pub(super) fn situation(world: &World) -> u64 {
    let disks = world.nodes.iter().map(|node| digest(0, values([&node.disk])));
    let messages = world.network.packets.iter().map(|packet| &packet.message);
    let between_nodes =
        messages.filter(|message| [message.from, message.to].iter().all(|end| world.names().contains(end)));
    let mut in_transit = values(between_nodes.map(|message| &message.body));
    let stored = values(world.nodes.iter().map(|node| &node.disk));
    in_transit.retain(|value| !stored.contains(value));
    let result = world.history.values()[0].as_str().unwrap_or_default();
    digest(digest(disks.fold(0, u64::wrapping_add), result), in_transit)
}

/// Returns the values of the first three calls, in the order in which they occur.
fn values<'a>(texts: impl IntoIterator<Item = &'a Json>) -> Vec<u8> {
    let mut values = Vec::new();
    for bytes in texts.into_iter().flat_map(|json| json.text.as_bytes().windows(3)) {
        if let [b'"', value @ b'a'..=b'c', b'"'] = *bytes
            && !values.contains(&value)
        {
            values.push(value);
        }
    }
    values
}
