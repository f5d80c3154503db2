//! Serves one client. This module reads its commands, `session` interprets them, and `pipeline` runs them in order.
//!
//! Clients resend unanswered commands after a close. So the gateway answers every command that it has begun, before it
//! closes a connection.

mod blocking;
mod link;
mod multi;
mod outcome;
mod pipeline;
mod session;
mod subscriptions;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep_until, timeout};

use crate::budget::Reservation;
use crate::limits::{GUEST_BYTES_MAX, REPLY_BYTES_MAX};
use crate::logins::Logins;
use crate::peer::Peer;
use crate::resp::{ParseError, Parser, Reply};
use link::Link;
pub(crate) use link::Socket;
use session::Session;

/// Maximum time between two parts of a resent pipeline.
const RESEND_GAP_MAX: Duration = Duration::from_secs(1);

/// Ends when the client leaves, or `shutdown` changes.
pub(crate) async fn serve(
    socket: Box<dyn Socket>,
    peer: Peer,
    logins: Arc<Logins>,
    shutdown: watch::Receiver<()>,
) -> io::Result<()> {
    let link = {
        let memory = logins.gateway.budget.reserve();
        let session = Session::new(Link::new(socket, logins.gateway.clone(), peer, shutdown.clone()), logins);
        let mut reader = Reader { session, parser: Parser::default(), memory };
        reader.run(shutdown).await?;
        reader.session.flush().await?;
        reader.session.link
    };
    link.close().await
}

struct Reader {
    session: Session,
    parser: Parser,
    memory: Reservation,
}

impl Reader {
    async fn run(&mut self, mut shutdown: watch::Receiver<()>) -> io::Result<()> {
        let mut shutdown = pin!(shutdown.changed());
        loop {
            self.handle_input().await?;
            if self.session.has_quit || shutdown.as_mut().now_or_never().is_some() {
                return Ok(());
            }
            // A job takes all commands that have arrived. After it, those that arrived meanwhile may have to fail.
            if self.has_more_input()? || (self.session.expects_more() && self.receive_rest().await?) {
                tokio::task::yield_now().await;
                continue;
            }
            self.session.flush().await?;
            self.account();
            if self.session.pipeline.is_failing && self.has_more_input()? {
                continue;
            }
            self.session.pipeline.is_failing &=
                !self.parser.is_between_commands() || !self.session.link.input.is_empty();
            if self.session.has_quit || self.session.is_stale() {
                return Ok(());
            }
            if self.session.link.has_new_input {
                continue;
            }
            let is_guest = self.session.is_guest();
            let goes_on = tokio::select! {
                biased;
                _ = &mut shutdown => false,
                () = sleep_until(self.session.guest_deadline), if is_guest => self.require_login().await,
                is_open = self.session.link.receive() => is_open? && !self.session.is_stale(),
            };
            if !goes_on {
                return Ok(());
            }
        }
    }

    fn has_more_input(&mut self) -> io::Result<bool> {
        unconstrained(self.session.link.read()).now_or_never().unwrap_or(Ok(false))
    }

    /// Returns whether more of a resent pipeline has arrived in time.
    async fn receive_rest(&mut self) -> io::Result<bool> {
        Box::pin(timeout(RESEND_GAP_MAX, self.session.link.receive())).await.unwrap_or(Ok(false))
    }

    async fn handle_input(&mut self) -> io::Result<()> {
        while !self.session.has_quit {
            let is_guest = self.session.is_guest();
            if is_guest && Instant::now() > self.session.guest_deadline && !self.require_login().await {
                break;
            }
            match self.parser.next(&mut self.session.link.input, is_guest) {
                // A web page can make a browser send commands in the body of a request.
                Ok(Some(args))
                    if args[0].eq_ignore_ascii_case(b"post") || args[0].eq_ignore_ascii_case(b"host:") =>
                {
                    self.quit(Reply::error("ERR this port speaks Redis' protocol, not HTTP"));
                }
                Ok(Some(args)) => self.session.handle(args).await?,
                Ok(None) => {
                    self.session.link.has_new_input = false;
                    break;
                }
                Err(ParseError::NeedsLogin) => _ = self.require_login().await,
                Err(ParseError::Invalid(reason)) => {
                    self.quit(Reply::error(format!("ERR Protocol error: {reason}")))
                }
            }
            if self.session.link.is_congested(if is_guest { GUEST_BYTES_MAX } else { REPLY_BYTES_MAX }) {
                self.session.link.drain().await?;
            }
        }
        if self.memory.resize(self.memory_in_use()).is_err() {
            self.session.flush().await?;
            self.account();
        }
        Ok(())
    }

    /// Returns whether the connection may go on without `AUTH`.
    async fn require_login(&mut self) -> bool {
        let Err(abort) = self.session.engine().await else { return true };
        self.quit(abort.reply());
        false
    }

    /// Ends the connection if the budget has no room for its unfinished commands.
    fn account(&mut self) {
        if let Err(abort) = self.memory.resize(self.memory_in_use()) {
            self.quit(abort.reply());
        }
    }

    fn memory_in_use(&self) -> usize {
        self.session.link.input.len() + self.parser.memory() + self.session.memory()
    }

    fn quit(&mut self, error: Reply) {
        self.session.answer(error);
        self.session.has_quit = true;
    }
}
