//! PURE. Why an order has failed: whether trying again soon can help, and what the operator has to do.

use std::time::Duration;

use instant_acme::{Error, Problem};

use althing_base::runtime::http_client::HttpError;

/// RFC 8555 §6.7: the beginning of the types of errors.
const ERROR_NAMESPACE: &str = "urn:ietf:params:acme:error:";

/// Maximum number of characters that are kept of a text of the authority.
const MAX_TEXT_CHARS: usize = 500;

/// The pause after a rate limit, if the authority names none.
const RATE_LIMIT_DELAY: Duration = Duration::from_hours(1);

/// The effect of a failure on the order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// The order can continue later.
    Passing,
    /// The order is over, and counts against the limits of the authority.
    Refused,
    /// The authority does not accept the account any more, so a new one is needed.
    AccountLost,
}

/// A failed attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) kind: FailureKind,
    /// The problem and its cure.
    pub(crate) text: String,
    /// The pause that the authority demands (RFC 8555 §6.6).
    pub(crate) retry_after: Option<Duration>,
}

impl Failure {
    pub(super) fn new(kind: FailureKind, text: impl Into<String>) -> Failure {
        Failure { kind, text: text.into(), retry_after: None }
    }

    /// A request has failed. `retry_after` is from the header of its answer.
    pub(super) fn of_request(error: &Error, retry_after: Option<Duration>) -> Failure {
        let Error::Api(problem) = error else {
            return Failure { kind: FailureKind::Passing, text: explain_error(error), retry_after };
        };

        let (kind, retry_after) = match type_of(problem) {
            "rateLimited" => (FailureKind::Passing, retry_after.or(Some(RATE_LIMIT_DELAY))),
            // RFC 8555 §7.3.6: the answer for a deactivated account. Some authorities send it with status 403.
            "unauthorized" if problem.status == Some(401) || detail(problem).contains("deactivated") => {
                (FailureKind::AccountLost, retry_after)
            }
            "accountDoesNotExist" => (FailureKind::AccountLost, retry_after),
            "badNonce" | "serverInternal" => (FailureKind::Passing, retry_after),
            _ if problem.status.is_some_and(|status| status >= 500) => (FailureKind::Passing, retry_after),
            _ => (FailureKind::Refused, retry_after),
        };

        let cure = match type_of(problem) {
            _ if kind == FailureKind::AccountLost => "The next attempt creates a new account",
            "rateLimited" => "The server will wait as long as the CA requires",
            "invalidContact" | "unsupportedContact" | "invalidEmail" => "Correct acme.email",
            "externalAccountRequired" => {
                "This server does not support external account binding: use another acme.directory"
            }
            "rejectedIdentifier" => "Use a public name that you own, or add this one to acme.skip_names",
            "caa" => CAA_CURE,
            _ if kind == FailureKind::Passing => "The CA has an internal error",
            _ => "Check [acme] in the configuration",
        };
        Failure { kind, text: format!("the CA responded: {}. {cure}", detail(problem)), retry_after }
    }

    /// The authority could not verify `name`. `problem` is its reason, if it gives one.
    pub(super) fn of_validation(name: &str, problem: Option<&Problem>) -> Failure {
        let Some(problem) = problem else {
            return Failure::new(FailureKind::Refused, "the CA abandoned the order without giving a reason");
        };
        let cure = match type_of(problem) {
            "dns" => format!("Give {name} an A or AAAA record that points to this server"),
            "caa" => CAA_CURE.to_owned(),
            "unauthorized" | "incorrectResponse" | "tls" => format!(
                "Another web server is responding for {name} on port 80. Point all of the name's A and AAAA \
                 records to this server, or have that web server forward /.well-known/acme-challenge/ to \
                 acme.listen"
            ),
            _ => format!(
                "Check that {name} has an A or AAAA record, that all of them point to this server, and that \
                 port 80 is open in the firewall and reaches acme.listen"
            ),
        };
        let text = format!(
            "the CA cannot verify the name: {}. {cure}. Then run `althing cert renew`. If the name needs no \
             certificate, add it to acme.skip_names",
            detail(problem)
        );
        Failure::new(FailureKind::Refused, text)
    }
}

const CAA_CURE: &str = "Allow the CA in the CAA records of the name and its parents";

fn type_of(problem: &Problem) -> &str {
    problem.r#type.as_deref().and_then(|kind| kind.strip_prefix(ERROR_NAMESPACE)).unwrap_or_default()
}

fn detail(problem: &Problem) -> String {
    printable(problem.detail.as_deref().or(problem.r#type.as_deref()).unwrap_or("no reason"))
}

/// A text of the authority as a part of one line.
fn printable(text: &str) -> String {
    let text = text.trim().trim_end_matches('.');
    text.chars().take(MAX_TEXT_CHARS).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

fn explain_error(error: &Error) -> String {
    let http = match error {
        Error::Timeout(_) => return "the CA has not completed the order yet".to_owned(),
        Error::Other(other) => other.downcast_ref::<HttpError>(),
        _ => None,
    };
    let cure = match http {
        Some(HttpError::Tls { .. }) => {
            "Check the clock, and install the system's CA certificates or set acme.ca"
        }
        Some(HttpError::Status(status)) if status.is_server_error() => "The CA has an internal error",
        Some(HttpError::Connect { .. } | HttpError::Timeout(_) | HttpError::Http(_)) => {
            "Check acme.directory, and that this machine can resolve names and connect to it"
        }
        _ => "Check that acme.directory is the directory of an ACME server",
    };
    format!("the CA cannot be used: {}. {cure}", printable(&error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(kind: &str, status: u16, detail: &str) -> Problem {
        let kind = format!("{ERROR_NAMESPACE}{kind}");
        let detail = Some(detail.to_owned());
        Problem { r#type: Some(kind), detail, status: Some(status), subproblems: Vec::new() }
    }

    #[test]
    fn the_type_of_an_error_decides_how_the_order_goes_on() {
        for (kind, status, expected) in [
            ("rateLimited", 429, FailureKind::Passing),
            ("serverInternal", 500, FailureKind::Passing),
            ("badNonce", 400, FailureKind::Passing),
            ("accountDoesNotExist", 400, FailureKind::AccountLost),
            ("unauthorized", 401, FailureKind::AccountLost),
            ("rejectedIdentifier", 400, FailureKind::Refused),
            ("new", 400, FailureKind::Refused),
        ] {
            let failure = Failure::of_request(&Error::Api(problem(kind, status, "x")), None);
            assert_eq!(failure.kind, expected, "{kind}");
            assert_eq!(failure.retry_after.is_some(), kind == "rateLimited", "{kind}");
        }
    }

    #[test]
    fn a_failed_validation_names_its_cure_in_one_short_line() {
        let detail = format!("a\n\u{1b}[2J{}", "x".repeat(10_000));
        for (kind, cure) in [
            ("dns", "Give a.example an A or AAAA record"),
            ("connection", "port 80 is open"),
            ("unauthorized", "Another web server is responding"),
            ("caa", "CAA records"),
        ] {
            let text = Failure::of_validation("a.example", Some(&problem(kind, 400, &detail))).text;
            assert!(text.contains(cure) && text.len() < 1_000 && !text.contains(char::is_control), "{text}");
        }
    }
}
