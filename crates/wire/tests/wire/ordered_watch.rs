//! The order in which a channel wakes its receivers, and its end.

use tokio::sync::mpsc;
use tokio::task::yield_now;
use wire::ordered_watch::Sender;

#[tokio::test]
async fn receivers_wake_in_the_order_in_which_they_began_to_wait() {
    let sender = Sender::new(0);
    let (report, mut woken) = mpsc::unbounded_channel();
    for number in 0..20 {
        let mut receiver = sender.subscribe();
        let report = report.clone();
        tokio::spawn(async move {
            receiver.changed().await.unwrap();
            report.send(number).unwrap();
        });
        yield_now().await;
    }
    sender.send_replace(1);
    for number in 0..20 {
        assert_eq!(woken.recv().await, Some(number));
    }
}

#[tokio::test]
async fn a_receiver_gets_the_last_value_before_it_learns_of_the_end() {
    let sender = Sender::new(0);
    let mut receiver = sender.subscribe();
    let mut other = sender.subscribe();
    let waiting = tokio::spawn(async move { other.wait_for(|value| *value == 2).await });
    sender.send_replace(1);
    yield_now().await;
    drop(sender);
    assert!(waiting.await.unwrap().is_err());
    assert!(receiver.changed().await.is_ok());
    assert!(receiver.changed().await.is_err());
}
