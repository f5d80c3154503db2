//! The language of the golden files.

use views::event::{Detail, Outcome, Replica, Request, What};
use views::merge::Merger;
use views::picture::{Choice, View};
use views::states::{LightState, MessageKind};
use views::world::World;

use crate::drawing;

/// 2026-12-21 12:00:00 UTC, when all scripts begin.
const BEGAN: u64 = 1_797_854_400_000_000;

/// A script that runs.
pub(crate) struct Script {
    merger: Merger,
    world: World,
    /// The latest time so far, in µs since the beginning.
    now: u64,
    view: View,
}

impl Default for Script {
    fn default() -> Script {
        let merger = Merger::new(BEGAN);
        let world = World::new(BEGAN);
        Script { merger, world, now: 0, view: View::default() }
    }
}

/// The id of a client in the events: `c1` becomes 16 bytes in hexadecimal digits.
fn client_id(name: &str) -> String {
    format!("{:08x}{:024x}", 0xc0de_0000u32 + name[1..].parse::<u32>().unwrap_or(0), 0)
}

impl Script {
    /// Runs a line and returns its output.
    pub(crate) fn run(&mut self, line: &str) -> Vec<String> {
        let is_time = line.starts_with(|c: char| c.is_ascii_digit());
        let result = if is_time { self.event(line).map(|()| Vec::new()) } else { self.command(line) };
        result.unwrap_or_else(|| vec![format!("error: {line}")])
    }

    /// `12.3 g1 n2 -> n1 Accept b1.2 s1 put "k" (5 B)`: the time in ms, where it happened, and what.
    fn event(&mut self, line: &str) -> Option<()> {
        let (time, rest) = line.split_once(' ')?;
        let t = (time.parse::<f64>().ok()? * 1000.0).round() as u64;
        self.now = self.now.max(t);
        let now = BEGAN + t;
        let (place, rest) = rest.split_once(' ')?;
        if let Some(group) = place.strip_prefix('g') {
            let (node, rest) = rest.split_once(' ')?;
            if node == "cluster" {
                self.merger.own(now, node, group.parse().ok(), serde_json::from_str(rest).ok()?);
                return Some(());
            }
            let group = group.parse().ok()?;
            let node = node.strip_prefix('n')?.parse().ok()?;
            if let Some(numbers) = rest.strip_prefix("replica ") {
                self.merger.own(now, &format!("n{node}"), Some(group), What::Replica(replica(numbers)?));
            } else {
                self.merger.traced(now, node, now, group, traced(rest)?);
            }
            return Some(());
        }
        if place.starts_with('c') && place != "cluster" {
            self.merger.own(now, place, None, of_client(place, rest)?);
            return Some(());
        }
        // Everything else is JSON, as in a recording.
        let what = match rest.split_once(' ') {
            Some(("ran", line)) => What::Command { line: line.into(), output: String::new(), exit: 0 },
            _ => serde_json::from_str(rest).ok()?,
        };
        self.merger.own(now, place, None, what);
        Some(())
    }

    fn command(&mut self, line: &str) -> Option<Vec<String>> {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        if let Some(group) = rest.strip_prefix('g') {
            self.view.group = group.parse().ok();
        }
        self.view.life = match rest {
            "" => Choice::Auto,
            _ if rest.starts_with('g') => Choice::Auto,
            id => Choice::Id(id.into()),
        };
        match verb {
            // Lets time pass, in ms.
            "wait" => {
                self.now += (rest.parse::<f64>().ok()? * 1000.0) as u64;
                self.settle();
                Some(Vec::new())
            }
            "life" => {
                self.settle();
                let life = self.world.picture(&self.view, self.now).life;
                Some(life.map_or(vec!["no life".into()], |life| drawing::draw(&life)))
            }
            "picture" => {
                self.settle();
                Some(self.picture())
            }
            _ => None,
        }
    }

    /// Applies all events so far. Takes a few ms, because the merger holds them.
    fn settle(&mut self) {
        for event in self.merger.take(BEGAN + self.now + 50_000) {
            self.world.apply(&event);
        }
    }

    /// The whole picture in a few lines.
    fn picture(&self) -> Vec<String> {
        let picture = self.world.picture(&self.view, self.now);
        let mut lines =
            vec![format!("{}: {} {}", picture.sentence.tone, picture.sentence.lead, picture.sentence.text)];
        lines.extend(picture.sentence.next.map(|next| format!("[{}] kvctl {}", next.label, next.line)));
        for group in &picture.groups {
            let members: Vec<String> =
                group.members.iter().map(|member| format!("n{} {}", member.node, member.mark)).collect();
            let serves = if group.serves { "" } else { ", no majority" };
            lines.push(format!("{} {}: {}{serves}", group.name, group.ballot, members.join(", ")));
        }
        let focus = &picture.focus;
        let ballots: Vec<String> = focus.ballots.iter().map(|(slot, b)| format!("{b} from {slot}")).collect();
        lines.push(format!("group {}, slots from {}: {}", focus.group, focus.from, ballots.join(", ")));
        for row in &focus.replicas {
            let down = if row.up { String::new() } else { format!(", down for {} ms", row.silent_ms) };
            let promised =
                if row.promised.is_empty() { String::new() } else { format!(", promised {}", row.promised) };
            let is_cut_off = picture.nodes.iter().any(|node| node.id == row.node && node.cut_off);
            let cut_off = if is_cut_off { ", cut off" } else { "" };
            lines.push(format!("  n{} {}  {}{promised}{cut_off}{down}", row.node, row.slots, row.role));
        }
        if let Some(client) = &focus.client {
            let request = |request: &views::picture::ClientRequest| {
                let attempts =
                    if request.attempts > 1 { format!(" x{}", request.attempts) } else { String::new() };
                format!("#{} {}{attempts}", request.number, request.state)
            };
            let requests: Vec<String> = client.requests.iter().map(request).collect();
            lines.push(format!("  {} ({}): {}", client.name, client.text, requests.join(", ")));
        }
        let lives: Vec<String> =
            picture.lives.iter().map(|life| format!("{} ({})", life.title, life.id)).collect();
        lines.push(format!("lives: {}", lives.join(", ")));
        let marks = picture.minute.marks.iter().map(|mark| format!("{} {} ms ago", mark.text, mark.ago_ms));
        lines.push(format!("minute: {}", marks.collect::<Vec<_>>().join(", ")));
        let lights = |state: LightState| {
            let ids = picture.lights.iter().filter(|light| light.state == state).map(|light| light.id);
            ids.collect::<Vec<_>>().join(" ")
        };
        let holds = lights(LightState::Holds);
        let broken = lights(LightState::Broken);
        let elsewhere = lights(LightState::Elsewhere);
        lines.push(format!("holds: {holds}; broken: {broken}; elsewhere: {elsewhere}"));
        lines
    }
}

/// Reads a line of a trace without time, group and node.
fn traced(line: &str) -> Option<What> {
    let (verb, rest) = line.split_once(' ')?;
    Some(match verb {
        "->" => sent(rest, false)?,
        "after" => sent(rest.strip_prefix("sync -> ")?, true)?,
        "<-" => {
            let (peer, rest) = rest.split_once(' ')?;
            What::Got { peer: peer.into(), detail: detail(rest) }
        }
        "write" => What::Wrote { detail: detail(rest) },
        "expired" => What::Timer { name: rest.into() },
        "propose" => What::Proposed { requests: rest.split(" + ").map(request).collect(), more: 0 },
        "role" => {
            let (role, b) = rest.split_once(' ')?;
            What::Role { role: role.into(), b: b.into() }
        }
        "chosen" => {
            let (slot, text) = rest.split_once(' ')?;
            What::Chosen { s: slot.strip_prefix('s')?.parse().ok()?, text: text.into() }
        }
        _ => return None,
    })
}

fn sent(rest: &str, synced: bool) -> Option<What> {
    let (peer, rest) = rest.split_once(' ')?;
    Some(What::Sent { peer: peer.into(), detail: detail(rest), synced })
}

/// `Accept b1.2 s1 put "k" (5 B)`
fn detail(text: &str) -> Detail {
    let mut rest = text.split(' ').peekable();
    let kind = MessageKind::from(rest.next().unwrap_or_default());
    let is_number = |word: &&str, letter| {
        word.strip_prefix(letter).is_some_and(|n| n.starts_with(|c: char| c.is_ascii_digit()))
    };
    if kind == MessageKind::ChosenEnd {
        return Detail { kind, text: rest.collect(), ..Detail::default() };
    }
    let b = rest.next_if(|word| is_number(word, 'b')).map(str::to_owned);
    let s = rest.next_if(|word| is_number(word, 's')).and_then(|word| word[1..].parse().ok());
    Detail { kind, b, s, text: rest.collect::<Vec<_>>().join(" "), ..Detail::default() }
}

/// `put "k" (5 B) by c1#12`, or the request of a group.
fn request(text: &str) -> Request {
    match text.rsplit_once(" by ").and_then(|(text, by)| Some((text, by.split_once('#')?))) {
        Some((text, (name, sequence))) => Request {
            step: None,
            client: client_id(name),
            sequence: sequence.parse().unwrap_or_default(),
            text: text.into(),
        },
        None => Request { text: text.into(), ..Request::default() },
    }
}

/// `asks n1 #12 put "k" (5 B)`, with `again` for a further attempt; `gets #12 done`
fn of_client(name: &str, line: &str) -> Option<What> {
    let client = client_id(name);
    let words: Vec<&str> = line.splitn(4, ' ').collect();
    let [verb, first, second, ..] = words[..] else { return None };
    if verb == "gets" {
        let outcome = match second.split(' ').next()? {
            "done" => Outcome::Done,
            "failed" => Outcome::Failed,
            _ => Outcome::Unknown,
        };
        let (attempts, took_ms) = words.get(3)?.split_once(' ')?;
        let took_us = (took_ms.parse::<f64>().ok()? * 1000.0) as u64;
        let sequence = first.strip_prefix('#')?.parse().ok()?;
        let attempts = attempts.parse().ok()?;
        return Some(What::Answered { client, sequence, attempts, took_us, outcome, text: "ok".into() });
    }
    let (sequence, attempt) = second.strip_prefix('#')?.split_once('/').unwrap_or((&second[1..], "1"));
    let sequence = sequence.parse().ok()?;
    let attempt = attempt.parse().ok()?;
    Some(What::Asked {
        node: first.into(),
        key: None,
        client,
        sequence,
        attempt,
        text: (*words.get(3)?).into(),
    })
}

/// `leader b1.1 chosen=512 applied=512 aaaaaaaaaacc`: the letters are those of the last slots.
fn replica(line: &str) -> Option<Replica> {
    let words: Vec<&str> = line.split(' ').collect();
    let [role, b, chosen, applied, slots] = words[..] else { return None };
    let number = |word: &str| word.split_once('=')?.1.parse::<u64>().ok();
    let chosen = number(chosen)?;
    let applied = number(applied)?;
    let known = slots.trim_end_matches(['v', '.']).len() as u64;
    Some(Replica {
        role: role.into(),
        b: b.into(),
        chosen,
        applied,
        hash: format!("{applied:032x}"),
        keys: 9,
        from: chosen - known,
        slots: slots.into(),
        ..Replica::default()
    })
}
