//! A node's diagnostics for a plug-in: the last lines of its log, and its recent problems.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::{info, warn};

use althing_base::runtime::clock::{self, Stopwatch};
use althing_base::runtime::rate_limit::{Bucket, Rate};
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_services::values::Time;

use crate::runtime::Failure;

const MAX_LINES: usize = 200;
const MAX_LINE_CHARS: usize = 2_000;
/// Senders can make a plug-in log, so its output and its failures are each limited.
const LOG_RATE: Rate = Rate::per_second(20, Duration::from_secs(10));
/// A problem is forgotten if it has not recurred for this long.
const PROBLEM_LIFETIME: Duration = Duration::from_mins(2);
/// Fewer exceptions than this are not a health condition. One call that hits a limit is.
const MIN_EXCEPTIONS: u64 = 3;
/// A shorter secret would mask innocent text.
const MIN_MASKED_BYTES: usize = 6;
/// The characters that `encodeURIComponent` escapes.
const URI_COMPONENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'!')
    .remove(b'~')
    .remove(b'*')
    .remove(b'\'')
    .remove(b'(')
    .remove(b')');

/// A line in the log of a plug-in.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LogLine {
    /// When it was written.
    pub time: Time,
    /// Whether it is from `console.warn`, `console.error` or a failure.
    pub is_warning: bool,
    /// The text, without the values of secret settings.
    pub text: String,
}

/// A problem that goes away by itself, or with the next version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Problem {
    /// The handlers of this event keep failing, so later events wait.
    Stalled {
        event: String,
        error: String,
    },
    /// Handlers keep causing the events that they handle.
    Looping,
    /// Events have expired before they were handled.
    Gap,
    Failing {
        count: u64,
        error: String,
    },
    /// Messages to a bot are not being answered.
    Backlog {
        bot: BareJid,
        reason: String,
    },
    /// A bot's handler has given up with this error. The problem lasts until the bot answers again.
    Unable {
        bot: BareJid,
        error: String,
    },
    /// The event that is being handled is from this time, which is long ago.
    Behind {
        since: Timestamp,
    },
    /// The plug-in replies in the name of an account whose inbox nobody empties.
    Unread {
        account: BareJid,
        count: u32,
    },
}

/// The fix for a restored plug-in that lacks these secret settings.
pub fn missing_secrets_fix(plugin: &str, secrets: &[String]) -> String {
    let options = String::from_iter(secrets.iter().map(|name| format!(" --secret {name}=VALUE")));
    format!("Run `althing plugin set {plugin}{options}`, or `althing plugin disable {plugin}`.")
}

/// The log and the problems of one plug-in.
pub(crate) struct Diagnostics {
    name: String,
    clock: Stopwatch,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    lines: VecDeque<LogLine>,
    /// For the output, and for failures: the rate, and the number of lines that it has suppressed.
    limits: [(Bucket, u64); 2],
    secrets: Vec<String>,
    /// The recent failures, and when the last one happened.
    failures: (u64, Option<Instant>),
    /// At most one of each kind, with the time of its last occurrence.
    problems: Vec<(Problem, Instant)>,
}

impl State {
    fn clean(&self, text: &str) -> String {
        let masked =
            self.secrets.iter().fold(text.to_owned(), |text, secret| text.replace(secret, "[secret]"));
        let mut chars = masked.chars();
        let mut line: String = chars.by_ref().take(MAX_LINE_CHARS).collect();
        line.extend(chars.next().map(|_| '…'));
        line
    }

    fn report(&mut self, problem: Problem) {
        self.problems.retain(|(other, _)| std::mem::discriminant(other) != std::mem::discriminant(&problem));
        self.problems.push((problem, Instant::now()));
    }
}

impl Diagnostics {
    pub(crate) fn new(name: &str) -> Self {
        Diagnostics { name: name.to_owned(), clock: Stopwatch::default(), state: Mutex::default() }
    }

    /// Forgets the problems of earlier versions, and masks these secrets from now on.
    pub(crate) fn begin_version<'a>(&self, secrets: impl IntoIterator<Item = &'a String>) {
        let mut state = self.state.lock();
        (state.failures, state.problems) = Default::default();
        for secret in secrets.into_iter().filter(|secret| secret.len() >= MIN_MASKED_BYTES) {
            let json = serde_json::Value::from(secret.as_str()).to_string();
            let in_json = json.strip_circumfix('"', '"').unwrap_or(secret);
            for form in
                [secret.clone(), in_json.to_owned(), utf8_percent_encode(secret, URI_COMPONENT).to_string()]
            {
                if !state.secrets.contains(&form) {
                    state.secrets.push(form);
                }
            }
        }
    }

    /// `text` without secrets, and of a limited length.
    pub(crate) fn clean(&self, text: &str) -> String {
        self.state.lock().clean(text)
    }

    /// Logs the output of `console`.
    pub(crate) fn log(&self, is_warning: bool, text: &str) {
        match self.append(false, is_warning, text) {
            Some(text) if is_warning => warn!(plugin = self.name, text, "plug-in output"),
            Some(text) => info!(plugin = self.name, text, "plug-in output"),
            None => {}
        }
    }

    /// Logs and counts a failure of `handler`.
    pub(crate) fn record_failure(&self, handler: &str, failure: &Failure) {
        let text = format!("{handler} failed: {failure}");
        if let Some(error) = self.append(true, true, &text) {
            warn!(plugin = self.name, error, "plug-in handler failed");
        }
        let mut state = self.state.lock();
        let (earlier, last) = state.failures;
        let count = if last.is_some_and(|last| last.elapsed() < PROBLEM_LIFETIME) { earlier + 1 } else { 1 };
        state.failures = (count, Some(Instant::now()));
        if count >= MIN_EXCEPTIONS || !matches!(failure, Failure::Threw(_) | Failure::Invalid(_)) {
            let error = state.clean(&text);
            state.report(Problem::Failing { count, error });
        }
    }

    /// Keeps a line, and returns it unless it exceeds the rate.
    fn append(&self, is_failure: bool, is_warning: bool, text: &str) -> Option<String> {
        let mut state = self.state.lock();
        let (bucket, suppressed) = &mut state.limits[usize::from(is_failure)];
        if bucket.try_take(LOG_RATE, 1, Duration::ZERO, self.clock.elapsed()).is_none() {
            *suppressed += 1;
            return None;
        }
        let text = match std::mem::take(suppressed) {
            0 => state.clean(text),
            count => format!("({count} lines suppressed) {}", state.clean(text)),
        };
        if state.lines.len() == MAX_LINES {
            state.lines.pop_front();
        }
        state.lines.push_back(LogLine { time: Time(clock::now()), is_warning, text: text.clone() });
        Some(text)
    }

    pub(crate) fn lines(&self) -> Vec<LogLine> {
        self.state.lock().lines.iter().cloned().collect()
    }

    pub(crate) fn report(&self, problem: Problem) {
        self.state.lock().report(problem);
    }

    /// Forgets the problems that are over.
    pub(crate) fn withdraw(&self, is_over: impl Fn(&Problem) -> bool) {
        self.state.lock().problems.retain(|(problem, _)| !is_over(problem));
    }

    /// Records that events are flowing again, so the failures of their handlers no longer matter.
    pub(crate) fn clear_stall(&self) {
        let mut state = self.state.lock();
        if state.problems.iter().any(|(problem, _)| matches!(problem, Problem::Stalled { .. })) {
            state.problems.retain(|(it, _)| !matches!(it, Problem::Stalled { .. } | Problem::Failing { .. }));
            state.failures = Default::default();
        }
    }

    /// The most important of the recent problems.
    pub(crate) fn problem(&self) -> Option<Problem> {
        let state = self.state.lock();
        let recent = state.problems.iter().filter(|(problem, at)| {
            matches!(problem, Problem::Unable { .. }) || at.elapsed() < PROBLEM_LIFETIME
        });
        let rank = |problem: &&Problem| match problem {
            Problem::Stalled { .. } | Problem::Backlog { .. } | Problem::Unable { .. } => 0,
            Problem::Looping => 1,
            Problem::Gap => 2,
            Problem::Failing { .. } => 3,
            Problem::Behind { .. } => 4,
            Problem::Unread { .. } => 5,
        };
        recent.map(|(problem, _)| problem).min_by_key(rank).cloned()
    }
}
