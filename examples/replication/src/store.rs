//! A store of texts by key, and the requests that it executes. It remembers the last reply to each client, so
//! that a request takes effect once, however often it arrives (P9).

use std::collections::BTreeMap;
use std::fmt;

use crate::net::Name;

/// An operation of a client.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Op {
    /// Read a key.
    Get(String),
    /// Append a text to the value of a key. Running this twice would be a visible mistake.
    Append(String, String),
}

/// An operation with its identity. A client that gets no reply sends the same request again.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Request {
    /// The client.
    pub client: Name,
    /// The client numbers its requests 1, 2, 3. It sends the next one only after the reply to this one.
    pub sequence: u64,
    /// The operation.
    pub op: Op,
}

/// The value of the key after a request was executed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reply {
    /// The request that this answers.
    pub sequence: u64,
    /// The value; empty if there is none.
    pub value: String,
}

/// The state that is replicated.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Store {
    data: BTreeMap<String, String>,
    /// The last reply to each client. This belongs to the data: a copy without it would run a retry again.
    sessions: BTreeMap<Name, Reply>,
}

impl Store {
    /// The value of a key; empty if there is none.
    pub fn get(&self, key: &str) -> &str {
        self.data.get(key).map_or("", String::as_str)
    }

    /// Executes a request, unless it was executed before. The reply is that to the client's latest request:
    /// if a very old request arrives, nobody waits for its reply any more.
    pub fn execute(&mut self, request: &Request) -> Reply {
        let last = self.sessions.get(request.client);
        if let Some(reply) = last.filter(|reply| reply.sequence >= request.sequence) {
            return reply.clone();
        }
        let value = match &request.op {
            Op::Get(key) => self.get(key).to_string(),
            Op::Append(key, text) => {
                let value = self.data.entry(key.clone()).or_default();
                value.push_str(text);
                value.clone()
            }
        };
        let reply = Reply { sequence: request.sequence, value };
        self.sessions.insert(request.client, reply.clone());
        reply
    }
}

// Traces consist of requests and replies, so these print themselves in few words.

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{} ", self.client, self.sequence)?;
        match &self.op {
            Op::Get(key) => write!(f, "get {key}"),
            Op::Append(key, text) => write!(f, "append {key} {text}"),
        }
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{} {:?}", self.sequence, self.value)
    }
}
