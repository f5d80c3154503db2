//! Tests of the sentence: which one comes first, and how it reads.

use super::*;
use crate::event::Move;
use crate::picture::Member;

const S: u64 = 1_000_000;

/// A healthy cluster of three nodes, to which each test adds its facts.
struct Cluster {
    nodes: Vec<Node>,
    groups: Vec<Group>,
    ring: Ring,
    minute: Minute,
    lights: Vec<Light>,
    stopped: Vec<(u32, OutageCause)>,
    failing: BTreeSet<u32>,
    unprobed: Vec<u32>,
    links: Option<&'static str>,
    leaderless: Option<u32>,
    change: Option<LeaderChange>,
    handed_over: Option<HandedOver>,
    waited_us: u64,
    keys: u64,
}

impl Cluster {
    fn new() -> Cluster {
        let members = (1..=3).map(|node| Member {
            node,
            mark: if node == 1 { MemberState::Leader } else { MemberState::Follower },
        });
        let members: Vec<Member> = members.collect();
        let group =
            |id| Group { id, leader: Some(1), members: members.clone(), serves: true, ..Group::default() };
        Cluster {
            nodes: (1..=3).map(|id| Node { id, up: true, ..Node::default() }).collect(),
            groups: (0..=2).map(group).collect(),
            ring: Ring::default(),
            minute: Minute { rate: 198.4, p99_us: 1900, ..Minute::default() },
            lights: Vec::new(),
            stopped: Vec::new(),
            failing: BTreeSet::new(),
            unprobed: Vec::new(),
            links: None,
            leaderless: None,
            change: None,
            handed_over: None,
            waited_us: 0,
            keys: 9,
        }
    }

    fn down(&mut self, node: u32) {
        self.nodes[node as usize - 1].up = false;
        for group in &mut self.groups {
            group.members[node as usize - 1].mark = MemberState::Down;
            group.serves =
                group.members.iter().filter(|member| member.mark != MemberState::Down).count() >= 2;
        }
    }

    /// The sentence and its button.
    fn says(&self) -> [String; 2] {
        let Sentence { tone, lead, text, next } = sentence(&Facts {
            t: 100 * S,
            nodes: &self.nodes,
            groups: &self.groups,
            ring: &self.ring,
            minute: &self.minute,
            lights: &self.lights,
            stopped: &self.stopped,
            failing: &self.failing,
            unprobed: &self.unprobed,
            links: self.links,
            leaderless: self.leaderless,
            change: self.change.as_ref(),
            handed_over: self.handed_over,
            waited_us: self.waited_us,
            keys: self.keys,
        });
        let next = next.map_or(String::new(), |next| format!("{}: {}", next.label, next.line));
        [format!("{tone}: {lead} {text}"), next]
    }
}

#[test]
fn each_sentence_is_followed_by_the_next_step() {
    // In the order from the least to the most important fact, so each one replaces the one before it.
    let mut cluster = Cluster::new();
    let rate = "198 writes per second on 3 nodes, 99 % within 1.9 ms.";
    let well = format!("calm: All is well. {rate} Each is done when 2 of 3 disks have it.");
    assert_eq!(cluster.says(), [well.as_str(), ""]);

    cluster.groups[2].behind = 4120;
    cluster.groups[2].members[2].mark = MemberState::Behind;
    let behind =
        "warning: n3 is behind. It is missing 4,120 slots of group 2 and is fetching them from the others.";
    assert_eq!(cluster.says(), [behind, "Show the nodes: status"]);

    let moving = Move { shard: 82, from: 1, to: 3, state: "copying".into(), percent: 62 };
    cluster.ring = Ring { moving: vec![moving], moving_count: 3, change: "join 3".into(), ..Ring::default() };
    let moves =
        "calm: 3 shards still have to move. Group 3 is copying shard 82 from group 1: 62 %. Reason: join 3.";
    assert_eq!(cluster.says(), [moves, "Show the moves: migration list"]);

    cluster.change = Some(LeaderChange { t: 96 * S, group: 1, node: 3, before: 1, surplus: None });
    cluster.waited_us = 318_000;
    let led = "n3 has led group 1 for 4 s. Writes waited up to 318 ms; none was lost, none ran twice.";
    let leader = format!("calm: Group 1 has a new leader. {led}");
    assert_eq!(cluster.says(), [leader.as_str(), ""]);

    cluster.links = Some("20 % lost");
    let lost = format!("warning: The network has faults: 20 % lost. {led}");
    assert_eq!(cluster.says(), [lost.as_str(), "Heal all links: fault heal"]);

    cluster.failing.insert(2);
    cluster.nodes[1].problem =
        "n2 is a voter with a different data directory; the cluster doesn't know this one".into();
    let failing = "warning: n2 doesn't vote: n2 is a voter with a different data directory; the cluster doesn't know this one.";
    assert_eq!(cluster.says(), [failing, "Show the nodes: status"]);

    cluster.down(1);
    assert_eq!(
        cluster.says(),
        [format!("warning: n1 doesn't answer. {led}"), "Show the nodes: status".into()]
    );
    cluster.stopped = vec![(1, OutageCause::Killed)];
    let start = "Start n1: fault start --node 1";
    assert_eq!(cluster.says(), [format!("warning: n1 is down. {led}"), start.into()]);

    cluster.down(2);
    cluster.groups.truncate(2);
    let text = "Their writes wait until most of their replicas work.";
    let stuck = format!("warning: The shardmaster and group 1 have no majority. {text}");
    assert_eq!(cluster.says(), [stuck, start.into()]);
    cluster.groups.remove(0);
    let text = "1 of 3 replicas works, and a write needs 2. Start one of the others.";
    assert_eq!(cluster.says(), [format!("warning: Group 1 has no majority. {text}"), start.into()]);

    cluster.lights = vec![Light {
        id: "P4",
        name: "Agreement",
        state: LightState::Broken,
        text: "At most one entry is chosen per slot.".into(),
    }];
    let broken = "broken: Agreement (P4) is broken. At most one entry is chosen per slot.";
    assert_eq!(cluster.says(), [broken, "Show the nodes: status"]);
}

#[test]
fn the_reason_of_a_handover_is_named() {
    let mut cluster = Cluster::new();
    cluster.change = Some(LeaderChange { t: 96 * S, group: 2, node: 3, before: 1, surplus: Some(3) });
    for (why, words) in [
        (HandedOver::Drained, "because it is drained"),
        (HandedOver::Stopped, "before it stopped"),
        (HandedOver::Asked, "on request"),
        (HandedOver::Uneven(3), "because it led 3 more groups"),
    ] {
        cluster.handed_over = Some(why);
        let text = format!("n3 has led group 2 for 4 s. n1 handed it over {words}.");
        assert_eq!(cluster.says()[0], format!("calm: Group 2 has a new leader. {text}"));
    }
    cluster.change = None;
    cluster.nodes[0].drained = true;
    let text = "calm: All is well. n1 is drained for maintenance. Still to be handed over: 3 groups.";
    assert_eq!(cluster.says(), [text, "Resume n1: node resume 1"]);
    cluster.groups.iter_mut().for_each(|group| group.leader = Some(2));
    let text = "calm: All is well. n1 is drained for maintenance. The other nodes lead all groups.";
    assert_eq!(cluster.says()[0], text);
}

#[test]
fn groups_that_can_spare_no_replica_are_named() {
    let mut cluster = Cluster::new();
    cluster.down(3);
    let text = "The shardmaster, group 1 and group 2 work, and stop if one more of their replicas fails.";
    assert_eq!(cluster.says()[0], format!("warning: n3 doesn't answer. {text}"));
    for group in &mut cluster.groups {
        group.members.extend((4..=5).map(|node| Member { node, mark: MemberState::Follower }));
    }
    assert_eq!(cluster.says()[0], "warning: n3 doesn't answer. All groups still have a majority.");
    cluster.stopped = vec![(3, OutageCause::Paused)];
    assert_eq!(cluster.says()[1], "Resume n3: fault resume --node 3");
    cluster.leaderless = Some(1);
    assert_eq!(cluster.says()[0], "warning: n3 is paused. Group 1 is electing a leader.");
}

#[test]
fn a_starting_cluster_shows_its_progress() {
    let mut cluster = Cluster::new();
    cluster.minute = Minute::default();
    assert_eq!(cluster.says()[0], "calm: All is well. 3 nodes, 9 keys.");
    cluster.keys = 0;
    let text = "calm: All is well. 3 nodes agree on every write. There are no keys yet.";
    assert_eq!(cluster.says(), [text, "Write a key: put greeting hello"]);
    cluster.leaderless = Some(1);
    assert_eq!(cluster.says()[0], "calm: Group 1 is electing a leader. Until then, its writes wait.");
    cluster.unprobed = vec![2, 3];
    assert_eq!(cluster.says()[0], "calm: Waiting for n2 and n3. The others have answered.");
    cluster.nodes.clear();
    assert_eq!(cluster.says()[0], "calm: Waiting for the nodes. None has answered yet.");
}
