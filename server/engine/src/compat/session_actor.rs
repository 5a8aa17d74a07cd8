//! A [`SessionHandle`] for an actor of another crate, with one message type for each input.

use std::collections::HashMap;
use std::sync::Arc;

use actix::dev::ToEnvelope;
use actix::prelude::SendError;
use actix::{Actor, Addr, Handler, MailboxError, Message};
use futures_util::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;

use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::known_presences::Lost;
use althing_base::rules::published_presence::PublishedPresence;
use althing_base::rules::room_events::Publication;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;

use crate::core::effect::UserEvent;
use crate::core::message_entry::Entry;
use crate::session::handle::{
    EndReason, HandOver, Input, JobEffects, Mailbox, Prepare, Progress, Refused, Reply, ServerEvent,
    SessionHandle, SessionStart, Work,
};
use crate::session::pressure::Pressure;
use crate::session::transfer::handover::TransferError;

/// Defines the trait of the actor behind a handle, with one method for each message that the actor accepts.
macro_rules! session_actor {
    ($($post:ident($message:ty),)* ; $($ask:ident($question:ty) -> $answer:ty,)*) => {
        /// The actor behind a handle. It processes messages in the order in which these methods are called.
        #[deprecated(since = "0.6.0", note = "sessions no longer implement it; it remains for stand-ins")]
        pub trait SessionActor: std::fmt::Debug + Send + Sync {
            $(
                #[doc = "Sends the message unless the mailbox is full."]
                #[doc = ""]
                #[doc = "# Errors"]
                #[doc = "The mailbox is full, or the actor has ended."]
                fn $post(&self, message: $message) -> Result<(), SendError<$message>>;
            )*
            $(
                #[doc = "Sends the message. The future waits for the answer."]
                fn $ask(&self, message: $question) -> BoxFuture<'static, Result<$answer, MailboxError>>;
            )*
        }

        impl<A> SessionActor for Addr<A>
        where
            A: Actor $(+ Handler<$message>)* $(+ Handler<$question>)*,
            A::Context: Sized $(+ ToEnvelope<A, $message>)* $(+ ToEnvelope<A, $question>)*,
        {
            $(
                fn $post(&self, message: $message) -> Result<(), SendError<$message>> {
                    self.try_send(message)
                }
            )*
            $(
                fn $ask(&self, message: $question) -> BoxFuture<'static, Result<$answer, MailboxError>> {
                    Box::pin(self.send(message))
                }
            )*
        }
    };
}

session_actor! {
    deliver(Deliver),
    show(Show),
    show_occupants(Occupants),
    notify_message(NewMessage),
    notify(Notify),
    notify_room_events(RoomEvents),
    notify_lost(LostSessions),
    notify_server_event(ServerEvent),
    ;
    return_effects(JobEffects) -> bool,
    can_move(CanMove) -> bool,
    check_receipts(CheckReceipts) -> bool,
    advance(Advance) -> Progress,
    detach(Detach) -> bool,
    close_if_idle(CloseIfIdle) -> bool,
    prepare(Prepare) -> Result<(), TransferError>,
    hand_over(HandOver) -> (),
    end(End) -> (),
}

/// Continue with the work of the session's own client.
#[deprecated(since = "0.6.0", note = "use the methods of `SessionHandle`")]
#[derive(Message)]
#[rtype(result = "Progress")]
pub struct Advance(pub Work);

/// A stanza for this session. It passes the modules for the receiver.
#[deprecated(since = "0.6.0", note = "use the methods of `SessionHandle`")]
#[derive(Message)]
#[rtype(result = "()")]
pub struct Deliver {
    /// The stanza.
    pub stanza: Stanza,
    /// Which other sessions get the stanza.
    pub share: OtherReceivers,
}

/// Notifies the session of a message of its account.
#[deprecated(since = "0.6.0", note = "use the methods of `SessionHandle`")]
#[derive(Message)]
#[rtype(result = "()")]
pub struct NewMessage(pub Arc<Entry>);

/// Presences that this session has asked for. They pass the modules for the receiver one after the other.
#[deprecated(since = "0.6.0", note = "use the methods of `SessionHandle`")]
#[derive(Message)]
#[rtype(result = "()")]
pub struct Show(pub Vec<Stanza>);

/// Presence of occupants of rooms. More is added until the session takes it.
#[deprecated(since = "0.6.0", note = "use the methods of `SessionHandle`")]
#[derive(Message)]
#[rtype(result = "()")]
pub struct Occupants(pub Arc<Mutex<Option<Vec<Stanza>>>>);

/// An event for all sessions of the account.
#[deprecated(since = "0.6.0", note = "use the methods of `SessionHandle`")]
#[derive(Message)]
#[rtype(result = "()")]
pub struct Notify(pub UserEvent);

/// Events of a chat room. Their stanzas pass the modules for the receiver.
#[deprecated(since = "0.6.0", note = "use the methods of `SessionHandle`")]
#[derive(Message)]
#[rtype(result = "()")]
pub struct RoomEvents(pub Arc<Publication>);

/// Check whether receipts are overdue. The answer says whether another check is necessary.
#[deprecated(since = "0.6.0", note = "use the methods of `SessionHandle`")]
#[derive(Message)]
#[rtype(result = "bool")]
pub struct CheckReceipts;

/// These sessions were lost with a failed node.
#[deprecated(since = "0.6.0", note = "use the methods of `SessionHandle`")]
#[derive(Message)]
#[rtype(result = "()")]
pub struct LostSessions(pub Arc<Lost>);

/// The client has lost its connection. The answer is `false` if the session has to be ended.
#[deprecated(since = "0.6.0", note = "use the methods of `SessionHandle`")]
#[derive(Message)]
#[rtype(result = "bool")]
pub struct Detach;

/// Asks the session to close its connection if the client is idle and can resume its stream. The answer is whether it has.
#[deprecated(since = "0.6.0", note = "use the methods of `SessionHandle`")]
#[derive(Message)]
#[rtype(result = "bool")]
pub struct CloseIfIdle;

/// Asks whether the session can be transferred: its stream can be resumed, and it has not ended.
#[deprecated(since = "0.6.0", note = "use the methods of `SessionHandle`")]
#[derive(Message)]
#[rtype(result = "bool")]
pub struct CanMove;

/// Asks how many messages of a room, given with their positions in order, precede the first one that the client has yet to
/// acknowledge. The response is 0 if the session is disconnected.
#[deprecated(since = "0.6.0", note = "use the methods of `SessionHandle`")]
#[derive(Message)]
#[rtype(result = "usize")]
pub struct CountReceived(pub Arc<HashMap<StanzaId, usize>>);

/// End the session. The answer follows when its contacts are notified and its route is removed.
#[deprecated(since = "0.6.0", note = "use the methods of `SessionHandle`")]
#[derive(Message)]
#[rtype(result = "()")]
pub struct End(pub EndReason);

impl SessionHandle {
    /// The handle of a session whose actor belongs to the caller.
    pub fn new(
        start: SessionStart,
        actor: impl SessionActor + 'static,
        pressure: Arc<Pressure>,
        shown: Arc<PublishedPresence>,
    ) -> Self {
        SessionHandle::with_mailbox(start, Box::new(Adapter(actor)), pressure, shown)
    }

    /// The former name of [`SessionHandle::notify_lost`].
    #[deprecated(since = "0.4.0", note = "renamed to `SessionHandle::notify_lost`")]
    pub fn tell_lost(&self, lost: Arc<Lost>) -> Result<(), Refused> {
        self.notify_lost(lost)
    }

    /// The former name of [`SessionHandle::notify_server_event`].
    #[deprecated(since = "0.4.0", note = "renamed to `SessionHandle::notify_server_event`")]
    pub fn tell_of_servers(&self, event: ServerEvent) -> Result<(), Refused> {
        self.notify_server_event(event)
    }
}

/// Turns inputs into calls of a [`SessionActor`].
#[derive(Debug)]
struct Adapter<A>(A);

impl<A: SessionActor> Mailbox for Adapter<A> {
    fn post(&self, input: Input) -> Result<(), Refused> {
        let actor = &self.0;
        match input {
            Input::Stanza(stanza, share) => actor.deliver(Deliver { stanza, share })?,
            Input::Presences(presences) => actor.show(Show(presences))?,
            Input::Occupants(group) => actor.show_occupants(Occupants(group))?,
            Input::Message(entry) => actor.notify_message(NewMessage(entry))?,
            Input::Event(event) => actor.notify(Notify(event))?,
            Input::RoomEvents(publication) => actor.notify_room_events(RoomEvents(publication))?,
            Input::Lost(lost) => actor.notify_lost(LostSessions(lost))?,
            Input::Server(event) => actor.notify_server_event(event)?,
            // The trait has nothing for `Overflow`, and the other inputs are not posted.
            _ => {}
        }
        Ok(())
    }

    fn send(&self, input: Input) -> BoxFuture<'static, ()> {
        let actor = &self.0;
        match input {
            Input::JobEffects(effects, reply) => respond(actor.return_effects(effects), reply),
            Input::Advance(work, reply) => respond(actor.advance(Advance(work)), reply),
            Input::CheckReceipts(reply) => respond(actor.check_receipts(CheckReceipts), reply),
            Input::Detach(reply) => respond(actor.detach(Detach), reply),
            Input::CloseIfIdle(reply) => respond(actor.close_if_idle(CloseIfIdle), reply),
            Input::CanMove(reply) => respond(actor.can_move(CanMove), reply),
            Input::Prepare(prepare, _, reply) => respond(actor.prepare(prepare), reply),
            Input::HandOver(hand_over) => actor.hand_over(hand_over).map(drop).boxed(),
            Input::End(reason, reply) => respond(actor.end(End(reason)), reply),
            // An actor that does not track acknowledgements is like a client without XEP-0198.
            Input::CountReceived(positions, reply) => {
                respond(std::future::ready(Ok(positions.len())).boxed(), reply)
            }
            // No connection can attach, so the session is moved. The other inputs are not sent.
            _ => std::future::ready(()).boxed(),
        }
    }
}

fn respond<T: Send + 'static>(
    response: BoxFuture<'static, Result<T, MailboxError>>,
    reply: Reply<T>,
) -> BoxFuture<'static, ()> {
    // After an error, the dropped reply tells the caller that the session has ended.
    response.map(|response| drop(response.map(|response| reply.send(response)))).boxed()
}

#[cfg(test)]
mod tests {
    use actix::Context;
    use althing_cluster::routes::BindIndex;
    use althing_proto::time::Timestamp;

    use super::*;

    /// Records the types of its messages.
    struct StandIn(Arc<Mutex<Vec<&'static str>>>);

    impl Actor for StandIn {
        type Context = Context<Self>;
    }

    macro_rules! handle {
        ($($message:ident: $result:ty = $response:expr,)*) => {$(
            impl Handler<$message> for StandIn {
                type Result = $result;

                fn handle(&mut self, _: $message, _: &mut Context<Self>) -> $result {
                    self.0.lock().push(stringify!($message));
                    $response
                }
            }
        )*};
    }

    handle! {
        Deliver: () = {}, Show: () = {}, Occupants: () = {}, NewMessage: () = {}, Notify: () = {}, RoomEvents: () = {},
        LostSessions: () = {}, ServerEvent: () = {}, HandOver: () = {}, End: () = {}, JobEffects: bool = true,
        CanMove: bool = true, CheckReceipts: bool = false, Detach: bool = true, CloseIfIdle: bool = false,
        Advance: Progress = Progress::Done, Prepare: Result<(), TransferError> = Err(TransferError::Moving),
    }

    #[actix_rt::test]
    async fn an_actor_of_another_crate_gets_the_calls_of_its_handle_in_order() {
        let (seen, jid) = (Arc::<Mutex<Vec<_>>>::default(), "a@b/c".parse().unwrap());
        let since = Timestamp::from_millis(0);
        let start =
            SessionStart { jid, index: BindIndex(1), losses: 0, since, connection: None, device: None };
        let actor = StandIn(Arc::clone(&seen)).start();
        let handle = SessionHandle::new(start, actor, Arc::new(Pressure::new(1_000)), Arc::default());
        handle.deliver(Stanza::from_own(b"<message/>").unwrap(), OtherReceivers::Alone).unwrap();
        handle.notify(UserEvent::Drain).unwrap();
        assert!(matches!(handle.advance(Work::default()).await, Ok(Progress::Done)));
        assert!(handle.detach().await && !handle.close_if_idle().await);
        handle.end(EndReason::ClientGone).await;
        assert_eq!(*seen.lock(), ["Deliver", "Notify", "Advance", "Detach", "CloseIfIdle", "End"]);
    }
}
