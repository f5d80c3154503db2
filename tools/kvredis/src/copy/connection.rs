//! A socket to a server of Redis' protocol. The library's own connection can't take another verifier of certificates.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use redis::{Cmd, Parser, RedisResult, Value};
use socket2::{SockRef, Socket};

use super::tls::Tls;

/// The place where a server listens.
#[derive(Clone)]
pub(super) enum Address {
    Tcp { host: String, port: u16, tls: Option<Tls> },
    Unix(PathBuf),
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp { host, port, .. } => write!(f, "{host}:{port}"),
            Address::Unix(path) => path.display().fmt(f),
        }
    }
}

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// A connection to a server. Drop it after an error, because replies may be left unread.
pub(super) struct Connection {
    stream: Box<dyn Stream>,
    /// A second handle of the stream's socket, for its timeouts.
    socket: Socket,
    parser: Parser,
}

impl Connection {
    pub(super) fn open(address: &Address, timeout: Duration) -> io::Result<Connection> {
        match address {
            Address::Unix(path) => {
                let stream = UnixStream::connect(path)?;
                let socket = SockRef::from(&stream).try_clone()?;
                Ok(Connection { stream: Box::new(stream), socket, parser: Parser::new() })
            }
            Address::Tcp { host, port, tls } => {
                let stream = connect(host, *port, timeout)?;
                stream.set_nodelay(true)?;
                let socket = SockRef::from(&stream).try_clone()?;
                set_timeout(&socket, timeout)?;
                let stream: Box<dyn Stream> = match tls {
                    Some(tls) => Box::new(tls.connect(stream)?),
                    None => Box::new(stream),
                };
                Ok(Connection { stream, socket, parser: Parser::new() })
            }
        }
    }

    /// Sends the commands, and returns a reply for each. `timeout` is the maximum time without progress.
    pub(super) fn exchange(&mut self, commands: &[Cmd], timeout: Duration) -> RedisResult<Vec<Value>> {
        let mut packed = Vec::new();
        for command in commands {
            command.write_packed_command(&mut packed);
        }
        set_timeout(&self.socket, timeout)?;
        self.stream.write_all(&packed)?;
        self.stream.flush()?;
        commands.iter().map(|_| self.parser.parse_value(&mut self.stream)).collect()
    }
}

/// Tries each address of the host.
fn connect(host: &str, port: u16, timeout: Duration) -> io::Result<TcpStream> {
    let mut last_error = io::Error::other("the host has no address");
    for address in (host, port).to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, timeout) {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

fn set_timeout(socket: &Socket, timeout: Duration) -> io::Result<()> {
    socket.set_read_timeout(Some(timeout))?;
    socket.set_write_timeout(Some(timeout))
}
