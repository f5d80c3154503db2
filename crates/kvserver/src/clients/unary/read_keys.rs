//! `Kv.ReadKeys`. A call returns the answer to one query, and the client asks again for the other keys. So the node never
//! holds the values of one group while it waits for memory for those of another.

use daemon::refusal::{Rejected, status};
use kvstore::command::Refusal;
use kvstore::query::{Answer, KeyState, KeysAnswer, Query};
use security::policy::Right;
use tonic::{Code, Response, Status};
use wire::v1;

use super::{Head, PAUSE_MAX, Unary, mismatched};
use crate::clients::admission::check_keys;
use crate::clients::forward::Destination;
use crate::clients::reply_status::status_of_session;
use crate::extensions::require;
use crate::node::large::with_room;

/// Reads the first key, and as many others of its group as possible.
pub(super) async fn answer(
    unary: &Unary,
    head: &Head,
    request: v1::ReadKeysRequest,
) -> Result<Response<v1::ReadKeysResponse>, Status> {
    let mut keys = Vec::with_capacity(request.keys.len());
    for key in request.keys {
        require(&head.extensions, Right::Read(&key), "get")?;
        keys.push((unary.shard_of(&key)?, Vec::from(key)));
    }
    check_keys(&keys).map_err(|rejected| unary.rejected(&rejected))?;
    let (_place, mut budget) = unary.enter(head)?;
    let mut count_max = keys.len();
    loop {
        let owners = unary.context.directory.owners();
        let group_of = |at: usize| owners.get(usize::from(keys[at].0.0)).map(|owner| owner.group.group);
        let group = group_of(0).ok_or_else(|| unary.rejected(&Rejected::UnknownGroup))?;
        let indexes: Vec<usize> =
            (0..keys.len()).filter(|at| group_of(*at) == Some(group)).take(count_max).collect();
        let query = Query::Keys(indexes.iter().map(|at| keys[*at].clone()).collect());
        let read =
            unary.read(Destination::Group(group), query, request.consistency, head.connection(), &mut budget);
        let (answer, held) = match read.await {
            // The silence of the group has led to another owner.
            Err(_)
                if unary.context.directory.group_of(keys[0].0) != Some(group)
                    && !budget.is_over_after(PAUSE_MAX) =>
            {
                continue;
            }
            result => result?,
        };
        match answer {
            Answer::Keys(KeysAnswer::Found { states, is_atomic }) => {
                let atomic = is_atomic && states.len() == keys.len();
                let states =
                    indexes.into_iter().zip(states).map(|(at, state)| encode(at as u32, state)).collect();
                return Ok(with_room(v1::ReadKeysResponse { states, atomic }, held));
            }
            Answer::Keys(KeysAnswer::Contended) => count_max = indexes.len().div_ceil(2),
            Answer::Keys(KeysAnswer::TooLarge) => {
                let message = "the values exceed 8 MiB: read fewer keys at a time";
                return Err(status(Code::FailedPrecondition, message, "TOO_LARGE", v1::Outcome::NotExecuted));
            }
            Answer::WrongGroup { .. } | Answer::Awaiting { .. } => {
                if budget.is_over_after(PAUSE_MAX) {
                    return Err(status_of_session(&Refusal::Awaiting, true));
                }
                unary.pause_unless_moved(&owners).await;
            }
            _ => return Err(mismatched()),
        }
    }
}

fn encode(index: u32, state: Option<KeyState>) -> v1::KeyState {
    match state {
        Some(KeyState { value, version, deadline, ttl_ms }) => {
            v1::KeyState { index, found: true, value: value.into(), version, deadline, ttl_ms }
        }
        None => v1::KeyState { index, ..v1::KeyState::default() },
    }
}
