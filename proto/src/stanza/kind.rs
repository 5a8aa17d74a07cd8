//! The three kinds of stanzas and their types (RFC 6120 §8.2, RFC 6121 §4.7.1 and §5.2.2).

use crate::named_enum::named_enum;

named_enum! {
    /// Types of an IQ (RFC 6120 §8.2.3).
    IqType {
        /// Requests information.
        Get = "get",
        /// Requests a change.
        Set = "set",
        /// The answer to a get or set.
        Result = "result",
        /// The answer to a get or set that has failed.
        Error = "error",
    }
}

named_enum! {
    /// Types of a message (RFC 6121 §5.2.2).
    MessageType {
        /// Part of a conversation between two users.
        Chat = "chat",
        /// Reports the failure of an earlier message.
        Error = "error",
        /// Part of the conversation in a room.
        Groupchat = "groupchat",
        /// An alert that expects no reply.
        Headline = "headline",
        /// A single message. An absent or unknown type means this too.
        Normal = "normal",
    }
}

named_enum! {
    /// Types of a presence (RFC 6121 §4.7.1). `Available` means that there is no type attribute.
    PresenceType {
        /// The sender is available. The attribute is omitted.
        Available = "",
        /// Reports the failure of an earlier presence.
        Error = "error",
        /// Requests the current presence. Only servers send it.
        Probe = "probe",
        /// Requests a subscription to the recipient's presence.
        Subscribe = "subscribe",
        /// Allows the recipient to see the sender's presence.
        Subscribed = "subscribed",
        /// The sender is no longer available.
        Unavailable = "unavailable",
        /// Ends the sender's subscription to the recipient.
        Unsubscribe = "unsubscribe",
        /// Ends the recipient's subscription to the sender, or denies a request for one.
        Unsubscribed = "unsubscribed",
    }
}

impl PresenceType {
    /// Whether the type manages subscriptions (RFC 6121 §3) and does not indicate availability.
    pub const fn is_subscription(self) -> bool {
        matches!(
            self,
            PresenceType::Subscribe
                | PresenceType::Subscribed
                | PresenceType::Unsubscribe
                | PresenceType::Unsubscribed
        )
    }
}

/// The kind and the type of a stanza.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    /// `<iq/>` (RFC 6120 §8.2.3).
    Iq(IqType),
    /// `<message/>` (RFC 6121 §5).
    Message(MessageType),
    /// `<presence/>` (RFC 6121 §4).
    Presence(PresenceType),
}

impl Kind {
    /// The element name.
    pub const fn element_name(self) -> &'static str {
        match self {
            Kind::Iq(_) => "iq",
            Kind::Message(_) => "message",
            Kind::Presence(_) => "presence",
        }
    }

    /// Whether a stanza of this kind can be answered with an error. Errors and answers to IQs are never answered
    /// (RFC 6120 §8.3.1, §8.2.3).
    pub const fn may_be_answered(self) -> bool {
        !matches!(
            self,
            Kind::Iq(IqType::Result | IqType::Error)
                | Kind::Message(MessageType::Error)
                | Kind::Presence(PresenceType::Error)
        )
    }
}
