//! A node on a simulated machine, in the runtime of the test.

use std::sync::Arc;

use kvserver::config::Config;
use kvserver::serve_with_faults;
use parking_lot::Mutex;
use simulated::{Machine, World};
use tokio::sync::oneshot;
use wire::client_faults::ClientFaults;

use super::Host;

/// The state of the node, as its own task reports it.
#[derive(Clone, Debug, Default)]
enum Phase {
    #[default]
    Starts,
    Serves,
    Failed(String),
    Stopped,
}

pub(crate) struct Simulated {
    machine: Machine,
    phase: Arc<Mutex<Phase>>,
    /// Tells the node to stop normally.
    stop: Option<oneshot::Sender<()>>,
}

impl Simulated {
    pub(crate) fn start(world: &World, config: &Config, faults: ClientFaults) -> Simulated {
        let machine = world.machine(config.node);
        let env = machine.boot();
        let config = config.clone();
        let phase = Arc::new(Mutex::default());
        let (stop, stopped) = oneshot::channel();
        let reported: Arc<Mutex<Phase>> = phase.clone();
        machine.spawn(async move {
            match serve_with_faults(env, config, faults).await {
                Ok(running) => {
                    *reported.lock() = Phase::Serves;
                    if stopped.await.is_ok() {
                        running.stop().await;
                        *reported.lock() = Phase::Stopped;
                    }
                }
                Err(why) => *reported.lock() = Phase::Failed(why.to_string()),
            }
        });
        Simulated { machine, phase, stop: Some(stop) }
    }
}

impl Host for Simulated {
    /// A paused node receives the call after it is resumed.
    fn serves(&mut self) -> bool {
        matches!(*self.phase.lock(), Phase::Serves)
    }

    fn ended(&mut self) -> Option<String> {
        match &*self.phase.lock() {
            Phase::Failed(why) => Some(why.clone()),
            Phase::Stopped => Some("it was stopped".to_string()),
            Phase::Starts | Phase::Serves if self.machine.is_up() => None,
            Phase::Starts | Phase::Serves => {
                Some(self.machine.ended().unwrap_or_else(|| "it was crashed".to_string()))
            }
        }
    }

    /// After a failed start, the machine still runs.
    fn is_down(&mut self) -> bool {
        !self.machine.is_up()
    }

    fn pause(&mut self) {
        self.machine.pause();
    }

    fn resume(&mut self) {
        self.machine.resume();
    }

    fn crash(&mut self) {
        self.machine.crash();
    }

    fn stop(&mut self) {
        self.machine.resume();
        self.stop.take().map(|stop| stop.send(()));
    }
}

impl Drop for Simulated {
    fn drop(&mut self) {
        if matches!(*self.phase.lock(), Phase::Stopped) {
            self.machine.end();
        }
        self.machine.crash();
    }
}
