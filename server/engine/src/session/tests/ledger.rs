//! The messages that one stream is owed, and those that its client has received: the promises as checks.

use std::collections::VecDeque;

/// A broken promise.
pub(super) type Checked = Result<(), String>;

/// A set of message numbers.
#[derive(Debug, Default, Clone)]
pub(super) struct Numbers(Vec<bool>);

impl Numbers {
    pub(super) fn contains(&self, number: u64) -> bool {
        self.0.get(usize::try_from(number).unwrap()) == Some(&true)
    }

    /// Returns whether the number was in the set before.
    pub(super) fn set(&mut self, number: u64, is_member: bool) -> bool {
        let position = usize::try_from(number).unwrap();
        if self.0.len() <= position {
            self.0.resize(position + 64, false);
        }
        std::mem::replace(&mut self.0[position], is_member)
    }
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The messages that the stream has to get, and has not got yet. It may get others, such as those that another device has left.
    pub(super) owed: VecDeque<u64>,
    pub(super) received: Numbers,
}

impl Ledger {
    /// The client reads a message or its copy.
    pub(super) fn receive(&mut self, number: u64) -> Checked {
        if self.received.set(number, true) {
            return Err(format!("promise 4: message {number} arrives twice"));
        }
        match self.owed.binary_search(&number) {
            Ok(0) => self.owed.pop_front(),
            Ok(_) => {
                return Err(format!("promise 19 or 3: message {number} arrives before {}", self.owed[0]));
            }
            Err(_) => None,
        };
        Ok(())
    }

    /// The stream is intact, and nothing more will happen.
    pub(super) fn check_complete(&self) -> Checked {
        self.owed.front().map_or(Ok(()), |number| Err(format!("promise 19: message {number} never arrives")))
    }
}
