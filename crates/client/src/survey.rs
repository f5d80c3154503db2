//! Compares the clusters that answer at the endpoints, before a client uses one of them.
//!
//! Two clusters are *related* if they are the two sides of a mirror. A client can't choose between unrelated ones: one
//! may be the empty replacement of a lost cluster, and report every key as absent.
//!
//! A node that reports no mirror may just not know of it. Beside a cluster of a mirror, it counts as silent.

use std::time::Duration;

use wire::v1::{Group, Hello};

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
    hello: Hello,
}

impl Survey {
    /// How long to wait for the other endpoints, if the first answer took this long. `are_members` says whether that
    /// answer names all of them as nodes of its cluster.
    pub fn grace(first_took: Duration, are_members: bool) -> Duration {
        let grace = GRACE + first_took.min(GRACE_ADDED_MAX);
        if are_members { grace / MEMBER_GRACE_DIVISOR } else { grace }
    }

    /// Records the cluster at an endpoint, and what its node says. It replaces an earlier answer of that endpoint.
    pub fn record(&mut self, endpoint: &str, cluster: u128, hello: Hello) {
        self.answers.retain(|answer| answer.endpoint != endpoint);
        self.answers.push(Answer { endpoint: endpoint.to_owned(), cluster, hello });
    }

    /// Whether an endpoint has named its cluster.
    pub(crate) fn has_answered(&self, endpoint: &str) -> bool {
        self.answers.iter().any(|answer| answer.endpoint == endpoint)
    }

    /// Whether a later answer may still show that the clusters are a mirror, as just after they were paired.
    pub(crate) fn may_have_mirror(&self) -> bool {
        self.has_mirror() || !self.answers.iter().any(|answer| knows_role(&answer.hello))
    }

    /// Whether one of the clusters has been part of a mirror.
    fn has_mirror(&self) -> bool {
        self.answers.iter().any(|answer| answer.hello.mirror.is_some())
    }

    /// Checks that all clusters are related.
    ///
    /// # Errors
    /// One for which [`Error::is_another_cluster`]. It names an endpoint of each cluster.
    pub fn check(&self) -> Result<(), Error> {
        let mut answers = self.answers.iter().filter(|answer| !self.is_undecided(answer.cluster));
        let Some(first) = answers.next() else { return Ok(()) };
        let family = self.family_of(first.cluster);
        match answers.find(|other| self.family_of(other.cluster) != family) {
            Some(other) => Err(Error::unrelated_clusters(&first.endpoint, &other.endpoint)),
            None => Ok(()),
        }
    }

    /// The cluster that clients should use: the primary of the newest timeline.
    pub fn newest(&self) -> Option<u128> {
        self.newest_answer().map(|answer| answer.cluster)
    }

    /// The hello of the cluster that a client must take instead of this one, if this one counts as silent.
    pub(crate) fn replacement_for(&self, cluster: u128) -> Option<&Hello> {
        self.newest_answer().filter(|_| self.is_undecided(cluster)).map(|answer| &answer.hello)
    }

    fn newest_answer(&self) -> Option<&Answer> {
        let rank =
            |answer: &&Answer| answer.hello.mirror.as_ref().map(|it| (it.timeline, it.primary, it.term));
        self.answers.iter().max_by_key(rank)
    }

    /// Whether another cluster has a mirror, and no answer shows whether this one belongs to it.
    fn is_undecided(&self, cluster: u128) -> bool {
        let decides = |answer: &Answer| {
            if answer.cluster == cluster {
                knows_role(&answer.hello)
            } else {
                self.family_of(answer.cluster) == cluster
            }
        };
        self.has_mirror() && !self.answers.iter().any(decides)
    }

    /// The id of a cluster's mirror, or else its own. A mirror has the id of its first source, so that source belongs to
    /// it even before it knows.
    fn family_of(&self, cluster: u128) -> u128 {
        let mut nodes = self.answers.iter().filter(|answer| answer.cluster == cluster);
        nodes.find_map(|answer| decode_id(&answer.hello.mirror.as_ref()?.pair)).unwrap_or(cluster)
    }
}

/// Whether a hello shows if its cluster has a mirror. The shards store the role, so its absence proves nothing unless
/// the node has a replica of a group with shards and a leader.
pub(crate) fn knows_role(hello: &Hello) -> bool {
    let is_own = |group: &Group| group.leader != 0 && group.members.iter().any(|it| it.node == hello.node);
    hello.mirror.is_some()
        || hello.routing.as_ref().is_some_and(|routing| {
            routing.groups.iter().any(|group| is_own(group) && routing.owners.contains(&group.id))
        })
}

#[cfg(test)]
mod tests {
    use wire::v1::{Member, MirrorRole, Routing};

    use super::*;

    fn role(pair: u128, timeline: u64) -> Hello {
        let role = MirrorRole { pair: pair.to_be_bytes().to_vec().into(), timeline, term: 1, primary: true };
        Hello { mirror: Some(role), ..Hello::default() }
    }

    /// The hello of a member of group 1, if the group `owner` has all shards.
    fn no_role(owner: u32, leader: u32) -> Hello {
        let members = vec![Member { node: 1, ..Member::default() }];
        let groups = vec![Group { id: 1, members, leader, ..Group::default() }];
        let routing = Routing { groups, owners: vec![owner], ..Routing::default() };
        Hello { node: 1, routing: Some(routing), ..Hello::default() }
    }

    #[test]
    fn a_node_that_may_not_know_its_role_counts_as_silent_only_beside_a_mirror() {
        for unsure in [no_role(2, 1), no_role(1, 0), Hello { node: 2, ..no_role(1, 1) }] {
            let mut survey = Survey::default();
            survey.record("b:1", 2, unsure);
            assert_eq!((survey.check(), survey.newest(), survey.replacement_for(2)), (Ok(()), Some(2), None));
            survey.record("a:1", 1, no_role(1, 1));
            assert!(survey.check().is_err());
            survey.record("a:1", 1, role(1, 0));
            assert_eq!((survey.check(), survey.newest()), (Ok(()), Some(1)));
            assert_eq!(survey.replacement_for(2), Some(&role(1, 0)));
            survey.record("b:2", 2, no_role(1, 1));
            assert!(survey.check().is_err());
        }
    }

    #[test]
    fn nodes_without_shards_may_not_know_of_a_new_mirror() {
        let mut survey = Survey::default();
        survey.record("a:1", 1, no_role(2, 1));
        survey.record("b:1", 2, no_role(2, 1));
        assert!(survey.check().is_err());
        assert!(survey.may_have_mirror());
        survey.record("a:2", 1, no_role(1, 1));
        assert!(!survey.may_have_mirror());
    }

    #[test]
    fn only_the_clusters_of_one_mirror_are_related() {
        let mut survey = Survey::default();
        survey.record("a:1", 1, no_role(1, 1));
        survey.record("b:1", 2, no_role(1, 1));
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
