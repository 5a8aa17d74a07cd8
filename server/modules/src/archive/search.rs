//! XEP-0431: Full Text Search in MAM. Reads a page of the archive of a user or a room, with or without a search for text.
//!
//! There is no index. A search scans for a limited time, and its page says where the next one continues.

use std::time::Duration;

use tokio::time::Instant;
use unicode_normalization::UnicodeNormalization;

use althing_base::rules::own_xml;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza_id::StanzaId;
use althing_storage::{
    ArchivePage, ArchiveQuery, ArchivedMessage, ConversationMessage, MAX_PAGE, MAX_PAGE_BYTES, ReadArchive,
    ReadRoomArchive, RoomMessages, Storage, StorageError, UnknownStanzaId,
};

/// §2.1: the feature.
pub(crate) const FULL_TEXT: &str = "urn:xmpp:fulltext:0";
/// §3.1: the field of a query.
pub(crate) const FULL_TEXT_FIELD: &str = "{urn:xmpp:fulltext:0}fulltext";
/// XEP-0380: marks a message whose body only says that it is encrypted.
const ENCRYPTION: &str = "urn:xmpp:eme:0";

/// After this time, a search reads no further page of the store.
pub(super) const SCAN_DURATION: Duration = Duration::from_millis(50);

const MAX_TEXT_BYTES: usize = 1_024;
const MAX_WORDS: usize = 16;

/// The text of a search is too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a search may have at most {MAX_WORDS} words and {MAX_TEXT_BYTES} bytes")]
pub struct SearchTooLong;

/// The words that a body must all contain, also within longer words. Case and accents do not matter.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Words(Vec<String>);

impl Words {
    /// Splits a text at white space. No other character has a special meaning.
    ///
    /// # Errors
    /// The text is too long.
    pub fn parse(text: &str) -> Result<Words, SearchTooLong> {
        if text.len() > MAX_TEXT_BYTES {
            return Err(SearchTooLong);
        }
        let words: Vec<String> = fold(text).split_whitespace().map(str::to_owned).collect();
        if words.len() > MAX_WORDS { Err(SearchTooLong) } else { Ok(Words(words)) }
    }

    /// Whether there is nothing to search for (§2.2).
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn are_in(&self, message: &ArchivedMessage) -> bool {
        !message.retracted && self.may_be_in(&message.xml) && self.are_in_stanza(&message.xml)
    }

    /// A prefilter, because parsing costs far more than matching. Any unusual syntax is left to the parser.
    fn may_be_in(&self, xml: &[u8]) -> bool {
        let Ok(xml) = std::str::from_utf8(xml) else { return true };
        // Each part is a tag with the text after it: outside CDATA, `<` is always escaped (XML 1.0 §2.4).
        let mut parts = xml.split('<').peekable();
        while let Some(part) = parts.next() {
            let name = part.split(|c: char| c == '>' || c == '/' || c.is_ascii_whitespace()).next();
            if !name.is_some_and(|name| name.ends_with("body")) {
                continue;
            }
            // A `>` in an attribute only adds to the text.
            let Some((tag, text)) = part.split_once('>') else { return true };
            if tag.ends_with('/') && text.is_empty() {
                continue;
            }
            let is_whole_text = parts.peek().is_some_and(|next| next.starts_with('/'));
            if !is_whole_text || unescape(text).is_none_or(|text| self.are_in_text(&text)) {
                return true;
            }
        }
        false
    }

    fn are_in_stanza(&self, xml: &[u8]) -> bool {
        let Some(stanza) = own_xml::read_stanza(xml) else { return false };
        let element = stanza.element();
        let mut bodies = element.children().filter(|child| child.is("body", ns::CLIENT));
        !element.has_child("encryption", ENCRYPTION) && bodies.any(|body| self.are_in_text(&body.text()))
    }

    fn are_in_text(&self, text: &str) -> bool {
        let text = fold(text);
        self.0.iter().all(|word| text.contains(word.as_str()))
    }
}

/// Replaces the references that this server writes in text. `None` if there is another one.
fn unescape(text: &str) -> Option<String> {
    let mut parts = text.split('&');
    let mut plain = parts.next()?.to_owned();
    for part in parts {
        let (name, rest) = part.split_once(';')?;
        plain.push(match name {
            "amp" => '&',
            "lt" => '<',
            "gt" => '>',
            "#13" => '\r',
            _ => return None,
        });
        plain.push_str(rest);
    }
    Some(plain)
}

/// The form in which texts are compared. ASCII composes only with accents, so its runs skip the slow normalization.
pub(crate) fn fold(mut text: &str) -> String {
    let mut folded = String::with_capacity(text.len());
    while let Some(start) = text.bytes().position(|byte| !byte.is_ascii()) {
        let (ascii, rest) = text.split_at(start);
        let (other, rest) =
            rest.split_at(rest.bytes().position(|byte| byte.is_ascii()).unwrap_or(rest.len()));
        folded.push_str(ascii);
        folded.extend(fold_unicode(other));
        text = rest;
    }
    folded.push_str(text);
    folded.make_ascii_lowercase();
    folded
}

fn fold_unicode(text: &str) -> impl Iterator<Item = char> {
    // Only the accents of Latin, Greek and Cyrillic letters are removed: in other scripts, marks are vowels.
    let letters = text.nfkd().filter(|c| !('\u{300}'..='\u{36f}').contains(c));
    // By way of upper case, the sharp s equals "ss", and the final sigma equals the other one.
    letters.flat_map(char::to_uppercase).flat_map(char::to_lowercase).nfc()
}

/// An archive, with the address of its owner.
#[derive(Debug, Clone, Copy)]
pub enum ArchiveOf<'a> {
    /// That of a user.
    User(&'a BareJid),
    /// That of a room.
    Room(&'a BareJid),
}

/// A page of either kind of archive. [`ArchivePage`] describes the fields.
#[derive(Debug, Default)]
pub struct MessagePage {
    /// The messages, oldest first.
    pub messages: Vec<ConversationMessage>,
    /// Whether no further page follows.
    pub complete: bool,
    /// The number of matching messages, if it is known.
    pub count: Option<u64>,
    /// The last message that was examined, if the page has ended early.
    pub looked: Option<StanzaId>,
}

impl From<MessagePage> for ArchivePage {
    fn from(MessagePage { messages, complete, count, looked }: MessagePage) -> Self {
        let messages = messages.into_iter().map(|message| message.archived).collect();
        ArchivePage { messages, complete, count, looked }
    }
}

pub(crate) type Found = Result<Result<MessagePage, UnknownStanzaId>, StorageError>;

impl ArchiveOf<'_> {
    /// Reads the messages that match `query` and have all `words`.
    ///
    /// # Errors
    /// The error of the store. The inner error: the query names a message that is not in the archive.
    pub async fn read(self, storage: &Storage, query: &ArchiveQuery, words: &Words) -> Found {
        if words.is_empty() {
            return self.read_page(storage, query.clone()).await;
        }
        Box::pin(self.scan(storage, query, &|message| words.are_in(message))).await
    }

    pub(super) async fn read_page(self, storage: &Storage, query: ArchiveQuery) -> Found {
        Ok(match self {
            ArchiveOf::User(user) => storage.ask(ReadArchive { user: user.clone(), query }).await?.map(
                |ArchivePage { messages, complete, count, looked }| MessagePage {
                    messages: messages.into_iter().map(Into::into).collect(),
                    complete,
                    count,
                    looked,
                },
            ),
            ArchiveOf::Room(room) => storage.ask(ReadRoomArchive { room: room.clone(), query }).await?.map(
                |RoomMessages { messages, complete, count, looked }| MessagePage {
                    messages: messages.into_iter().map(Into::into).collect(),
                    complete,
                    count,
                    looked,
                },
            ),
        })
    }

    /// Reads the messages that match `query` and `is_match`, for a limited time.
    pub(super) async fn scan(
        self,
        storage: &Storage,
        query: &ArchiveQuery,
        is_match: &(dyn Fn(&ArchivedMessage) -> bool + Sync),
    ) -> Found {
        let mut found = MessagePage::default();
        let mut bytes = 0;
        // XEP-0059 §2.6: the number of results is optional, and only a scan of the whole archive could tell it.
        if query.limit == 0 {
            return Ok(Ok(found));
        }

        let deadline = Instant::now() + SCAN_DURATION;
        'pages: loop {
            let mut next = ArchiveQuery { limit: MAX_PAGE as u32, ..query.clone() };
            if query.backwards {
                next.before.extend(found.looked);
            } else {
                next.after.extend(found.looked);
            }
            let mut page = match self.read_page(storage, next).await? {
                Ok(page) => page,
                Err(unknown) => return Ok(Err(unknown)),
            };
            if query.backwards {
                page.messages.reverse();
            }

            found.looked =
                page.looked.or(page.messages.last().map(|message| message.archived.id)).or(found.looked);
            for message in page.messages.into_iter().filter(|message| is_match(&message.archived)) {
                if found.messages.len() >= query.limit as usize || bytes >= MAX_PAGE_BYTES {
                    found.looked = None;
                    break 'pages;
                }
                bytes += message.archived.xml.len();
                found.messages.push(message);
            }

            found.complete = page.complete;
            if found.complete {
                found.looked = None;
                break;
            }
            if found.messages.len() >= query.limit as usize || Instant::now() >= deadline {
                break;
            }
        }

        if query.backwards {
            found.messages.reverse();
        }
        Ok(Ok(found))
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::time::Timestamp;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn is_found(text: &str, content: &str) -> bool {
        let xml = format!("<message xmlns='jabber:client' from='a@b/c' to='d@e'>{content}</message>").into();
        let message = ArchivedMessage {
            id: StanzaId::from_bytes([0; 16]),
            stamp: Timestamp::from_millis(0),
            xml,
            retracted: false,
        };
        Words::parse(text).unwrap().are_in(&message)
    }

    #[test]
    fn case_accents_and_the_order_of_words_do_not_matter() {
        for (text, body, expected) in [
            ("LUNCH at", "at noon: lunchtime", true),
            ("lunch dinner", "lunch", false),
            ("r&d <b>", "R&amp;D &lt;b&gt;", true),
            ("amp", "R&amp;D", false),
            ("l%h", "lunch", false),
            ("strasse zurich", "Stra\u{df}e in Zu\u{308}rich", true),
            ("\u{39f}\u{394}\u{39f}\u{3a3}", "\u{3bf}\u{3b4}\u{3cc}\u{3c2}", true),
            ("\u{4f1a}\u{8b70}", "\u{660e}\u{65e5}\u{306e}\u{4f1a}\u{8b70}", true),
            ("\u{304b}", "\u{304c}", false),
        ] {
            assert_eq!(is_found(text, &format!("<body>{body}</body>")), expected, "{text}");
        }
    }

    /// Parts of a body as XML: accents, ligatures, composing scripts, references, CDATA and child elements.
    const BODY: &str = "([aSo /;'\n\u{df}\u{d6}\u{308}\u{338}\u{130}\u{3c2}\u{fb01}\u{304b}\u{3099}\u{1100}\u{1161}\u{ff1c}]{1,3}\
                        |&(amp|lt|gt|#13);|amp;|>|body){0,5}\
                        (&apos;|&#xf6;|<!\\[CDATA\\[<a&\\]\\]>|<i>x</i>|<body/>)?[a\u{308}]{0,2}";

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 1_000, ..ProptestConfig::default() })]
        #[test]
        fn the_prefilter_misses_no_match(
            before in "(<body/>|<body xml:lang='de'>x</body>|<x xmlns='y'><body end='1'/>z</x>)?",
            name in "(c:)?body",
            attributes in "( xml:lang='en'|\n| a='/>'| a='>&amp;')?",
            body in BODY,
            start in 0..6_usize,
            length in 1..16_usize,
        ) {
            let xml = format!(
                "<message xmlns='jabber:client' xmlns:c='jabber:client'>{before}<{name}{attributes}>{body}</{name}></message>"
            );
            let text = own_xml::read_element(xml.as_bytes()).unwrap().children().last().unwrap().text();
            let words = Words::parse(&text.chars().skip(start).take(length).collect::<String>()).unwrap();
            prop_assert!(words.may_be_in(xml.as_bytes()) || !words.are_in_text(&text), "{}", xml);
        }

        #[test]
        fn folding_in_runs_equals_folding_the_whole(text in prop_oneof![BODY, "([ -~]|\\PC|\\pM){0,12}"]) {
            prop_assert_eq!(fold(&text), fold_unicode(&text).collect::<String>());
        }
    }

    #[test]
    fn an_ordinary_message_without_the_words_is_not_parsed() {
        let xml = "<message to='ann@b'><body xml:lang='de'>&gt; K\u{f6}ln</body><x><body end='1'/><y/></x></message>";
        for text in ["ann", "body", "gt", "koln bonn"] {
            assert!(!Words::parse(text).unwrap().may_be_in(xml.as_bytes()), "{text}");
        }
    }

    #[test]
    fn only_readable_bodies_are_searched() {
        assert!(!is_found("jabber", "<body>x</body><thread>jabber</thread>"));
        assert!(!is_found("omemo", "<body>OMEMO</body><encryption xmlns='urn:xmpp:eme:0'/>"));
        assert!(Words::parse(" \t").unwrap().is_empty());
        assert_eq!(Words::parse(&"a ".repeat(MAX_WORDS + 1)), Err(SearchTooLong));
    }
}
