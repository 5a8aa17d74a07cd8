//! tokio's `watch`, with a fixed order of wakes.
//!
//! The real channel wakes its receivers in a random order that has no seed. The scheduler sorts the tasks, but a `FuturesUnordered`
//! would poll the futures inside one task in that order. So their wakes are held back, and passed on in the order in which they waited.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::ops::{Deref, DerefMut};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use tokio::sync::watch::error::RecvError;
use tokio::sync::watch::{self as real, Ref};

use crate::world;

thread_local! {
    static WAITS: Cell<u64> = const { Cell::new(0) };
    static HELD: RefCell<Vec<Arc<Wait>>> = const { RefCell::new(Vec::new()) };
}

struct Wait {
    number: u64,
    waker: Waker,
}

impl Wake for Wait {
    fn wake(self: Arc<Self>) {
        HELD.with_borrow_mut(|held| held.push(self));
    }
}

/// Passes on the wakes that were held back.
pub(crate) fn release_wakes() {
    HELD.with_borrow_mut(|held| {
        held.sort_unstable_by_key(|wait| wait.number);
        held.drain(..).for_each(|wait| wait.waker.wake_by_ref());
    });
}

async fn in_order<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    poll_fn(|context| {
        if world::is_of_polled_task(context.waker()) {
            return future.as_mut().poll(context);
        }
        let wait = Wait { number: WAITS.replace(WAITS.get() + 1), waker: context.waker().clone() };
        future.as_mut().poll(&mut Context::from_waker(&Arc::new(wait).into()))
    })
    .await
}

/// The sending half.
#[derive(Debug, Default)]
pub struct Sender<T>(real::Sender<T>);

/// The receiving half.
#[derive(Debug)]
pub struct Receiver<T>(real::Receiver<T>);

impl<T> Sender<T> {
    /// Creates a channel without receivers.
    pub fn new(value: T) -> Self {
        Sender(real::Sender::new(value))
    }

    /// Creates a receiver that has seen the present value.
    pub fn subscribe(&self) -> Receiver<T> {
        Receiver(self.0.subscribe())
    }
}

impl<T> Receiver<T> {
    /// Waits for a value that this receiver has not seen.
    ///
    /// # Errors
    /// All senders are dropped.
    pub async fn changed(&mut self) -> Result<(), RecvError> {
        in_order(self.0.changed()).await
    }

    /// Waits for a value that `is_so` accepts.
    ///
    /// # Errors
    /// All senders are dropped.
    pub async fn wait_for(&mut self, is_so: impl FnMut(&T) -> bool) -> Result<Ref<'_, T>, RecvError> {
        in_order(self.0.wait_for(is_so)).await
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Sender(self.0.clone())
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Receiver(self.0.clone())
    }
}

impl<T> Deref for Sender<T> {
    type Target = real::Sender<T>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T> Deref for Receiver<T> {
    type Target = real::Receiver<T>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T> DerefMut for Receiver<T> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
