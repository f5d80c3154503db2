//! The services that the judge plays: the view service and the shardmaster. They never fail.

use replication::view::{View, ViewService};
use serde_json::{Value, json};

use crate::setting::{Exercise, Name};

/// The first owner of each key.
pub(super) const OWNERS: [Name; 2] = ["g1", "g2"];

/// The service of an exercise.
#[derive(Clone)]
pub enum Service {
    /// The exercise has none.
    Absent,
    /// The view service of the course.
    Views(ViewService),
    /// The owners of the keys in each configuration.
    Shardmaster(Vec<[Name; 2]>),
}

impl Service {
    pub(super) fn new(exercise: Exercise) -> Service {
        match exercise {
            Exercise::Backup => Service::Views(ViewService::new(&exercise.nodes())),
            Exercise::Move => Service::Shardmaster(vec![OWNERS]),
            Exercise::Once | Exercise::Paxos | Exercise::Store | Exercise::Commit => Service::Absent,
        }
    }

    /// Answers a request, or says which form it must have.
    pub(super) fn answer(&mut self, from: Name, request: &Value) -> Result<Value, &'static str> {
        let number = |kind: &str, field: &str| request[field].as_u64().filter(|_| request["type"] == kind);
        match self {
            Service::Absent => unreachable!("no message can be addressed to it"),
            Service::Views(views) => {
                let ready =
                    number("ping", "ready").ok_or("It accepts only `ping`, with the number `ready`.")?;
                let View { number, primary, backup } = views.on_ping(from, ready);
                Ok(json!({ "type": "view", "number": number, "primary": primary, "backup": backup }))
            }
            Service::Shardmaster(configs) => {
                let wanted = number("query", "number").ok_or("It accepts only `query`, with a `number`.")?;
                let number = wanted.clamp(1, configs.len() as u64) as usize;
                let [x, y] = configs[number - 1];
                Ok(json!({ "type": "config", "number": number, "owners": { "x": x, "y": y } }))
            }
        }
    }

    /// Returns the node that should serve a key now.
    pub(crate) fn owner(&self, key: usize) -> Name {
        match self {
            Service::Absent => OWNERS[key],
            Service::Views(views) => views.view.primary,
            Service::Shardmaster(configs) => configs[configs.len() - 1][key],
        }
    }

    /// Returns the current view if its primary hasn't acknowledged it.
    pub(crate) fn unacknowledged_view(&self) -> Option<View> {
        if let Service::Views(ViewService { view, acknowledged: false, .. }) = self {
            Some(*view)
        } else {
            None
        }
    }

    /// Describes its state in short lines.
    pub fn facts(&self) -> Vec<String> {
        match self {
            Service::Absent => Vec::new(),
            Service::Views(ViewService { view, acknowledged, .. }) => {
                vec![format!("{view:?}, {}acknowledged", if *acknowledged { "" } else { "not " })]
            }
            Service::Shardmaster(configs) => (1..)
                .zip(configs)
                .map(|(number, [x, y])| format!("configuration {number}: x={x} y={y}"))
                .collect(),
        }
    }
}
