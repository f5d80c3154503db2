//! Gives each token its own client of the cluster. The gateway checks no rights itself, so it can't grant too many.
//!
//! A *stranger* is a client without a password that a node has checked. Beyond loopback, it needs the operator's word.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use client::{Access, Client, ClientOptions, Consistency, ErrorKind, Tls, Token};
use futures_util::future::join_all;
use parking_lot::Mutex;
use ring::digest;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use wire::v1;

use crate::abort::Abort;
use crate::engine::Engine;
use crate::faults::Faults;
use crate::gateway::Gateway;
use crate::layout;
use crate::limits::USERS_MAX;
use crate::lineage::{Lineage, OLD_PRIMARY};
use crate::passwords::{self, Check, NO_USERS};
use crate::user::User;

/// Maximum time for which a login is kept without a connection. Clients that connect for each request keep their scripts.
pub(crate) const LOGIN_IDLE_MAX: Duration = Duration::from_secs(600);
/// Number of checks for idle logins within that time.
const IDLE_CHECKS: u32 = 10;
/// Time after which refused credentials are tried again. Each refusal is a line in the audit log of a node.
pub(crate) const REFUSED_PAUSE: Duration = Duration::from_secs(600);
/// Time between two checks whether the cluster has access control.
const ACCESS_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The result of a login. Concurrent logins share one attempt, also if it fails.
type LoginAttempt = Arc<OnceCell<Result<Arc<Engine>, Abort>>>;
/// Reads the gateway's credential files again.
pub(crate) type Renewal = Arc<dyn Fn() -> Option<Access> + Send + Sync>;

pub(crate) struct Upstream {
    pub(crate) options: ClientOptions,
    pub(crate) renewal: Option<Renewal>,
    pub(crate) consistency: Consistency,
    /// Only a demo cluster has them.
    pub(crate) faults: Option<Faults>,
    /// Whether users get the gateway's certificate, and its token unless they have their own.
    pub(crate) shares_credentials: bool,
    pub(crate) root: String,
    /// Other roots, by the name in `AUTH`.
    pub(crate) user_roots: Vec<(String, String)>,
}

pub(crate) struct Logins {
    pub(crate) gateway: Arc<Gateway>,
    upstream: Upstream,
    known: Mutex<HashMap<LoginId, KnownLogin>>,
    lineage: Mutex<Lineage>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct LoginId {
    root: String,
    /// A hash, so that the duration of a search reveals nothing about a token. `None` without a password.
    password_hash: Option<Vec<u8>>,
    /// Whether a node must check the password.
    needs_check: bool,
}

struct KnownLogin {
    attempt: LoginAttempt,
    /// The time of the last login, or of the last check that found a connection.
    used_at: Instant,
}

impl KnownLogin {
    fn engine(&self) -> Option<&Arc<Engine>> {
        self.attempt.get()?.as_ref().ok()
    }
}

impl Logins {
    pub(crate) fn new(gateway: Arc<Gateway>, upstream: Upstream) -> Logins {
        Logins { gateway, upstream, known: Mutex::default(), lineage: Mutex::default() }
    }

    /// The name only selects a root. The token decides the rights.
    pub(crate) async fn log_in(
        self: &Arc<Logins>,
        name: &[u8],
        password: Option<&[u8]>,
    ) -> Result<Arc<Engine>, Abort> {
        if password.is_none() && !self.gateway.admits_strangers {
            return Err(Abort::refused(
                "NOAUTH Authentication required. Without --allow-anonymous, the gateway needs a password on this address.",
            ));
        }
        let token = password.map(token_of);
        let named = self.upstream.user_roots.iter().find(|(user, _)| user.as_bytes() == name);
        let root = named.map_or(&self.upstream.root, |(_, root)| root);
        // `AUTH` can't select a root without some password.
        let may_only_select_root = named.is_some() && self.gateway.admits_strangers;
        let id = LoginId {
            root: root.clone(),
            password_hash: password.map(|it| digest::digest(&digest::SHA256, it).as_ref().to_vec()),
            needs_check: password.is_some() && !may_only_select_root,
        };
        let deadline = Instant::now() + self.gateway.reply_timeout;
        if let Some(Ok(engine)) = self.find(id.clone())?.get().filter(|_| token.is_some()) {
            let _late = timeout(self.gateway.reply_timeout / 4, Box::pin(engine.user.check_token())).await;
        }
        let login = self.find(id.clone())?;
        let logins = self.clone();
        // The attempt outlasts the reply, so that the log gets the cause of a failure.
        let attempt =
            tokio::spawn(async move { login.get_or_init(|| logins.connect(&id, token)).await.clone() });
        let Ok(Ok(result)) = timeout_at(deadline, attempt).await else {
            let problem = self.gateway.health.lock().problem.clone();
            let cause = problem.as_deref().unwrap_or("see the gateway's log");
            return Err(Abort::TryAgain(format!("no node has accepted the login yet; {cause}")));
        };
        result
    }

    pub(crate) fn roots(&self) -> BTreeSet<String> {
        self.upstream.user_roots.iter().map(|(_, root)| root).chain([&self.upstream.root]).cloned().collect()
    }

    pub(crate) fn main_root(&self) -> &str {
        &self.upstream.root
    }

    /// The gateway's own credentials. No client of the gateway may get them.
    pub(crate) fn own_access(&self) -> Access {
        self.access(None, true)
    }

    /// Whether a node answers a client without a token, if only to ask for one. A failed handshake is no answer, although
    /// its error has the same kind.
    pub(crate) async fn finds_node_for_clients(&self, within: Duration) -> bool {
        // Clients without a token depend on the refused credentials.
        if self.upstream.shares_credentials {
            return false;
        }
        let access = self.access(None, false);
        let answers = async |endpoint: &String| {
            let Ok(mut node) = client::admin(endpoint, within, &access).await else { return false };
            let Err(status) = node.get_routing(v1::RoutingRequest {}).await else { return true };
            status.source().is_none() && access.refusal(endpoint, &status).is_some()
        };
        join_all(self.upstream.options.endpoints.iter().map(answers)).await.contains(&true)
    }

    /// The users who have logged in to a root.
    fn engines(&self, root: &str) -> Vec<Arc<Engine>> {
        let known = self.known.lock();
        let engines = known.values().filter_map(KnownLogin::engine);
        engines.filter(|engine| engine.user.root == root && !engine.user.is_retired()).cloned().collect()
    }

    fn find(&self, id: LoginId) -> Result<LoginAttempt, Abort> {
        let mut known = self.known.lock();
        let is_full = known.len() >= USERS_MAX;
        known.retain(|_, login| match login.attempt.get() {
            Some(Ok(engine)) => !engine.user.is_retired() && (!is_full || Arc::strong_count(engine) > 1),
            Some(Err(_)) => false,
            None => Arc::strong_count(&login.attempt) > 1,
        });
        if known.len() >= USERS_MAX && !known.contains_key(&id) {
            return Err(Abort::TryAgain(format!("the gateway already serves {USERS_MAX} different tokens")));
        }
        let now = Instant::now();
        let login = known.entry(id).or_insert_with(|| KnownLogin { attempt: Arc::default(), used_at: now });
        login.used_at = now;
        Ok(login.attempt.clone())
    }

    /// Drops the logins that have had no connection for `idle_max`, with their clients and caches (P22). Runs until it
    /// is dropped.
    ///
    /// One idle login of each root stays, because the sweeper and the evictor may have no other that may write the root.
    pub(crate) async fn expire(self: Arc<Logins>, idle_max: Duration) {
        loop {
            sleep(idle_max / IDLE_CHECKS).await;
            for root in self.roots() {
                let idle = self.refresh_and_list_idle(&root, idle_max);
                let spare = choose_spare(idle).await;
                self.known.lock().retain(|_, login| {
                    let Some(engine) = login.engine() else { return true };
                    // A client may have logged in meanwhile.
                    let is_idle = login.used_at.elapsed() >= idle_max;
                    let is_spare = spare.iter().any(|other| Arc::ptr_eq(other, engine));
                    !(engine.user.is_retired() || (is_idle && is_spare))
                });
            }
        }
    }

    /// Counts the logins with connections as used. Returns the idle logins of a root, the most recently used first.
    fn refresh_and_list_idle(&self, root: &str, idle_max: Duration) -> Vec<Arc<Engine>> {
        let mut idle = Vec::new();
        for login in self.known.lock().values_mut() {
            let Some(engine) = login.engine().cloned() else { continue };
            if !engine.user.peers.lock().is_empty() {
                login.used_at = Instant::now();
            } else if engine.user.root == root && login.used_at.elapsed() >= idle_max {
                idle.push((login.used_at, engine));
            }
        }
        idle.sort_by_key(|(used_at, _)| Reverse(*used_at));
        idle.into_iter().map(|(_, engine)| engine).collect()
    }

    /// Ends all logins whenever the cluster has no access control, because their tokens would have every right. Only a
    /// gateway that admits no strangers runs it, until it is dropped.
    pub(crate) async fn watch_access_control(self: Arc<Logins>) {
        let mut refused_at: Option<Instant> = None;
        loop {
            let engines = Vec::from_iter(self.roots().iter().flat_map(|root| self.engines(root)));
            // The nodes log each refusal, so the token of a user is better than the gateway's own credentials.
            let access = engines.first().map(|engine| engine.user.access.clone()).or_else(|| {
                let is_due = refused_at.is_none_or(|at| at.elapsed() >= REFUSED_PAUSE);
                (is_due || self.gateway.serves_nobody.load(Relaxed)).then(|| self.own_access())
            });
            if let Some(access) = access {
                let check = self.check(&access).await;
                if check == Check::Ignored {
                    for engine in &engines {
                        engine.user.retire(NO_USERS);
                    }
                } else if check == Check::Refused {
                    refused_at = Some(Instant::now());
                    if let Some(engine) = engines.first() {
                        engine.user.check_token().await;
                    }
                }
            }
            sleep(ACCESS_CHECK_INTERVAL).await;
        }
    }

    /// Asks the nodes about credentials, and records whether they check any.
    async fn check(&self, access: &Access) -> Check {
        let ClientOptions { endpoints, timeout, .. } = &self.upstream.options;
        let check = Box::pin(passwords::check(endpoints, access, *timeout)).await;
        if check != Check::Unanswered && !self.gateway.admits_strangers {
            let serves_nobody = check == Check::Ignored;
            if !self.gateway.serves_nobody.swap(serves_nobody, Relaxed) && serves_nobody {
                tracing::warn!("refusing all clients: {NO_USERS}");
            }
        }
        check
    }

    async fn require_check(&self, access: &Access) -> Result<(), Abort> {
        match self.check(access).await {
            Check::Accepted => Ok(()),
            Check::Refused => Err(wrong_token()),
            // Clients know the words of Redis.
            Check::Ignored => Err(Abort::refused(&format!(
                "ERR AUTH <password> called without any password configured for the default user: {}",
                if self.gateway.admits_strangers {
                    "the cluster has no users, so send none"
                } else {
                    NO_USERS
                }
            ))),
            Check::Unanswered => Err(Abort::TryAgain("no node has checked the password yet".to_owned())),
        }
    }

    async fn connect(&self, id: &LoginId, token: Option<Token>) -> Result<Arc<Engine>, Abort> {
        let has_token = token.is_some();
        match self.start_engine(&id.root, self.access(token, self.upstream.shares_credentials)).await {
            Ok(engine) if engine.user.is_retired() => Err(Abort::TryAgain(OLD_PRIMARY.to_owned())),
            Ok(engine) if id.needs_check => self.require_check(&engine.user.access).await.map(|()| engine),
            Ok(engine) => Ok(engine),
            Err(error) if error.kind == ErrorKind::NotAuthenticated => {
                tracing::warn!("a login was refused: {error}");
                Err(if has_token { wrong_token() } else { Abort::refused("NOAUTH Authentication required.") })
            }
            Err(error) => {
                tracing::warn!(
                    "cannot connect: {error}; check --endpoints, and --cacert if the nodes use TLS"
                );
                Err(error.into())
            }
        }
    }

    /// The user is retired already if its client has reached the old primary of a mirror.
    async fn start_engine(&self, root: &str, access: Access) -> Result<Arc<Engine>, client::Error> {
        let Upstream { options, consistency, .. } = &self.upstream;
        let options = ClientOptions { access, ..options.clone() };
        let client = Client::connect(options.clone()).await?;
        self.gateway.has_reached_cluster.store(true, Relaxed);
        let user = User::new(self.gateway.clone(), client, *consistency, options, root.to_owned()).await;
        let engine = Engine::new(user);
        self.lineage.lock().admit(&engine.user);
        Ok(Arc::new(engine))
    }

    /// `shares` adds the gateway's own credentials.
    fn access(&self, token: Option<Token>, shares: bool) -> Access {
        let for_user = move |own: Access| Access {
            tls: own.tls.map(|tls| Tls { identity: tls.identity.filter(|_| shares), ca: tls.ca }),
            token: token.clone().or(own.token.filter(|_| shares)),
            dialer: None,
        };
        let access = for_user(self.upstream.options.access.clone());
        match self.upstream.renewal.clone() {
            Some(read) => access.renewed_by(move || read().map(&for_user)),
            None => Access { dialer: self.upstream.options.access.dialer.clone(), ..access },
        }
    }
}

/// The logins for work in the background: the gateway's own, and those of the users of a root.
pub(crate) struct Background {
    logins: Arc<Logins>,
    root: String,
    own: Option<Arc<Engine>>,
    /// The time of the last refusal of the gateway's own credentials, and the pause after it.
    refused_at: Option<Instant>,
    pause: Duration,
    /// Whether the last login has reached only the old primary of a mirror.
    has_met_old_primary: bool,
}

impl Background {
    pub(crate) fn new(logins: Arc<Logins>, root: String, pause: Duration) -> Background {
        Background { logins, root, own: None, refused_at: None, pause, has_met_old_primary: false }
    }

    /// Logs in with the gateway's own credentials, unless it has done so, or they were refused lately.
    pub(crate) async fn connect(&mut self) -> Result<(), client::Error> {
        self.own.take_if(|engine| engine.user.is_retired());
        if self.own.is_some() || self.refused_at.is_some_and(|at| at.elapsed() < self.pause) {
            return Ok(());
        }
        let started = self.logins.start_engine(&self.root, self.logins.own_access()).await;
        self.refused_at = started.as_ref().is_err_and(is_refusal).then(Instant::now);
        self.has_met_old_primary = started.as_ref().is_ok_and(|engine| engine.user.is_retired());
        self.own = Some(started?).filter(|_| !self.has_met_old_primary);
        Ok(())
    }

    pub(crate) fn has_own_login(&self) -> bool {
        self.own.is_some()
    }

    pub(crate) fn has_met_old_primary(&self) -> bool {
        self.has_met_old_primary
    }

    /// The gateway's own login comes first.
    pub(crate) fn engines(&self) -> Vec<Arc<Engine>> {
        self.own.iter().cloned().chain(self.logins.engines(&self.root)).collect()
    }
}

/// Returns the idle logins that background work doesn't need: all but the first that may write the root, or else all but
/// the last. While the cluster can't answer, it returns only those that were refused.
async fn choose_spare(mut idle: Vec<Arc<Engine>>) -> Vec<Arc<Engine>> {
    let mut spare = Vec::new();
    while idle.len() > 1 {
        let engine = idle.remove(0);
        // This fails for a user who may not write the root. Its only effect is an earlier sweep.
        let key = layout::swept_key(&engine.user.root);
        let deleted = engine.user.client.delete(&key).await;
        match deleted {
            Ok(_) => spare.append(&mut idle),
            Err(error) if is_refusal(&error) || error.is_another_cluster() => spare.push(engine),
            Err(_) => break,
        }
    }
    spare
}

pub(crate) fn is_refusal(error: &client::Error) -> bool {
    matches!(error.kind, ErrorKind::NotAllowed | ErrorKind::NotAuthenticated)
}

/// A password that can't be a token gets a stand-in, which only a cluster without access control accepts.
fn token_of(password: &[u8]) -> Token {
    Token::new(&String::from_utf8_lossy(password)).unwrap_or_else(|_| {
        let hash = cmdline::output::hex(digest::digest(&digest::SHA256, password).as_ref());
        Token::new(&hash).expect("hexadecimal digits are a valid token")
    })
}

fn wrong_token() -> Abort {
    Abort::refused(
        "WRONGPASS invalid username-password pair: the password must be a token of the Synod cluster",
    )
}
