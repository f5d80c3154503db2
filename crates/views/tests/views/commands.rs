//! What the page draws when commands and faults follow each other closely.

use views::event::{Read, Request, What};
use views::picture::{Picture, View};
use views::world::World;

use crate::cluster::{BEGAN, Cluster};

const MS: u64 = 1000;

/// The picture after a `get` in group 2. `meanwhile` happens between its end and the report about its read.
fn after_a_read(meanwhile: impl FnOnce(&mut Cluster)) -> Picture {
    let mut cluster = Cluster::new(5, 3, 2);
    cluster.poll(900 * MS);
    cluster.ran(1000 * MS, "--consistency lease get color");
    meanwhile(&mut cluster);
    let read = Read { text: "get \"color\"".to_owned(), ..Read::default() };
    cluster.own(1100 * MS, "cluster", Some(2), What::Read(read));
    let mut world = World::new(BEGAN);
    cluster.merged().iter().for_each(|event| world.apply(event));
    world.picture(&View::default(), 3000 * MS)
}

/// The group in focus, and the first word of the drawing's description.
fn shown(picture: &Picture) -> (u32, Option<&str>) {
    (picture.focus.group, picture.life.as_ref().and_then(|life| life.text.split(' ').next()))
}

#[test]
fn a_read_is_drawn_if_no_later_command_has_a_drawing() {
    assert_eq!(shown(&after_a_read(|_| {})), (2, Some("get")));
    assert_eq!(shown(&after_a_read(|cluster| cluster.ran(1050 * MS, "status"))), (2, Some("get")));
}

#[test]
fn a_read_that_is_reported_late_leaves_the_next_command_on_the_stage() {
    for (line, verb) in [("put word get", "put"), ("txn -c 'incr word 1'", "txn")] {
        let picture = after_a_read(|cluster| {
            let request = Request {
                client: "feed0".repeat(6),
                sequence: 1,
                text: format!("{verb} \"word\""),
                step: None,
            };
            cluster.propose(1010 * MS, 1, vec![request]).expect("the group has a leader");
            cluster.ran(1050 * MS, line);
        });
        assert_eq!(shown(&picture), (1, Some(verb)));
    }
}

#[test]
fn a_kill_after_a_read_shows_the_group_that_lost_its_leader() {
    for killed in [1050 * MS, 1500 * MS] {
        let picture = after_a_read(|cluster| {
            // It leads group 1.
            cluster.kill(killed, 3);
            cluster.ran(2500 * MS, "status");
        });
        assert_eq!(shown(&picture), (1, None), "killed after {killed} µs");
    }
}
