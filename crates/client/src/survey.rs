//! Compares the clusters that answer at the endpoints, before a client uses one of them.
//!
//! Two clusters are *related* if they are the two sides of a mirror. A client can't choose between unrelated ones: one
//! may be the empty replacement of a lost cluster, and report every key as absent.

use std::time::Duration;

use wire::v1::MirrorRole;

use crate::engine::decode_id;
use crate::error::Error;

/// Minimum time that an endpoint gets after the first answer. It covers the connection to a distant site.
const GRACE: Duration = Duration::from_millis(150);
/// Maximum additional time after a slow first answer, which shows that the machine or the network is slow.
const GRACE_ADDED_MAX: Duration = Duration::from_millis(350);
/// An endpoint that the first cluster names as its own node gets this fraction of the time. It is probably just down.
const MEMBER_GRACE_DIVISOR: u32 = 5;

/// The answers of the endpoints.
#[derive(Debug, Default)]
pub struct Survey {
    answers: Vec<Answer>,
}

#[derive(Debug)]
struct Answer {
    endpoint: String,
    cluster: u128,
    role: Option<MirrorRole>,
}

impl Survey {
    /// How long to wait for the other endpoints, if the first answer took this long. `are_members` says whether that
    /// answer names all of them as nodes of its cluster.
    pub fn grace(first_took: Duration, are_members: bool) -> Duration {
        let grace = GRACE + first_took.min(GRACE_ADDED_MAX);
        if are_members { grace / MEMBER_GRACE_DIVISOR } else { grace }
    }

    /// Records the cluster at an endpoint, and its role in a mirror. It replaces an earlier answer of that endpoint.
    pub fn record(&mut self, endpoint: &str, cluster: u128, role: Option<MirrorRole>) {
        self.answers.retain(|answer| answer.endpoint != endpoint);
        self.answers.push(Answer { endpoint: endpoint.to_owned(), cluster, role });
    }

    /// Whether an endpoint has named its cluster.
    pub(crate) fn has_answered(&self, endpoint: &str) -> bool {
        self.answers.iter().any(|answer| answer.endpoint == endpoint)
    }

    /// Whether one of the clusters has been part of a mirror.
    pub(crate) fn has_mirror(&self) -> bool {
        self.answers.iter().any(|answer| answer.role.is_some())
    }

    /// Checks that all clusters are related.
    ///
    /// # Errors
    /// One for which [`Error::is_another_cluster`]. It names an endpoint of each cluster.
    pub fn check(&self) -> Result<(), Error> {
        let Some(first) = self.answers.first() else { return Ok(()) };
        let family = self.family_of(first.cluster);
        match self.answers.iter().find(|other| self.family_of(other.cluster) != family) {
            Some(other) => Err(Error::unrelated_clusters(&first.endpoint, &other.endpoint)),
            None => Ok(()),
        }
    }

    /// The cluster that clients should use: the primary of the newest timeline.
    pub fn newest(&self) -> Option<u128> {
        let rank =
            |answer: &&Answer| answer.role.as_ref().map(|role| (role.timeline, role.primary, role.term));
        self.answers.iter().max_by_key(rank).map(|answer| answer.cluster)
    }

    /// The id of a cluster's mirror, or else its own. A mirror has the id of its first source, so that source belongs to
    /// it even before it knows.
    fn family_of(&self, cluster: u128) -> u128 {
        let mut nodes = self.answers.iter().filter(|answer| answer.cluster == cluster);
        nodes.find_map(|answer| decode_id(&answer.role.as_ref()?.pair)).unwrap_or(cluster)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(pair: u128, timeline: u64) -> Option<MirrorRole> {
        Some(MirrorRole { pair: pair.to_be_bytes().to_vec().into(), timeline, term: 1, primary: true })
    }

    #[test]
    fn only_the_clusters_of_one_mirror_are_related() {
        let mut survey = Survey::default();
        survey.record("a:1", 1, None);
        survey.record("b:1", 2, None);
        let error = survey.check().unwrap_err();
        assert!(error.is_another_cluster());
        assert!(error.message.contains("a:1") && error.message.contains("b:1"), "{error}");
        survey.record("b:2", 2, role(1, 0));
        assert_eq!(survey.check(), Ok(()));
        survey.record("c:1", 3, role(3, 0));
        assert!(survey.check().is_err());
    }

    #[test]
    fn the_newest_timeline_wins_in_any_order() {
        for clusters in [[1, 2], [2, 1]] {
            let mut survey = Survey::default();
            for cluster in clusters {
                survey.record(&format!("c{cluster}:1"), cluster, role(1, u64::from(cluster == 2)));
            }
            assert_eq!(survey.newest(), Some(2));
        }
    }
}
