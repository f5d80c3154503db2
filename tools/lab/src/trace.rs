//! Reads the trace of a step as events. All languages print the same form, which their golden scripts fix:
//!
//! ```text
//! n2 <- n1 Accept b1.1 s1 x          a row, and its input
//!   write Accepted b1.1 s1 x         an effect
//!   after sync -> n1 Accepted        a message that it sends
//! ```

use scripted::shard::trace::Fact;

/// The input of one row, and its reaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Event {
    pub(crate) row: String,
    pub(crate) input: Input,
    /// The receivers and texts of the messages that the row sent.
    pub(crate) sends: Vec<(String, String)>,
    /// The other indented lines.
    pub(crate) effects: Vec<String>,
    /// The meaning of its lines, in the world of shards.
    pub(crate) facts: Vec<Fact>,
}

/// The cause of an [`Event`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Input {
    /// `ROW <- FROM MESSAGE`, or `ROW SLOT <- FROM MESSAGE`.
    Received { from: String, message: String },
    /// `ROW lost FROM MESSAGE`, and a message that the learner dropped.
    Lost { from: String, message: String },
    /// `ROW -> TO MESSAGE`. The message is in [`Event::sends`].
    Sent,
    /// The row went down. The trace has no line for this.
    Crashed,
    /// The row came up again.
    Recovered,
    /// The rest of any other line, such as `expired Election`.
    Other(String),
}

impl Event {
    pub(crate) fn new(row: &str, input: Input) -> Event {
        Event { row: row.to_string(), input, sends: Vec::new(), effects: Vec::new(), facts: Vec::new() }
    }
}

/// Returns the events of a trace. `facts` has those of each line, if the language reports any.
pub(crate) fn events(lines: &[String], facts: &[Vec<Fact>]) -> Vec<Event> {
    let mut events: Vec<Event> = Vec::new();
    for (index, line) in
        lines.iter().enumerate().flat_map(|(index, it)| it.lines().map(move |it| (index, it)))
    {
        if let Some(effect) = line.strip_prefix("  ") {
            let Some(event) = events.last_mut() else { continue };
            match sent(effect.strip_prefix("after sync ").unwrap_or(effect)) {
                Some(message) => event.sends.push(message),
                None => event.effects.push(effect.to_string()),
            }
        } else if let Some((row, rest)) = line.split_once(' ') {
            let mut event = Event::new(row, input(rest));
            event.sends.extend(sent(rest));
            events.push(event);
        }
        if let Some((event, facts)) = events.last_mut().zip(facts.get(index)) {
            event.facts.extend_from_slice(facts);
        }
    }
    events
}

fn input(text: &str) -> Input {
    let after_slot = text.split_once(' ').map_or("", |(_, rest)| rest);
    if let Some((from, message)) = addressed("<- ", text).or_else(|| addressed("<- ", after_slot)) {
        Input::Received { from, message }
    } else if let Some((from, message)) = addressed("lost ", text) {
        Input::Lost { from, message }
    } else if sent(text).is_some() {
        Input::Sent
    } else {
        Input::Other(text.to_string())
    }
}

fn sent(text: &str) -> Option<(String, String)> {
    addressed("-> ", text)
}

fn addressed(sign: &str, text: &str) -> Option<(String, String)> {
    let (party, message) = text.strip_prefix(sign)?.split_once(' ')?;
    Some((party.to_string(), message.to_string()))
}
