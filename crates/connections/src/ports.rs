//! Recognizes endpoints that name the HTTP port or the peer port of a node, after a command has failed.

use std::time::Duration;

use client::Access;
use cmdline::failure::Failure;
use cmdline::settings::Endpoints;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::Code;
use wire::v1::RoutingRequest;

use crate::context::Context;

/// Maximum time for recognizing a port. It is short, because a silent endpoint delays the error for that long.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);

/// The kind of port at an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Port {
    Client,
    Peer,
    Http,
}

/// Gives a failure a hint about the wrong port, if no endpoint is a client port.
pub async fn explain(failure: Failure, context: &Context) -> Failure {
    let Endpoints::Listed(endpoints) = &context.settings.endpoints else { return failure };
    if !matches!(failure.code(), "UNAVAILABLE" | "UNIMPLEMENTED") {
        return failure;
    }
    let mut probes = JoinSet::new();
    for address in endpoints {
        let probe = recognize(address.clone(), context.settings.access.clone());
        probes.spawn(tokio::time::timeout(PROBE_TIMEOUT, probe));
    }
    let mut wrong = Vec::new();
    while let Some(probed) = probes.join_next().await {
        match probed {
            Ok(Ok((_, Some(Port::Client)))) => return failure,
            Ok(Ok((address, Some(Port::Peer)))) => wrong.push(format!("{address} answers like a peer port")),
            Ok(Ok((address, Some(Port::Http)))) => wrong.push(format!("{address} answers like an HTTP port")),
            Ok(Ok((_, None)) | Err(_)) | Err(_) => {}
        }
    }
    let Some(wrong) = wrong.iter().min() else { return failure };
    failure.hint(format!("{wrong}; --endpoints needs the node's client port, which is 7101 by default"))
}

async fn recognize(address: String, access: Access) -> (String, Option<Port>) {
    let port = match over_grpc(&address, &access).await {
        Some(port) => Some(port),
        // A user who asks for TLS gets no plain request.
        None if access.tls.is_some() => None,
        None => over_http(&address).await,
    };
    (address, port)
}

/// The client port of every release has this call.
async fn over_grpc(address: &str, access: &Access) -> Option<Port> {
    let mut node = client::admin(address, PROBE_TIMEOUT, access).await.ok()?;
    match node.get_routing(RoutingRequest {}).await {
        Ok(_) => Some(Port::Client),
        Err(status) => (status.code() == Code::Unimplemented).then_some(Port::Peer),
    }
}

async fn over_http(address: &str) -> Option<Port> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    stream.write_all(b"GET /livez HTTP/1.0\r\n\r\n").await.ok()?;
    let mut reply = [0; 5];
    stream.read_exact(&mut reply).await.ok()?;
    (&reply == b"HTTP/").then_some(Port::Http)
}
