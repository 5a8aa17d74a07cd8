//! PURE: the table of reasons. Operators read these texts in `althing why`, in the console and in the manual.

use althing_base::metrics::Dropped;

/// What a record is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Topic {
    /// A stanza was refused or dropped.
    Stanza,
    /// A message has reached a device.
    Delivery,
    /// A step of a call.
    Call,
    /// A session has begun, was disconnected or has ended.
    Stream,
    /// A login was refused.
    Login,
    /// A connection failed or was refused before its login.
    Connection,
    /// A push notification, or a push registration.
    Push,
    /// A user's place in a room.
    Room,
}

impl Topic {
    /// The name in the API and between nodes. It never changes.
    pub const fn name(self) -> &'static str {
        match self {
            Topic::Stanza => "stanza",
            Topic::Delivery => "delivery",
            Topic::Call => "call",
            Topic::Stream => "stream",
            Topic::Login => "login",
            Topic::Connection => "connection",
            Topic::Push => "push",
            Topic::Room => "room",
        }
    }

    /// Whether anyone who can reach a port can cause such records.
    pub const fn is_unauthenticated(self) -> bool {
        matches!(self, Topic::Login | Topic::Connection)
    }
}

macro_rules! reasons {
    (@counted) => { None };
    (@counted $dropped:ident) => { Some(Dropped::$dropped) };
    ($($topic:ident {
        $($variant:ident = $name:literal $(counts $dropped:ident)?: $outcome:literal, $explanation:literal, $fix:literal;)*
    })*) => {
        /// Why something happened.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Reason {
            $($(#[doc = $explanation] $variant,)*)*
        }

        impl Reason {
            /// All reasons, in the table's order.
            pub const ALL: &[Reason] = &[$($(Reason::$variant,)*)*];

            /// The name in the API, in the log and between nodes. It never changes.
            pub const fn name(self) -> &'static str {
                match self { $($(Reason::$variant => $name,)*)* }
            }

            /// What the reason is about.
            pub const fn topic(self) -> Topic {
                match self { $($(Reason::$variant => Topic::$topic,)*)* }
            }

            /// The label under which `althing_stanzas_dropped_total` counts a stanza whose sender gets no error.
            pub const fn counted_as(self) -> Option<Dropped> {
                match self { $($(Reason::$variant => reasons!(@counted $($dropped)?),)*)* }
            }

            /// What happened, as the end of a sentence whose subject is the stanza, the device or the user.
            pub const fn outcome(self) -> &'static str {
                match self { $($(Reason::$variant => $outcome,)*)* }
            }

            /// Why it happened. `{}` stands for the record's detail.
            pub const fn explanation(self) -> &'static str {
                match self { $($(Reason::$variant => $explanation,)*)* }
            }

            /// What the user or the operator can do. Empty if nothing needs to be done.
            pub const fn fix(self) -> &'static str {
                match self { $($(Reason::$variant => $fix,)*)* }
            }
        }
    };
}

impl Reason {
    /// The reason with this [`name`](Self::name). `None` for that of a later release.
    pub fn from_name(name: &str) -> Option<Reason> {
        Reason::ALL.iter().copied().find(|reason| reason.name() == name)
    }

    /// Whether this happens to healthy phones all day. On a large node, such records would displace those of failures.
    pub const fn is_everyday(self) -> bool {
        if matches!(self.topic(), Topic::Delivery | Topic::Call) {
            return true;
        }
        matches!(
            self,
            Reason::LoggedIn
                | Reason::Resumed
                | Reason::ConnectionLost
                | Reason::ResumedElsewhere
                | Reason::SessionReplaced
                | Reason::Rebalanced
                | Reason::NodeStopped
                | Reason::PushSent
                | Reason::PushHeld
                | Reason::PushUnneeded
                | Reason::PushRead
                | Reason::PushMuted
        )
    }
}

reasons! {
    Stanza {
        SenderBlocked = "sender_blocked" counts Blocked: "was not delivered",
            "The recipient blocks the sender.",
            "The recipient can lift the block in their app. If the sender is not in the block list, look at the recipient's default privacy list.";
        PrivacyListDenied = "privacy_list_denied" counts Blocked: "was not delivered",
            "The recipient's {} privacy list denies it.",
            "The recipient can change the list with an app that supports privacy lists. A device's active list ends with its session.";
        RecipientBlocked = "recipient_blocked" counts Blocked: "was not sent",
            "The sender blocks the recipient.",
            "The sender can lift the block in their app.";
        OwnPrivacyListDenied = "own_privacy_list_denied" counts Blocked: "was not sent",
            "The sender's own {} privacy list denies it.",
            "The sender can change the list with an app that supports privacy lists.";
        BlockListed = "block_listed": "was refused",
            "The sender or the sender's domain is on one of the server's block lists (moderation.block_lists).",
            "The recipient can add the sender as a contact, because the lists apply only to strangers. Or ask the list's publisher to remove the entry.";
        Isolated = "isolated" counts Blocked: "was not delivered",
            "The domain {} is isolated from other domains.",
            "If these users should reach each other, end the isolation of the domain.";
        FilterDropped = "filter_dropped": "was not delivered",
            "The filter rule \"{}\" dropped it, and the sender got no error.",
            "If that was not intended, change the rule in filters.rules.";
        FilterRefused = "filter_refused": "was refused",
            "The filter rule \"{}\" refused it.",
            "If that was not intended, change the rule in filters.rules.";
        FilterServiceRefused = "filter_service_refused": "was refused",
            "The web service of the filter rule \"{}\" refused it.",
            "Look for the decision in the log of that service.";
        FilterServiceFailed = "filter_service_failed": "was refused",
            "The web service of the filter rule \"{}\" gave no valid response in time, so it could not be checked.",
            "Try the service with althing filter test. The sender can then send it again.";
        PluginDropped = "plugin_dropped": "was not delivered",
            "The plug-in \"{}\" dropped it, and the sender got no error.",
            "If that was not intended, change the plug-in's settings, or disable it.";
        PluginRefused = "plugin_refused": "was refused",
            "The plug-in \"{}\" refused it.",
            "If that was not intended, change the plug-in's settings, or disable it.";
        PluginFailed = "plugin_failed": "was refused",
            "The plug-in \"{}\" failed or was too slow, so it could not be checked.",
            "Read the failure with althing plugin logs. The sender can then send it again.";
        StrangerLimit = "stranger_limit": "was refused",
            "The sender or the sender's server has contacted too many strangers ({}).",
            "The sender can try again later. The limit does not apply between contacts. Raise it if this is honest use.";
        NoAccount = "no_account": "was not delivered",
            "The recipient's account does not exist.",
            "Check the address for a typing error, and whether the account was deleted.";
        DirectoryUnavailable = "directory_unavailable": "was refused",
            "The recipient has no account yet, and the directory of their domain did not respond.",
            "Check the domain's account source. The sender can then send it again.";
        RecipientOffline = "recipient_offline": "was not delivered",
            "The addressed device or user was offline, and the message was not stored for later.",
            "Headlines, room messages and messages with the hint no-store are never stored. For chats, check offline.enabled.";
        RecipientBusy = "recipient_busy": "was not delivered",
            "The recipient was receiving stanzas faster than it could read them.",
            "Look for a slow connection, or for a sender that floods the recipient. The sender can try again later.";
        TooLargeToStore = "too_large_to_store": "was refused",
            "The recipient was offline, and the message was too large to store.",
            "Send it while the recipient is online, or upload the content as a file.";
        InboxFull = "inbox_full": "was not delivered",
            "Too many messages were waiting for the recipient. Senders who are not contacts can use only a part of that quota.",
            "The recipient has to log in and receive them. The quotas are offline.messages, offline.bytes, offline.sender_percent and offline.strangers_percent.";
        StorageFull = "storage_full": "was refused",
            "The server's disks or its database were nearly full.",
            "Run althing health, and free or add space.";
        StoreFailed = "store_failed": "was refused",
            "The server could not confirm that it was stored. The sender got the error {}.",
            "Run althing health, and read the log of that time.";
        HeldByLostNode = "held_by_lost_node": "was not delivered",
            "A node lost contact with its cluster while it held this stanza, which was not stored.",
            "Run althing health, and check the network between the nodes.";
        RoomRefused = "room_refused": "was refused",
            "The room responded with the error {}.",
            "A user who is not in the room has to join it again. Its owners and admins decide about voice, membership, bans and the password. Limits are in the configuration section rooms.";
        ComponentOffline = "component_offline": "was not delivered",
            "The component that serves the recipient's domain was not connected.",
            "Start the component, and read its log.";
        FederationOff = "federation_off": "was not sent",
            "The recipient's domain does not belong to this server, and federation is off.",
            "Check the address for a typing error. To reach remote servers, set federation.enabled.";
        RemoteUnreachable = "remote_unreachable": "was not delivered",
            "It did not reach the remote server. The sender's error was {}.",
            "Run althing check domain with the recipient's domain, unless that has a typing error.";
        RemoteNotSent = "remote_not_sent": "was not sent",
            "This server did not pass it to the remote server. The sender's error was {}.",
            "Check the rules and limits in the configuration section federation, and run althing servers.";
        RemoteRefused = "remote_refused": "was refused",
            "The remote server responded with the error {}.",
            "Check the address for a typing error, or ask the operator of that server.";
        UploadFailed = "upload_failed": "failed",
            "The app got a slot for a file, but the server did not accept the file: {}.",
            "The user can send the file again. If uploads fail for everyone, run althing check upload.";
        Refused = "refused": "was refused",
            "The sender got the error {}.",
            "";
    }

    Delivery {
        Acknowledged = "acknowledged": "was acknowledged",
            "The device confirmed that it has {}.",
            "";
        Written = "written": "was sent",
            "The server wrote {} to the connection, but the app does not acknowledge what it receives.",
            "If it is missing, use an app with stream management (XEP-0198).";
    }

    Call {
        CallStarted = "call_started": "was started",
            "The caller's app asked the other user's devices to ring.",
            "";
        CallAnswered = "call_answered": "was answered",
            "This device took the call.",
            "If it had no sound, run althing check calls.";
        CallDeclined = "call_declined": "was declined",
            "This device reported that {}, which stops the others ringing.",
            "";
        CallCancelled = "call_cancelled": "was cancelled",
            "This device reported that {}.",
            "";
    }

    Stream {
        LoggedIn = "logged_in": "logged in",
            "The app used {}.",
            "";
        Resumed = "resumed": "resumed its session",
            "The app used {}.",
            "";
        Conflict = "conflict": "disconnected",
            "Another connection logged in with the same resource, \"{}\".",
            "If this repeats, two devices or browser tabs share the resource. Give each its own, or let the server choose one.";
        SessionReplaced = "session_replaced": "started a new session",
            "The device logged in again instead of resuming its disconnected session.",
            "";
        ConnectionLost = "connection_lost": "lost its connection",
            "The connection closed without a logout: the network changed, the app was suspended, or a proxy closed it.",
            "If this happens at regular intervals, raise the idle timeout of the proxy, load balancer or firewall.";
        ResumedElsewhere = "resumed_elsewhere": "changed its connection",
            "The device resumed its session on a new connection while the old one still seemed to be open.",
            "";
        PingTimeout = "ping_timeout": "disconnected",
            "The device was silent for limits.client_ping_s, and did not respond to a ping within limits.client_ping_timeout_s.",
            "Check the device's network, and whether battery saving suspends the app.";
        AckTimeout = "ack_timeout": "disconnected",
            "The device acknowledged nothing within limits.ack_timeout_s.",
            "Check the device's network, and whether battery saving suspends the app.";
        StreamTimeout = "stream_timeout": "disconnected",
            "The device did not respond in time: {}.",
            "Check the device's network, and whether battery saving suspends the app.";
        SlowConsumer = "slow_consumer": "disconnected",
            "The device was reading too slowly, and exceeded limits.outbox_bytes or limits.outbox_stall_s.",
            "Check the device's network. Raise these limits if its link is slow.";
        Throttled = "throttled": "was slowed down",
            "The account exceeded its rate limit, or its share of a busy node. Its stanzas had to wait, and none was lost.",
            "Look for the account in althing stats --top. If this is honest use, raise limits.account_stanzas_per_second or limits.account_bytes_per_second.";
        MalformedXml = "malformed_xml": "disconnected",
            "The app sent invalid XML ({}), for example a text with an unescaped \"&\" or \"<\".",
            "Update the app, or report this to its developer.";
        WrongFrom = "wrong_from": "disconnected",
            "The app sent a stanza whose \"from\" was not the device's own address.",
            "The app should omit \"from\". Report this to its developer.";
        StreamLimit = "stream_limit": "disconnected",
            "The app exceeded a size limit: {}.",
            "Send large content as a file upload, or raise the limit, such as limits.stanza_bytes.";
        ProtocolViolation = "protocol_violation": "disconnected",
            "The app violated the XMPP protocol ({}).",
            "Update the app, or report this to its developer.";
        SessionEnded = "session_ended": "disconnected",
            "An operator or a rule of the server ended the session: {}.",
            "";
        AccessEnded = "access_ended": "disconnected",
            "The login is no longer valid: {}.",
            "Check the account with althing user show. If it is enabled, the user has to log in again.";
        ResumptionExpired = "resumption_expired": "went offline",
            "The device did not reconnect in time to resume its session.",
            "If the app needs more time, raise limits.resume_s or set up push notifications.";
        ResumptionFailed = "resumption_failed": "could not resume its session",
            "The server refused the resumption: {}.",
            "The app normally logs in again, and then gets its pending messages.";
        SleepLimit = "sleep_limit": "went offline",
            "The device was disconnected, and too much was waiting for it: {}.",
            "Raise that limit if this affects many users.";
        Rebalanced = "rebalanced": "disconnected",
            "The server closed the connection to balance the nodes. The app can resume its session.",
            "";
        NodeStopped = "node_stopped": "disconnected",
            "The device's node was shutting down.",
            "";
        NodeCutOff = "node_cut_off": "disconnected",
            "The device's node lost contact with the cluster.",
            "Run althing health, and check the network between the nodes.";
        StreamFailed = "stream_failed": "disconnected",
            "The server could not continue the session ({}).",
            "Run althing health, and read the node's log for that time.";
    }

    Login {
        WrongPassword = "wrong_password": "failed",
            "The password was wrong.",
            "Look for a device with an old password, or send a password reset link.";
        WrongToken = "wrong_token": "failed",
            "The device's token was wrong or has been revoked.",
            "Log in on that device again.";
        UnknownAccount = "unknown_account": "failed",
            "No account has the name that was entered.",
            "Check the user name and the domain in the app.";
        CredentialsExpired = "credentials_expired": "failed",
            "The password or token has expired or has been revoked.",
            "Log in on that device again.";
        LoginDisabled = "login_disabled": "failed",
            "The account is disabled.",
            "See althing user show, and enable it with althing user enable.";
        LoginSuspended = "login_suspended": "failed",
            "Single sign-on has suspended the account.",
            "The user has to sign in at the identity provider again.";
        LoginThrottled = "login_throttled": "failed",
            "The failed logins exceeded auth.wrong_passwords_per_account_burst or auth.wrong_passwords_per_ip_burst.",
            "Look for a device that retries an old password. The limit lifts automatically.";
        LoginUnavailable = "login_unavailable": "failed",
            "The server could not complete the login: {}.",
            "Run althing health. Apps retry automatically.";
        LoginUnencrypted = "login_unencrypted": "failed",
            "The app tried to log in without encryption.",
            "Turn on TLS in the app.";
        LoginInvalid = "login_invalid": "failed",
            "The app cancelled the login, or used a method that the server does not accept ({}).",
            "Check the app's authentication settings, or update it.";
        LoginForbidden = "login_forbidden": "failed",
            "The account may not log in: {}.",
            "";
        TooManySessions = "too_many_sessions": "failed",
            "The account has as many sessions as limits.sessions_per_account allows.",
            "End some with althing session kick, or raise the limit.";
        LoginInterrupted = "login_interrupted": "failed",
            "The server closed the connection before the login was complete ({}).",
            "";
    }

    Connection {
        HandshakeFailed = "handshake_failed": "failed in the TLS handshake",
            "The handshake failed because {}.",
            "For a certificate, run althing check certificates, and check the device's clock and trusted CAs. For a TLS version or cipher, update the app.";
        NotTls = "not_tls": "failed in the TLS handshake",
            "The client sent unencrypted data where the server expected TLS.",
            "Use STARTTLS on the plain port, and direct TLS, https or wss on the TLS ports.";
        NotXmpp = "not_xmpp": "was closed",
            "The client did not begin with a valid XMPP stream header ({}).",
            "Check the port in the app. Direct TLS, WebSocket and BOSH have their own ports.";
        DomainUnknown = "domain_unknown": "was refused",
            "The client asked for {}, which this server does not serve.",
            "Correct the domain in the app, or add it to the server.";
        AddressBanned = "address_banned": "was refused",
            "The address is banned.",
            "See althing ban list.";
        ConnectionLimit = "connection_limit": "was refused",
            "The node has reached its connection limit for that port, or is short of file descriptors.",
            "Run althing health. Raise the limit, such as limits.connections, or add a node.";
        AddressLimit = "address_limit": "was refused",
            "The address has too many open connections.",
            "If many users share it, raise limits.connections_per_ip. Behind a load balancer, set listen.proxy_protocol.";
        ProxyHeaderMissing = "proxy_header_missing": "was refused",
            "The address is in listen.proxy_protocol, but sent no valid PROXY header.",
            "Turn on the PROXY protocol in the load balancer, or correct that key.";
        ComponentRefused = "component_refused": "was refused",
            "The component got the error {}.",
            "Compare its domain and secret with components.external.";
        ServerCertificateRejected = "server_certificate_rejected": "had an invalid certificate",
            "The remote server's certificate was not accepted: {}.",
            "Its operator should fix the certificate. Dialback can replace a client certificate. Only federation.insecure_domains excuses the certificate on the server's own port.";
        ServerNotAuthenticated = "server_not_authenticated": "was refused",
            "The remote server failed to authenticate: {}.",
            "Tell the remote server's operator.";
        ServerStreamFailed = "server_stream_failed": "was closed",
            "The remote server got the stream error {}.",
            "Check the section [federation], or tell the remote server's operator.";
        ServerConnectFailed = "server_connect_failed": "failed",
            "This server could not connect to the remote server: {}.",
            "Run althing servers.";
    }

    Push {
        PushSent = "push_sent": "was sent",
            "The push service {} accepted the notification.",
            "If the device showed nothing, check its notification and battery settings.";
        PushFailed = "push_failed": "failed",
            "The push service did not accept the notification ({}).",
            "Run althing health. The server retries automatically.";
        PushHeld = "push_held": "was held back",
            "The user was active on another device.",
            "";
        PushUnneeded = "push_unneeded": "was not needed",
            "The device had already received the message or a notification of it.",
            "";
        PushRead = "push_read": "was not needed",
            "The user had read the message on another device.",
            "";
        PushMuted = "push_muted": "was not sent",
            "The user's notification settings for the conversation rule it out.",
            "The user can change them in their app.";
        PushRemoved = "push_removed": "was removed",
            "The push service {} no longer knows the device.",
            "Open the app, so that it registers again.";
        PushDisplaced = "push_displaced": "was removed",
            "A new registration took the place of the one at {}, because the account has reached push.registrations.",
            "Raise the limit if the user has that many devices.";
        PushUnregistered = "push_unregistered": "was removed",
            "The registration ended because {}.",
            "Open the app, so that it registers again.";
        PushRevoked = "push_revoked": "was removed, if there was one",
            "Registrations end with the login that made them, and {}.",
            "Log in on the affected devices again.";
    }

    Room {
        AffiliationChanged = "affiliation_changed": "has a new affiliation",
            "It was changed to {}.",
            "";
        OccupantKicked = "occupant_kicked": "was kicked",
            "The user was removed from the room by {}.",
            "The user can join again.";
        OccupantBanned = "occupant_banned": "was banned",
            "The user or their domain is banned from the room, or is on a block list.",
            "An admin of the room can lift a ban.";
        OccupantNotMember = "occupant_not_member": "was removed",
            "The room is members-only, and the user is not a member.",
            "An admin of the room can add the user.";
        OccupantUnreachable = "occupant_unreachable": "was removed",
            "The device's session had ended, or the device or its server returned errors to the room.",
            "The app can join again. If this repeats, look at the device's disconnects.";
        RoomNotServed = "room_not_served": "was removed",
            "The room's domain is no longer served.",
            "";
        RoomDestroyed = "room_destroyed": "was closed",
            "The room was destroyed by {}.",
            "";
        OccupantOfDestroyedRoom = "occupant_of_destroyed_room": "was removed",
            "The room was destroyed.",
            "";
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_identifies_one_reason() {
        for reason in Reason::ALL {
            assert_eq!(Reason::from_name(reason.name()), Some(*reason));
        }
    }
}
