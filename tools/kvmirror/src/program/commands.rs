//! The commands that end by themselves, and their messages.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use cmdline::failure::{Exit, Failure};
use cmdline::files;
use cmdline::output::{human_duration, json_bytes, plural, quoted};
use kvmirror::comparison::Difference;
use kvmirror::plan::{Goal, View};
use kvmirror::{Environment, Error, Failover, Mirror, Verified};
use kvstore::mirror::{RecordKey, Side};
use serde_json::{Value, json};

use crate::console::Console;
use crate::failure;
use crate::lost_file::LostFile;

/// The process and its output.
pub(crate) struct Context {
    pub(crate) mirror: Mirror,
    pub(crate) console: Arc<Console>,
}

impl Context {
    pub(crate) async fn switch_over(&mut self, to: Side, pause_max: Duration) -> Result<(), Failure> {
        self.console.say(&format!("switching over to {to}; requests will wait for up to {pause_max:?}"));
        let pause = self.mirror.switch_over(to, pause_max).await.map_err(|error| self.failure(error))?;
        let text = match pause {
            Some(pause) => {
                format!("{to} is primary; nothing was lost; requests waited {:.2}s", pause.as_secs_f64())
            }
            None if self.console.has_changed() => format!("{to} is primary; finished an earlier attempt"),
            None => format!("{to} is primary already"),
        };
        let json = json!({ "primary": to.to_string(), "pause_ms": pause.map(|pause| pause.as_millis()) });
        self.result_with_warnings(&text, json).await
    }

    pub(crate) async fn preview_failover(&mut self, to: Side) -> Result<(), Failure> {
        let preview = self.mirror.preview_failover(to).await.map_err(|error| self.failure(error))?;
        if preview.was_primary {
            return self.report_failover(to, &preview).await;
        }
        let other = to.other();
        let name = &self.console.config.name;
        let hint = match &preview.obstacle {
            None if preview.needs_rejoin => format!(
                "{other} answers, so prefer `kvmirror rejoin {name} --lost lost.jsonl`, which saves the writes that \
                the last failover has lost, and then `kvmirror switchover {name} --to {to}`"
            ),
            None => format!("{other} answers, so prefer `kvmirror switchover {name} --to {to}`"),
            Some(why) => format!(
                "{why}; stop the nodes of {other} if you can, and repeat the command with --accept-loss"
            ),
        };
        let message = format!("in a failover to {to}, {}", self.loss(to, &preview));
        Err(Failure::new(Exit::Precondition, "LOSS", message).hint(hint).not_executed())
    }

    pub(crate) async fn fail_over(&mut self, to: Side) -> Result<(), Failure> {
        self.console.say(&format!("failing over to {to}"));
        let failover = self.mirror.fail_over(to).await.map_err(|error| self.failure(error))?;
        self.report_failover(to, &failover).await?;
        if let Some(why) = &failover.obstacle {
            self.console.say(&format!("warning: {} may still accept writes ({why})", to.other()));
        }
        let name = &self.console.config.name;
        let next = match failover.obstacle {
            Some(Error::Refused(_)) => format!("`kvmirror remove {name}` makes way for a new mirror"),
            Some(_) => format!(
                "when {} is back, `kvmirror rejoin {name} --lost lost.jsonl` mirrors again",
                to.other()
            ),
            None => format!("`kvmirror rejoin {name} --lost lost.jsonl` mirrors again"),
        };
        if !failover.was_primary {
            self.console.say(&format!("next: restart the applications; {next}"));
        }
        Ok(())
    }

    pub(crate) async fn rejoin(&mut self, path: &Path) -> Result<(), Failure> {
        let mut file = LostFile::new(path).map_err(|error| self.failure(error.into()))?;
        self.console.say("saving any lost writes, then overwriting them with the primary's data");
        let result = self.mirror.rejoin(&mut file).await;
        let saved = file
            .saved
            .as_ref()
            .map(|(path, keys)| format!("saved {} to {}", plural(*keys, "lost key"), files::shown(path)));
        let secondary = result.map_err(|error| match &saved {
            Some(saved) => self.failure(error).at(format!("{saved}, but then failed")),
            None => self.failure(error),
        })?;
        let text = match saved {
            Some(saved) => format!("{saved}; {secondary} is secondary"),
            None => format!("{secondary} is secondary already; no file was written"),
        };
        if file.removed > 0 {
            self.console.say(&format!(
                "the file marks {} as `removed`: a lost `persist` or `expire` may have let them expire, or a client \
                 of {} has deleted them",
                plural(file.removed, "key"),
                secondary.other()
            ));
        }
        let (path, keys) = file.saved.map(|(path, keys)| (path.to_string_lossy().into_owned(), keys)).unzip();
        let json = json!({ "secondary": secondary.to_string(), "file": path, "lost_keys": keys, "removed_keys": file.removed });
        self.console.result(&text, json)
    }

    pub(crate) async fn verify(&mut self) -> Result<(), Failure> {
        self.console.say("comparing all records; the lag grows meanwhile");
        let Verified { keys, differences, examples } =
            self.mirror.verify().await.map_err(|error| self.failure(error))?;
        let mut text = format!("compared {}; {}", plural(keys, "key"), plural(differences, "difference"));
        let mut listed = Vec::new();
        for (shard, key, difference) in examples {
            let key = if let RecordKey::Pair(key) = key { Some(key) } else { None };
            let kind = match difference {
                Difference::Missing => "missing",
                Difference::Changed => "different",
                Difference::Extra => "extra",
            };
            text += &format!(
                "\nshard {}: {} is {kind} in the secondary",
                shard.0,
                key.as_deref().map_or("a session".into(), quoted)
            );
            listed.push(json!({ "shard": shard.0, "key": key.as_deref().map(json_bytes), "kind": kind }));
        }
        let json = json!({ "keys": keys, "differences": differences, "examples": listed });
        let written = self.result_with_warnings(&text, json).await;
        if differences > 0 {
            let failure =
                Failure::new(Exit::CheckFailed, "DIFFERENT", "the secondary differs from the primary");
            return Err(failure.hint("don't switch over; remove the mirror, and mirror to a new cluster"));
        }
        written
    }

    pub(crate) async fn remove(&mut self, is_peer_gone: bool, accepts_loss: bool) -> Result<(), Failure> {
        let [source, target] = self.mirror.survey(Goal::Remove).await;
        if !is_peer_gone && let Some(error) = source.error.or(target.error) {
            let failure = self.failure(error).not_executed();
            let hint = if failure.exit() == Exit::NotAllowed {
                "that cluster answers, so check its credentials; only if another one has replaced it, add --peer-is-gone"
            } else {
                "that cluster may be serving after a failover; if it is gone for good, add --peer-is-gone"
            };
            return Err(failure.hint(hint));
        }
        let view =
            View { ids: [source.id, target.id], shards: [source.shards, target.shards], is_saved: false };
        if !accepts_loss && let Some(side) = view.with_lost_writes() {
            let message = format!(
                "{side} may have writes that a failover has lost, and nothing can read them after `remove`"
            );
            let hint = format!(
                "save them first with `kvmirror rejoin {} --lost lost.jsonl`, or give them up with --accept-loss",
                self.console.config.name
            );
            return Err(Failure::new(Exit::Precondition, "DEPOSED", message).hint(hint).not_executed());
        }
        self.console.say("removing the mirror; no data is deleted");
        let primary = self.mirror.remove().await.map_err(|error| self.failure(error))?;
        let text = if self.console.has_changed() {
            format!("{primary} serves alone")
        } else {
            "there is no mirror to remove".into()
        };
        self.console
            .result(&text, json!({ "primary": primary.to_string(), "removed": self.console.has_changed() }))
    }

    /// After a signal: leaves a primary that serves, and lets another process take over.
    pub(crate) async fn clean_up(&mut self) -> Result<(), Failure> {
        if self.console.is_switching() {
            self.console.say("interrupted; making sure that a cluster serves");
            let primary = self.mirror.settle().await.map_err(|error| self.failure(error))?;
            self.console.say(&format!("{primary} is primary"));
        } else if self.console.is_unfinished() {
            self.console.say("interrupted; repeat the command to finish it");
        }
        self.mirror.release().await;
        Ok(())
    }

    /// Writes a result, with a warning for each setting that a switchover changes for clients.
    pub(crate) async fn result_with_warnings(&self, text: &str, mut json: Value) -> Result<(), Failure> {
        let warnings: Vec<String> = match self.mirror.compare_settings().await {
            Ok(differences) => differences.iter().map(ToString::to_string).collect(),
            Err(error) => vec![format!("cannot compare the tenants and users of the clusters: {error}")],
        };
        json["warnings"] = json!(warnings);
        let written = self.console.result(text, json);
        for warning in warnings {
            self.console.say(&format!("warning: {warning}"));
        }
        written
    }

    pub(crate) fn failure(&self, error: Error) -> Failure {
        let name = &self.console.config.name;
        let failure = failure::of(&error, name);
        if error.is_temporary() && self.console.has_changed() {
            return failure
                .partly()
                .hint(format!("repeat the command to finish it; `kvmirror status {name}` shows the roles"));
        }
        failure
    }

    async fn report_failover(&self, to: Side, failover: &Failover) -> Result<(), Failure> {
        let Failover { was_primary, synced_ms, .. } = *failover;
        let text = if was_primary {
            format!("{to} is primary already")
        } else {
            format!("{to} is primary; {}", self.loss(to, failover))
        };
        let json = json!({ "primary": to.to_string(), "was_primary": was_primary, "synced_ms": synced_ms, "other_answers": failover.obstacle.is_none() });
        if was_primary && matches!(failover.obstacle, Some(Error::Call(..))) {
            let other = to.other();
            let name = &self.console.config.name;
            self.console.say(&format!(
                "warning: if {to} has missed a failover to {other}, {other} takes over when it is back; to keep \
                 the data of {to}, run `kvmirror failover {name} --to {to} --accept-loss` then, before `rejoin`"
            ));
        }
        match failover.obstacle {
            None => self.result_with_warnings(&text, json).await,
            Some(_) => self.console.result(&text, json),
        }
    }

    fn loss(&self, to: Side, failover: &Failover) -> String {
        let Some(synced_ms) = failover.synced_ms else {
            return format!("all writes to {} since the last failover may be lost", to.other());
        };
        let now_ms = self.console.now_ms();
        let time = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(synced_ms.min(now_ms)));
        format!(
            "writes after {time} ({} ago) may be lost",
            human_duration(Duration::from_millis(now_ms.saturating_sub(synced_ms)))
        )
    }
}
