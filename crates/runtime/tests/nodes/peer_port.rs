//! The limits of the peer port's HTTP/2 server.

use runtime::options::Bounds;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::cluster::Cluster;

/// Types of frames, see RFC 9113, section 6.
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const END_HEADERS: u8 = 4;
const CANCEL: u32 = 8;
/// `POST`, `http` and `/` from the static table of RFC 7541.
const REQUEST: [u8; 3] = [0x83, 0x86, 0x84];

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A node passes the cancellations of its clients on, and they all share its connection to the leader.
#[tokio::test]
async fn a_burst_of_cancelled_calls_does_not_end_the_connection() {
    let cluster = Cluster::start(Bounds::default()).await;
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend(frame(SETTINGS, 0, 0, &[]));
    for stream in (1..400).step_by(2) {
        bytes.extend(frame(HEADERS, END_HEADERS, stream, &REQUEST));
        bytes.extend(frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes()));
    }
    bytes.extend(frame(PING, 0, 0, &[0; 8]));
    let mut connection = TcpStream::connect(&cluster.nodes[0].peer).await.unwrap();
    connection.write_all(&bytes).await.unwrap();
    let mut head = [0; 9];
    while head[3] != PING {
        connection.read_exact(&mut head).await.unwrap();
        assert_ne!(head[3], GOAWAY);
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        connection.read_exact(&mut vec![0; length as usize]).await.unwrap();
    }
    cluster.finish().await;
}
