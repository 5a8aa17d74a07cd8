//! The log of one client: its actions and observations in order.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context, Error, Result};

/// The identity of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Number {
    /// The sender.
    pub from: usize,
    /// The receiver.
    pub to: usize,
    /// Increases with each message of the sender.
    pub count: u64,
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.from, self.to, self.count)
    }
}

impl FromStr for Number {
    type Err = Error;

    fn from_str(text: &str) -> Result<Number> {
        let mut parts = text.split('-');
        let mut next = || parts.next().with_context(|| format!("{text:?} is no number of a message"));
        Ok(Number { from: next()?.parse()?, to: next()?.parse()?, count: next()?.parse()? })
    }
}

/// The element with which the server reports the number of handled stanzas (XEP-0198).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CountSource {
    /// `<a h=''/>`
    Answer,
    /// `<resumed h=''/>`: the stream continues.
    Resumed,
    /// `<failed h=''/>`: the stream has ended.
    Failed,
}

/// An action or an observation of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// The client has connected to the node with this number.
    Connected(usize),
    /// A stream with XEP-0198 begins. From here on, its stanzas are counted.
    Enabled,
    /// The client sends a stanza for the first time on this stream: a numbered message, or another stanza.
    Sent(Option<Number>),
    /// The server reports the number of handled stanzas of the stream.
    Handled(CountSource, u32),
    /// The server does not know the stream: `<failed/>` without a number.
    Forgotten,
    /// The client has received a message, with the id from the server (XEP-0359).
    Received(Number, Option<String>),
    /// A message of this client was returned with an error.
    Refused(Number),
    /// The client has acknowledged all stanzas that it has received so far.
    Acknowledged,
    /// The server has answered the ping that was sent right after the last [`Entry::Acknowledged`].
    Confirmed,
    /// The connection has ended.
    Broke,
    /// At the end of the test: the next message to the client in the archive of its account, with its id.
    Archived(Number, String),
}

/// The entries of a log, each with its time in milliseconds since the start of the run.
#[derive(Debug, Clone, Default)]
pub struct Log(pub Vec<(u64, Entry)>);

impl Log {
    /// The entries about one message, with the nearest beginnings and ends of streams and connections before and after them.
    pub fn about(&self, number: Number) -> Vec<&(u64, Entry)> {
        let mentions = |entry: &Entry| matches!(entry, Entry::Sent(Some(n)) | Entry::Received(n, _) | Entry::Refused(n) | Entry::Archived(n, _) if *n == number);
        let frames = |entry: &Entry| {
            matches!(
                entry,
                Entry::Connected(_)
                    | Entry::Enabled
                    | Entry::Broke
                    | Entry::Forgotten
                    | Entry::Handled(CountSource::Resumed | CountSource::Failed, _)
            )
        };
        let mut found = Vec::new();
        for (place, timed) in self.0.iter().enumerate().filter(|(_, (_, entry))| mentions(entry)) {
            let before = self.0[..place].iter().rev().find(|(_, entry)| frames(entry));
            let after = self.0[place..].iter().find(|(_, entry)| frames(entry));
            found.extend(before);
            found.push(timed);
            found.extend(after);
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_go_through_text() {
        let number = Number { from: 3, to: 0, count: 17 };
        assert_eq!(number.to_string().parse::<Number>().unwrap(), number);
        assert!("3-0".parse::<Number>().is_err());
        assert!("ping".parse::<Number>().is_err());
    }
}
