//! The exclusive use of an outbox by one connection.

use std::rc::Rc;

use althing_base::runtime::wait;
use althing_proto::stream::Framing;

use super::Outbox;

/// Held by a connection for as long as it can read for the session, write its outbox or detach it. The next connection attaches
/// only afterwards, so an old one cannot affect it.
#[derive(Debug)]
pub struct Attachment(Rc<Outbox>);

impl Attachment {
    /// Takes an outbox that no connection uses.
    pub fn new(outbox: &Rc<Outbox>) -> Self {
        outbox.is_attached.set(true);
        Attachment(Rc::clone(outbox))
    }

    /// The outbox.
    pub fn outbox(&self) -> &Rc<Outbox> {
        &self.0
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.0.is_attached.set(false);
        self.0.released.notify_waiters();
    }
}

impl Outbox {
    /// Waits until no connection uses the outbox. The caller sets the deadline.
    pub(crate) async fn released(&self) {
        wait::until(&self.released, || !self.is_attached.get()).await;
    }

    pub(crate) fn framing(&self) -> Framing {
        self.framing
    }
}
