//! A cluster can get the addresses of an earlier one, for example when it is restored from an export. Nodes of
//! the earlier cluster may then wake up and go on with their work. Groups and epochs have the same numbers in
//! both clusters, so only the cluster's id protects the new one.

use bytes::Bytes;
use kvstore::command::{HandoffReply, Reply};
use kvstore::entry::GroupRequest;
use kvstore::handoff::HandoffCommand;
use kvstore::key::shard_of;
use kvstore::routing::group_of;
use paxos::codec;
use paxos::ids::{ClientId, Generation, GroupId, Sequence};
use shardmaster::ids::{Epoch, GroupRef};
use shardmaster::orders::Order;
use testcluster::{Mode, TestCluster};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use wire::v1;
use wire::v1::admin_client::AdminClient;
use wire::v1::group_answer::Result as Answered;
use wire::v1::group_call::Kind;
use wire::v1::groups_client::GroupsClient;
use wire::v1::peer_client::PeerClient;

const SHARDS: u16 = 16;
const KEY: &[u8] = b"precious";
const MOVE: Epoch = Epoch(2);

async fn channel(address: &str) -> Channel {
    Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap()
}

/// A node that sends messages to the leader of one group.
struct Caller {
    node: u32,
    cluster: Bytes,
    group: u32,
    leader: Channel,
    sent: u64,
}

impl Caller {
    fn write(&mut self, command: HandoffCommand) -> Bytes {
        self.sent += 1;
        let client = ClientId(1 << 100);
        let sequence = Sequence(self.sent);
        GroupRequest { client, sequence, command: command.into() }.encode().into()
    }

    async fn submit(&mut self, command: HandoffCommand) -> Result<HandoffReply, Status> {
        let kind = Some(Kind::Write(self.write(command)));
        let group = self.group;
        let from = self.node;
        let cluster = self.cluster.clone();
        let call = v1::GroupCall { group, generation: 1, from, cluster, kind };
        let answer = GroupsClient::new(self.leader.clone()).submit(call).await?.into_inner();
        let Some(Answered::Reply(reply)) = answer.result else { panic!("{answer:?}") };
        match codec::decode(&reply).unwrap() {
            Reply::Handoff(reply) => Ok(reply),
            other => panic!("{other:?}"),
        }
    }

    /// Makes every call that nodes make on the peer port, and returns the answers.
    async fn call_everything(&mut self, release: HandoffCommand) -> Vec<(&'static str, Result<(), Status>)> {
        let group = self.group;
        let generation = 1;
        let from = self.node;
        let cluster = || self.cluster.clone();
        let mut groups = GroupsClient::new(self.leader.clone());
        let mut peer = PeerClient::new(self.leader.clone());
        let hello = || v1::PeerHello {
            protocol: wire::PEER_PROTOCOL,
            cluster: cluster(),
            node: from,
            boot: 1,
            ..v1::PeerHello::default()
        };
        let load = v1::LoadRequest { cluster: cluster(), from, unsaved: Vec::new() };
        let transfer = v1::GroupTransferRequest { group, generation, to: from, from, cluster: cluster() };
        let forwarded = v1::ForwardedCall { call: None, generation, from, cluster: cluster() };
        let snapshot = v1::SnapshotRequest { hello: Some(hello()), group, generation, at_least: 0 };
        let frame = v1::PeerFrame { hello: Some(hello()), ..v1::PeerFrame::default() };
        let mut answers = vec![
            ("Load", groups.load(load).await.map(drop)),
            ("TransferLeader", groups.transfer_leader(transfer).await.map(drop)),
            ("Forward", groups.forward(forwarded).await.map(drop)),
            ("Snapshot", peer.snapshot(snapshot).await.map(drop)),
            ("Connect", peer.connect(tokio_stream::iter([frame])).await.map(drop)),
        ];
        let writes = vec![self.write(release.clone())];
        let many = v1::GroupCalls { group, generation, from, writes, cluster: self.cluster.clone() };
        answers.push(("SubmitMany", groups.submit_many(many).await.map(drop)));
        answers.push(("Submit", self.submit(release).await.map(drop)));
        answers
    }
}

#[tokio::test]
async fn a_node_of_an_earlier_cluster_cannot_drop_a_frozen_shard() {
    let cluster =
        TestCluster::builder().mode(Mode::Live).seed(1).groups(2).shards(SHARDS).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    client.put(KEY, b"the only copy").await.unwrap();
    let shard = shard_of(KEY, SHARDS);
    let group = group_of(shard, SHARDS, 2).unwrap().0;
    let leader = cluster.wait().leader(group).await.unwrap();
    let listen = cluster.configs()[leader as usize - 1].listen.clone();
    let status = AdminClient::new(channel(&listen.client).await).status(v1::StatusRequest {}).await.unwrap();
    let ours = status.into_inner().cluster;
    let other = leader % 3 + 1;
    let peer_port = channel(&listen.peer).await;
    let caller = |cluster| Caller { node: other, cluster, group, leader: peer_port.clone(), sent: 0 };
    let mut member = caller(ours.clone());

    // The shard is frozen at the epoch that it also had in the earlier cluster.
    let to = GroupRef { group: GroupId(3 - group), generation: Generation(1) };
    assert!(member.submit(HandoffCommand::Start { shard, epoch: MOVE, to }).await.unwrap().applied);
    assert!(member.submit(HandoffCommand::Freeze { shard, epoch: MOVE, staged: 0 }).await.unwrap().applied);

    let release = HandoffCommand::Order(Order::Release { shard, epoch: MOVE });
    let theirs: Bytes = ours.iter().map(|byte| !byte).collect::<Vec<_>>().into();
    for stranger in [theirs, Bytes::new()] {
        for (call, answer) in caller(stranger).call_everything(release.clone()).await {
            let refused = answer.expect_err(call);
            assert_eq!(refused.code(), Code::FailedPrecondition, "{call}: {refused}");
            assert!(
                refused.message().starts_with(&format!("n{other} ")),
                "{call} names the caller: {refused}"
            );
        }
    }

    let thaw = HandoffCommand::Order(Order::Thaw { shard, epoch: MOVE });
    assert!(member.submit(thaw).await.unwrap().applied, "the copy is still there");
    assert_eq!(client.get(KEY).await.unwrap().unwrap().value, b"the only copy");
    cluster.stop().await;
}
