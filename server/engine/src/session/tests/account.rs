//! The model of an account's messages and routes.

use althing_cluster::routes::BindIndex;
use althing_proto::jid::BareJid;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_storage::Mailbox;

use crate::core::message_entry::{CopyDirection, Entry};
use crate::session::delivery::{Page, Read, ReadResult};

/// Small pages, so that few messages need several.
const PAGE_MESSAGES: usize = 4;
const GAP_MESSAGES: u64 = 12;

/// The recipient of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Address {
    Account,
    Device(usize),
    /// This device has sent it to a contact.
    SentBy(usize),
}

/// A stored message. Its id is its number.
pub(super) struct Message {
    pub(super) address: Address,
    pub(super) stanza: Stanza,
    /// While it is pending: its sessions, each with the pass in which it has claimed the message.
    pub(super) sessions: Option<Vec<(BindIndex, u32)>>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Route {
    pub(super) device: usize,
    pub(super) index: BindIndex,
    pub(super) priority: Option<i8>,
}

pub(super) struct Account {
    jid: BareJid,
    /// The message with the number `n` is at `n - 1`.
    pub(super) messages: Vec<Message>,
    pub(super) routes: Vec<Route>,
    binds: u64,
}

pub(super) fn id_of(number: u64) -> StanzaId {
    StanzaId::from_bytes(u128::from(number).to_be_bytes())
}

pub(super) fn number_of(id: StanzaId) -> u64 {
    u64::try_from(u128::from_be_bytes(*id.as_bytes())).unwrap()
}

impl Account {
    pub(super) fn new(jid: BareJid) -> Self {
        Account { jid, messages: Vec::new(), routes: Vec::new(), binds: 0 }
    }

    pub(super) fn last(&self) -> u64 {
        self.messages.len() as u64
    }

    pub(super) fn message(&self, number: u64) -> &Message {
        &self.messages[usize::try_from(number).unwrap() - 1]
    }

    fn message_mut(&mut self, number: u64) -> &mut Message {
        &mut self.messages[usize::try_from(number).unwrap() - 1]
    }

    /// Gives a device a new route, as a bind or a move does.
    pub(super) fn bind(&mut self, device: usize, priority: Option<i8>) -> BindIndex {
        self.unbind(device);
        self.binds += 1;
        self.routes.push(Route { device, index: BindIndex(self.binds), priority });
        BindIndex(self.binds)
    }

    pub(super) fn unbind(&mut self, device: usize) {
        self.routes.retain(|route| route.device != device);
    }

    pub(super) fn is_live(&self, index: BindIndex) -> bool {
        self.routes.iter().any(|route| route.index == index)
    }

    pub(super) fn top_priority(&self) -> Option<i8> {
        self.routes.iter().filter_map(|route| route.priority).max().filter(|top| *top >= 0)
    }

    /// The router's choice (RFC 6121 §8.5).
    pub(super) fn choose(&self, address: Address) -> Vec<Route> {
        let top = self.top_priority();
        let addressed = self.routes.iter().find(|route| address == Address::Device(route.device));
        match (address, addressed) {
            (Address::SentBy(_), _) => Vec::new(),
            (_, Some(route)) => vec![*route],
            (_, None) => {
                self.routes.iter().filter(|route| top.is_some() && route.priority == top).copied().collect()
            }
        }
    }

    /// Whether a message is pending, but for no live session other than `own`.
    pub(super) fn is_free(&self, number: u64, own: Option<BindIndex>) -> bool {
        let is_taken = |(index, _): &(BindIndex, u32)| Some(*index) != own && self.is_live(*index);
        self.message(number).sessions.as_ref().is_some_and(|sessions| !sessions.iter().any(is_taken))
    }

    pub(super) fn acknowledge(&mut self, number: u64) {
        self.message_mut(number).sessions = None;
    }

    /// The message as a notification or a read shows it now.
    pub(super) fn entry(&self, number: u64) -> Entry {
        let message = self.message(number);
        let is_sent = matches!(message.address, Address::SentBy(_));
        Entry {
            account: self.jid.clone(),
            number: Some(number),
            id: id_of(number),
            stamp: Timestamp::from_millis(0),
            way: if is_sent { CopyDirection::Sent } else { CopyDirection::Received },
            message: Some(message.stanza.clone()),
            owed: message.sessions.iter().flatten().map(|(index, _)| *index).collect(),
            is_pending: message.sessions.is_some(),
        }
    }

    pub(super) fn read(&mut self, session: BindIndex, read: Read) -> ReadResult {
        match read {
            Read::Mailbox { .. } => {
                let pending = self.messages.iter().filter(|message| message.sessions.is_some()).count();
                ReadResult::Mailbox(Mailbox { last: self.last(), pending: pending.try_into().unwrap() })
            }
            Read::HasPending => {
                ReadResult::HasPending((1..=self.last()).any(|number| self.is_free(number, None)))
            }
            Read::Page(page) => self.claim(session, page),
            Read::Gap { first, last } => {
                let through = last.min(first + GAP_MESSAGES);
                ReadResult::Gap {
                    messages: (first..=through).map(|number| self.entry(number)).collect(),
                    through,
                }
            }
        }
    }

    fn claim(&mut self, session: BindIndex, page: Page) -> ReadResult {
        let mut messages = Vec::new();
        for number in page.after.unwrap_or(0) + 1..=self.last() {
            let is_retry =
                self.message(number).sessions.iter().flatten().any(|it| *it == (session, page.pass));
            if is_retry || self.is_free(number, page.takes_own.then_some(session)) {
                self.message_mut(number).sessions = Some(vec![(session, page.pass)]);
                messages.push(self.entry(number));
            }
            if messages.len() == PAGE_MESSAGES {
                return ReadResult::Page { messages, next: Some(number) };
            }
        }
        ReadResult::Page { messages, next: None }
    }
}
