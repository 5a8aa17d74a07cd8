//! The XMPP protocol without I/O.
//!
//! The code in this crate does not read a clock, generate random numbers, open sockets or start tasks; `clippy.toml`
//! forbids these calls. The server passes bytes, times and random seeds in, and performs the actions that are returned.
//!
//! | module      | content                                                  | source            |
//! |-------------|----------------------------------------------------------|-------------------|
//! | [`xml`]     | reading and writing XML, with limits                     | RFC 6120 §4, §11  |
//! | [`jid`]     | addresses                                                | RFC 7622          |
//! | [`stanza`]  | message, presence, iq, their errors and replies          | RFC 6120 §8       |
//! | [`stanza_id`] | the id that the server gives to a message              | XEP-0359          |
//! | [`stream`]  | client streams, component streams, stream errors         | RFC 6120 §4–§7    |
//! | [`bosh`]    | client streams over HTTP requests                        | XEP-0124, 0206    |
//! | [`sasl`]    | PLAIN, SCRAM, ANONYMOUS and channel binding              | RFC 4616, 5802    |
//! | [`roster`]  | roster items and subscription states                     | RFC 6121 §2, §3   |
//! | [`form`]    | data forms                                               | XEP-0004          |
//! | [`disco`]   | service discovery and capability hashes                  | XEP-0030, 0115, 0390 |
//! | [`rsm`]     | pages of long lists                                      | XEP-0059          |
//! | [`privacy`] | privacy lists and block lists                            | XEP-0016, 0191    |
//! | [`entropy`] | unpredictable bytes, derived from a seed                 |                   |
//! | [`time`]    | timestamps and their text form                           | XEP-0082          |
//! | [`vcard`]   | names in a vCard, and the hash of the avatar             | XEP-0054, XEP-0153 |
//! | [`foreign`] | the files of other servers, for `althing import`         | XEP-0227          |
//! | [`stun`]    | STUN and TURN messages, for `althing check`              | RFC 8489, 8656    |
//! | [`socks5`]  | the handshake of the proxy for file transfers            | XEP-0065, RFC 1928 |
//! | [`ns`]      | XML namespaces                                           |                   |

pub mod bosh;
pub mod disco;
pub mod entropy;
pub mod foreign;
pub mod form;
pub mod host;
pub mod jid;
pub mod muc;
mod named_enum;
pub mod ns;
pub mod privacy;
pub mod pubsub;
pub mod room_options;
pub mod roster;
pub mod rsm;
pub mod sasl;
pub mod socks5;
pub mod stanza;
pub mod stanza_id;
pub mod stream;
pub mod stun;
pub mod text;
pub mod time;
pub mod vcard;
pub mod xml;
