//! The XML namespaces and features that the server uses, each with its specification.

use minidom::NSChoice;

/// RFC 6120 §4.8.1: the stream root element.
pub const STREAM: &str = "http://etherx.jabber.org/streams";
/// RFC 6120 §4.8.2: content of a client-to-server stream.
pub const CLIENT: &str = "jabber:client";
/// RFC 6120 §4.8.2: content of a server-to-server stream.
pub const SERVER: &str = "jabber:server";
/// XEP-0114 §3: content of a stream that a component has opened.
pub const COMPONENT_ACCEPT: &str = "jabber:component:accept";
/// RFC 6120 §4.9.2: conditions of stream errors.
pub const STREAM_ERRORS: &str = "urn:ietf:params:xml:ns:xmpp-streams";
/// RFC 7395 §3.3.2: `<open/>` and `<close/>` of a stream over a WebSocket.
pub const FRAMING: &str = "urn:ietf:params:xml:ns:xmpp-framing";
/// XEP-0124 §6: the `<body/>` of a request or an answer.
pub const BOSH: &str = "http://jabber.org/protocol/httpbind";
/// XEP-0206 §3: the attributes of `<body/>` for XMPP.
pub(crate) const XMPP_OVER_BOSH: &str = "urn:xmpp:xbosh";
/// RFC 6120 §8.3.2: conditions of stanza errors.
pub const STANZA_ERRORS: &str = "urn:ietf:params:xml:ns:xmpp-stanzas";
/// RFC 6120 §5: STARTTLS negotiation.
pub const TLS: &str = "urn:ietf:params:xml:ns:xmpp-tls";
/// RFC 6120 §6: SASL negotiation.
pub const SASL: &str = "urn:ietf:params:xml:ns:xmpp-sasl";
/// RFC 6120 §7: resource binding.
pub const BIND: &str = "urn:ietf:params:xml:ns:xmpp-bind";
/// RFC 3921 §3 (obsolete): session establishment, kept as an optional no-op.
pub const SESSION: &str = "urn:ietf:params:xml:ns:xmpp-session";
/// XEP-0388: Extensible SASL Profile.
pub const SASL2: &str = "urn:xmpp:sasl:2";
/// XEP-0386: Bind 2.
pub const BIND2: &str = "urn:xmpp:bind:0";
/// XEP-0484: Fast Authentication Streamlining Tokens.
pub const FAST: &str = "urn:xmpp:fast:0";
/// XEP-0440: SASL channel-binding type capability.
pub const SASL_CHANNEL_BINDING: &str = "urn:xmpp:sasl-cb:0";
/// Namespaces in XML 1.0: `xml:lang` and other attributes with the prefix `xml`.
pub const XML: &str = "http://www.w3.org/XML/1998/namespace";
/// RFC 6121 §2: roster management.
pub const ROSTER: &str = "jabber:iq:roster";
/// RFC 6121 §2.6.1: the stream feature of roster versioning.
pub const ROSTER_VERSIONING: &str = "urn:xmpp:features:rosterver";
/// RFC 6121 §3.4.1: the stream feature of subscription pre-approval.
pub const PRE_APPROVAL: &str = "urn:xmpp:features:pre-approval";
/// XEP-0030: service discovery, identity and features.
pub const DISCO_INFO: &str = "http://jabber.org/protocol/disco#info";
/// XEP-0030: service discovery, associated items.
pub const DISCO_ITEMS: &str = "http://jabber.org/protocol/disco#items";
/// XEP-0363: HTTP file upload.
pub const UPLOAD: &str = "urn:xmpp:http:upload:0";
/// XEP-0363 before version 0.3.
pub const LEGACY_UPLOAD: &str = "urn:xmpp:http:upload";
/// XEP-0363 §5: the purpose of an uploaded file.
pub const UPLOAD_PURPOSE: &str = "urn:xmpp:http:upload:purpose:0";
/// XEP-0049: private XML storage.
pub const PRIVATE: &str = "jabber:iq:private";
/// XEP-0115: entity capabilities.
pub const CAPS: &str = "http://jabber.org/protocol/caps";
/// XEP-0390: entity capabilities 2.0.
pub const ECAPS2: &str = "urn:xmpp:caps";
/// XEP-0300: hash functions.
pub const HASHES: &str = "urn:xmpp:hashes:2";
/// XEP-0128 and XEP-0157: the FORM_TYPE of the information about a server.
pub const SERVER_INFO: &str = "http://jabber.org/network/serverinfo";
/// XEP-0478: limits of a stream.
pub const STREAM_LIMITS: &str = "urn:xmpp:stream-limits:0";
/// XEP-0198: stream management.
pub const STREAM_MANAGEMENT: &str = "urn:xmpp:sm:3";
/// XEP-0012: last activity.
pub const LAST: &str = "jabber:iq:last";
/// XEP-0054: vcard-temp.
pub const VCARD: &str = "vcard-temp";
/// XEP-0055: search.
pub const SEARCH: &str = "jabber:iq:search";
/// XEP-0106: the feature for escaped local parts.
pub const JID_ESCAPING: &str = "jid\\20escaping";
/// XEP-0153: the hash of the avatar in a vCard.
pub const VCARD_UPDATE: &str = "vcard-temp:x:update";
/// XEP-0050: ad-hoc commands.
pub const COMMANDS: &str = "http://jabber.org/protocol/commands";
/// XEP-0039: statistics.
pub const STATS: &str = "http://jabber.org/protocol/stats";
/// XEP-0077: in-band registration.
pub const REGISTER: &str = "jabber:iq:register";
/// XEP-0077 §8: the stream feature of in-band registration.
pub const REGISTER_FEATURE: &str = "http://jabber.org/features/iq-register";
/// XEP-0379: the token of an invitation.
pub const PARS: &str = "urn:xmpp:pars:0";
/// XEP-0445 §3: the stream feature of registration with a token.
pub const REGISTER_TOKEN_FEATURE: &str = "urn:xmpp:ibr-token:0";
/// The name of this feature before XEP-0445. Conversations and its forks look for it.
pub const INVITE_FEATURE: &str = "urn:xmpp:invite";
/// XEP-0092: software version. (XEP-0082 has no namespace.)
pub const VERSION: &str = "jabber:iq:version";
/// XEP-0199: ping.
pub const PING: &str = "urn:xmpp:ping";
/// XEP-0202: entity time.
pub const TIME: &str = "urn:xmpp:time";
/// XEP-0033: extended stanza addressing.
pub const ADDRESS: &str = "http://jabber.org/protocol/address";
/// XEP-0359: unique and stable stanza ids.
pub const STANZA_ID: &str = "urn:xmpp:sid:0";
/// XEP-0203: delayed delivery.
pub const DELAY: &str = "urn:xmpp:delay";
/// XEP-0004: data forms.
pub const DATA_FORMS: &str = "jabber:x:data";
/// XEP-0016: privacy lists.
pub const PRIVACY: &str = "jabber:iq:privacy";
/// XEP-0186: the invisible command.
pub const INVISIBLE: &str = "urn:xmpp:invisible:1";
/// XEP-0191: blocking command.
pub const BLOCKING: &str = "urn:xmpp:blocking";
/// XEP-0191 §3.3: the condition of an error for a blocked recipient.
pub const BLOCKING_ERRORS: &str = "urn:xmpp:blocking:errors";
/// XEP-0215: external service discovery.
pub const EXTERNAL_SERVICES: &str = "urn:xmpp:extdisco:2";
/// XEP-0377: reports in a blocking command.
pub const REPORTING: &str = "urn:xmpp:reporting:1";
/// XEP-0334: message processing hints.
pub const HINTS: &str = "urn:xmpp:hints";
/// XEP-0184: message delivery receipts.
pub const RECEIPTS: &str = "urn:xmpp:receipts";
/// XEP-0333: chat markers.
pub const CHAT_MARKERS: &str = "urn:xmpp:chat-markers:0";
/// XEP-0085: chat state notifications.
pub const CHAT_STATES: &str = "http://jabber.org/protocol/chatstates";
/// XEP-0160: the feature for offline messages.
pub const OFFLINE: &str = "msgoffline";
/// XEP-0280: message carbons.
pub const CARBONS: &str = "urn:xmpp:carbons:2";
/// XEP-0297: forwarded stanzas.
pub const FORWARD: &str = "urn:xmpp:forward:0";
/// XEP-0045 §7: information about the occupants of a room, and invitations that the room forwards.
pub const MUC_USER: &str = "http://jabber.org/protocol/muc#user";
/// XEP-0045 §7.2: entering a room.
pub const MUC: &str = "http://jabber.org/protocol/muc";
/// XEP-0045 §8, §9: roles and affiliations.
pub const MUC_ADMIN: &str = "http://jabber.org/protocol/muc#admin";
/// XEP-0045 §10: configuring and destroying a room.
pub const MUC_OWNER: &str = "http://jabber.org/protocol/muc#owner";
/// XEP-0045 §7.10: registering with a room.
pub const MUC_REGISTER: &str = "http://jabber.org/protocol/muc#register";
/// XEP-0045 §7.4: a room keeps the ids of messages.
pub const MUC_STABLE_ID: &str = "http://jabber.org/protocol/muc#stable_id";
/// XEP-0421: anonymous ids of occupants.
pub const OCCUPANT_ID: &str = "urn:xmpp:occupant-id:0";
/// XEP-0317: titles of occupants.
pub const HATS: &str = "urn:xmpp:hats:0";
/// XEP-0425: retraction by a moderator.
pub const MODERATION: &str = "urn:xmpp:message-moderate:1";
/// XEP-0425 before version 0.3.
pub const MODERATION_0: &str = "urn:xmpp:message-moderate:0";
/// XEP-0249: an invitation to a room that comes directly from its sender.
pub const DIRECT_INVITATION: &str = "jabber:x:conference";
/// XEP-0352: client state indication.
pub const CLIENT_STATE: &str = "urn:xmpp:csi:0";
/// XEP-0313: message archives.
pub const MAM: &str = "urn:xmpp:mam:2";
/// XEP-0313 version 0.5.
pub const LEGACY_MAM: &str = "urn:xmpp:mam:1";
/// Matches [`MAM`] and [`LEGACY_MAM`].
pub const ANY_MAM: NSChoice<'static> = NSChoice::AnyOf(&[MAM, LEGACY_MAM]);
/// XEP-0060: publish-subscribe.
pub const PUBSUB: &str = "http://jabber.org/protocol/pubsub";
/// XEP-0060 §8: requests of the owner of a node.
pub const PUBSUB_OWNER: &str = "http://jabber.org/protocol/pubsub#owner";
/// XEP-0060 §7.1.2: notifications.
pub const PUBSUB_EVENT: &str = "http://jabber.org/protocol/pubsub#event";
/// XEP-0060: application-specific error conditions.
pub const PUBSUB_ERRORS: &str = "http://jabber.org/protocol/pubsub#errors";
/// XEP-0059: result set management.
pub const RSM: &str = "http://jabber.org/protocol/rsm";
/// XEP-0122: data forms validation.
pub(crate) const FORM_VALIDATION: &str = "http://jabber.org/protocol/xdata-validate";
/// XEP-0424: message retraction.
pub const RETRACTION: &str = "urn:xmpp:message-retract:1";
