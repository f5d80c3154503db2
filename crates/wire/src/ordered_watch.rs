//! A `watch` channel that wakes its receivers in the order in which they began to wait.
//!
//! Tokio's channel wakes them in random order, so a seed wouldn't determine a simulation. Nodes and clients use this one.

use std::sync::Arc;

use tokio::sync::Notify;
use tokio::sync::watch::error::RecvError;
use tokio::sync::watch::{self, Ref};

/// Holds a value, and informs the receivers of its changes. The methods are like those of [`watch::Sender`].
#[derive(Debug, Default)]
pub struct Sender<T> {
    value: watch::Sender<T>,
    /// Dropped after `value`, so that the receivers find the channel closed.
    waker: WakesOnDrop,
}

#[derive(Debug, Default)]
struct WakesOnDrop(Arc<Notify>);

impl Drop for WakesOnDrop {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}

impl<T> Sender<T> {
    /// Creates a channel without receivers.
    pub fn new(value: T) -> Sender<T> {
        Sender { value: watch::Sender::new(value), waker: WakesOnDrop::default() }
    }

    /// Creates a receiver that has seen the current value.
    pub fn subscribe(&self) -> Receiver<T> {
        Receiver { value: self.value.subscribe(), changed: self.waker.0.clone() }
    }

    /// The current value.
    pub fn borrow(&self) -> Ref<'_, T> {
        self.value.borrow()
    }

    /// Replaces the value.
    pub fn send_replace(&self, value: T) {
        self.send_modify(|old| *old = value);
    }

    /// Changes the value in place.
    pub fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        self.value.send_modify(modify);
        self.waker.0.notify_waiters();
    }

    /// Changes the value in place, and wakes the receivers only if `modify` returns true.
    pub fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) {
        if self.value.send_if_modified(modify) {
            self.waker.0.notify_waiters();
        }
    }
}

/// Waits for changes of the value. The methods are like those of [`watch::Receiver`].
#[derive(Debug)]
pub struct Receiver<T> {
    value: watch::Receiver<T>,
    changed: Arc<Notify>,
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Receiver<T> {
        Receiver { value: self.value.clone(), changed: self.changed.clone() }
    }
}

impl<T> Receiver<T> {
    /// Returns the value, without marking it as seen.
    pub fn borrow(&self) -> Ref<'_, T> {
        self.value.borrow()
    }

    /// The current value, which then counts as seen.
    pub fn borrow_and_update(&mut self) -> Ref<'_, T> {
        self.value.borrow_and_update()
    }

    /// Lets the current value count as seen.
    pub fn mark_unchanged(&mut self) {
        self.value.mark_unchanged();
    }

    /// Waits for a value that this receiver hasn't seen.
    ///
    /// # Errors
    /// If the sender is gone, and there is no such value.
    pub async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            let woken = self.changed.notified();
            if self.value.has_changed().unwrap_or(true) {
                // Returns at once, with the new value or the error.
                return self.value.changed().await;
            }
            woken.await;
        }
    }

    /// Waits until the value meets a condition.
    ///
    /// # Errors
    /// If the sender is gone before that.
    pub async fn wait_for(&mut self, holds: impl Fn(&T) -> bool) -> Result<(), RecvError> {
        while !holds(&self.borrow_and_update()) {
            self.changed().await?;
        }
        Ok(())
    }
}
