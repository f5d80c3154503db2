//! Outages of a few seconds, with the default flags. Like redis-py, the clients may resend after 5 s.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::{Connection, MS, TestCluster, TestGateway, cluster_builder, is_error, numbers};
use crate::resp::Reply;

const RESEND_AFTER: Duration = Duration::from_secs(5);

/// With this delay, a fault can fall between the read of a round and its commit.
async fn start() -> (TestCluster, TestGateway) {
    let cluster = cluster_builder(1).groups(1).delay(10 * MS, 10 * MS).start().await.unwrap();
    let gateway = TestGateway::start(&cluster, "");
    gateway.keep_time_moving_for_scripts();
    (cluster, gateway)
}

/// Takes the majority away for a while.
async fn interrupt(cluster: &TestCluster, length: Duration) {
    let outage = [cluster.crash(1).await.unwrap(), cluster.crash(2).await.unwrap()];
    sleep(length).await;
    drop(outage);
}

/// Sends commands, and returns once the gateway has sent their commit. Returns the number of the replies before the last.
async fn send_until_commit(gateway: &TestGateway, connection: &mut Connection, commands: &str) -> usize {
    let transactions = || gateway.logins.gateway.stats.lock().transactions;
    let before = transactions();
    connection.send(commands).await;
    while transactions() == before {
        sleep(MS).await;
    }
    commands.matches(';').count()
}

async fn read_last(connection: &mut Connection, earlier_replies: usize) -> Option<Reply> {
    for _ in 0..earlier_replies {
        connection.read().await;
    }
    connection.read().await
}

/// Waits for the reply to commands that were sent, and resends them on a new connection after each timeout.
async fn resend_until_reply(
    gateway: &mut TestGateway,
    mut connection: Connection,
    commands: &str,
) -> Option<Reply> {
    for _ in 0..20 {
        if let Ok(reply) =
            timeout(RESEND_AFTER, read_last(&mut connection, commands.matches(';').count())).await
        {
            return reply;
        }
        drop(connection);
        sleep(10 * MS).await;
        connection = gateway.connect();
        connection.send(commands).await;
    }
    panic!("{commands} got no reply");
}

const REMOVALS: [&str; 5] = [
    "LPOP q",
    "BLPOP q 0",
    "MULTI; LRANGE q 0 0; LTRIM q 1 -1; EXEC",
    "LMOVE q taken LEFT LEFT",
    "EVAL return(redis.call('lpop','q')) 1 q",
];

#[tokio::test]
async fn a_removal_waits_for_its_outcome_through_a_long_outage() {
    let (cluster, mut gateway) = start().await;
    let mut worker = gateway.connect();
    for commands in REMOVALS {
        worker.call("DEL q; RPUSH q 1 2").await;
        let earlier = send_until_commit(&gateway, &mut worker, commands).await;
        interrupt(&cluster, 60_000 * MS).await;
        assert_eq!(numbers(&read_last(&mut worker, earlier).await.unwrap()), [1], "{commands}");
        assert_eq!(numbers(&worker.call("LRANGE q 0 -1").await.unwrap()), [2], "{commands}");
    }
}

#[tokio::test]
async fn a_resent_removal_gets_the_element_of_its_first_attempt() {
    let (cluster, mut gateway) = start().await;
    for commands in REMOVALS {
        let mut worker = gateway.connect();
        worker.call("DEL q; RPUSH q 1 2 3 4").await;
        send_until_commit(&gateway, &mut worker, commands).await;
        let (reply, ()) = tokio::join!(
            resend_until_reply(&mut gateway, worker, commands),
            interrupt(&cluster, 12_000 * MS)
        );
        assert_eq!(numbers(&reply.unwrap()), [1], "{commands}");
        assert_eq!(numbers(&gateway.connect().call("LRANGE q 0 -1").await.unwrap()), [2, 3, 4], "{commands}");
    }
}

/// Leaves the commit of `commands` in flight for 7 s, and closes their connection after 3 s. Then runs `resend`.
async fn orphan<T>(
    cluster: &TestCluster,
    gateway: &mut TestGateway,
    commands: &str,
    resend: impl Future<Output = T>,
) -> T {
    let mut first = gateway.connect();
    send_until_commit(gateway, &mut first, commands).await;
    let client = async {
        sleep(3000 * MS).await;
        drop(first);
        sleep(10 * MS).await;
        resend.await
    };
    tokio::join!(client, interrupt(cluster, 7000 * MS)).0
}

#[tokio::test]
async fn a_resent_pipeline_runs_once_wherever_it_is_cut() {
    let (cluster, mut gateway) = start().await;
    let commands = ["LPOP q", "INCR n", "LPOP q"];
    for (first_cut, second_cut) in [(1, 2), (2, 1), (3, 1), (3, 2)] {
        gateway.connect().call("DEL q n; RPUSH q 1 2 3 4 5").await;
        let mut second = gateway.connect();
        let resend = async {
            second.send(&commands[..second_cut].join(";")).await;
            sleep(100 * MS).await;
            second.send(&commands[second_cut..].join(";")).await;
            [second.read().await, second.read().await, second.read().await].map(Option::unwrap)
        };
        let replies = orphan(&cluster, &mut gateway, &commands[..first_cut].join(";"), resend).await;
        assert_eq!(
            replies,
            [Reply::bulk("1"), Reply::Integer(1), Reply::bulk("2")],
            "{first_cut} {second_cut}"
        );
        let state = second.call("MULTI; GET n; LRANGE q 0 -1; EXEC").await.unwrap();
        assert_eq!(numbers(&state), [1, 3, 4, 5], "{first_cut} {second_cut}");
    }
}

#[tokio::test]
async fn a_command_that_only_begins_like_an_orphan_runs_itself() {
    let (cluster, mut gateway) = start().await;
    let mut other = gateway.connect();
    other.call("RPUSH q 1 2 3").await;
    let reply = orphan(&cluster, &mut gateway, "LPOP q; INCR n", other.call("LPOP q")).await;
    assert_eq!(reply, Some(Reply::bulk("2")));
}

#[tokio::test]
async fn a_resend_on_an_idle_connection_of_a_pool_runs_once() {
    let (cluster, mut gateway) = start().await;
    let mut pooled = gateway.connect();
    for commands in REMOVALS {
        pooled.call("DEL q; RPUSH q 1 2 3").await;
        let reply = orphan(&cluster, &mut gateway, commands, pooled.call(commands)).await;
        assert_eq!(numbers(&reply.unwrap()), [1], "{commands}");
        assert_eq!(numbers(&pooled.call("LRANGE q 0 -1").await.unwrap()), [2, 3], "{commands}");
    }
}

#[tokio::test]
async fn a_connection_that_was_active_after_the_commit_began_neither_adopts_nor_repeats_it() {
    let (cluster, mut gateway) = start().await;
    let (mut first, mut busy) = (gateway.connect(), gateway.connect());
    busy.call("RPUSH q 1 2 3").await;
    send_until_commit(&gateway, &mut first, "LPOP q").await;
    let client = async {
        // This write is still unsettled, so the pop could take effect before it.
        assert!(is_error(&busy.call("INCR n").await, "UNKNOWN"));
        sleep(1000 * MS).await;
        drop(first);
        sleep(10 * MS).await;
        busy.call("LPOP q").await
    };
    let (reply, ()) = tokio::join!(client, interrupt(&cluster, 7000 * MS));
    assert!(is_error(&reply, "UNKNOWN"), "{reply:?}");
    gateway.connect().until("LLEN q", Reply::Integer(2)).await;
}

#[tokio::test]
async fn a_counter_in_flight_gets_an_error_before_its_client_resends() {
    let (cluster, mut gateway) = start().await;
    let mut client = gateway.connect();
    client.call("SET n 0").await;
    let increment = async {
        sleep(MS).await;
        timeout(2000 * MS, client.call("INCR n")).await.unwrap()
    };
    let (reply, ()) = tokio::join!(increment, interrupt(&cluster, 7000 * MS));
    assert!(is_error(&reply, "UNKNOWN"), "{reply:?}");
    assert!(matches!(numbers(&client.call("GET n").await.unwrap())[..], [0 | 1]));
}

#[tokio::test]
async fn commands_that_arrive_in_an_outage_wait_and_run_once() {
    let (cluster, mut gateway) = start().await;
    gateway.connect().call("SET n 0").await;
    for (commands, expected) in [
        ("RPUSH q x", Reply::Integer(1)),
        ("LLEN q", Reply::Integer(1)),
        ("SET a 1", Reply::ok()),
        ("WATCH a", Reply::ok()),
        ("BLPOP none 1", Reply::Null),
        ("DBSIZE", Reply::Integer(3)),
        ("EVAL return(redis.call('incr','n')) 1 n", Reply::Integer(1)),
    ] {
        let call = async {
            sleep(1000 * MS).await;
            let mut client = gateway.connect();
            client.send(commands).await;
            resend_until_reply(&mut gateway, client, commands).await
        };
        let (reply, ()) = tokio::join!(call, interrupt(&cluster, 12_000 * MS));
        assert_eq!(reply, Some(expected), "{commands}");
    }
}

#[tokio::test]
async fn a_waiting_command_ends_with_the_patience_and_holds_up_no_later_input() {
    let (cluster, mut gateway) = start().await;
    let mut client = gateway.connect();
    client.call("SET a 1").await;
    let calls = async {
        sleep(1000 * MS).await;
        let began = Instant::now();
        client.send("GET a").await;
        sleep(3000 * MS).await;
        client.send("PING").await;
        assert!(is_error(&client.read().await, "TRYAGAIN"));
        assert_eq!(client.read().await, Some(Reply::status("PONG")));
        assert!((29_000 * MS..31_000 * MS).contains(&began.elapsed()));
    };
    tokio::join!(calls, interrupt(&cluster, 40_000 * MS));
}
