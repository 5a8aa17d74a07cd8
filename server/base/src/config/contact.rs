//! Section `[contact]`: contact addresses of the service.

use percent_encoding::percent_decode_str;

use althing_proto::jid::{self, BareJid};

use super::Config;
use super::section::section;
use super::validate::{Finding, finding};

section! {
    /// Contact addresses published through service discovery (XEP-0157). Each key takes a list of URIs, such as
    /// `mailto:abuse@example.org` or `xmpp:admin@example.org`. Users cannot register the accounts or create the rooms named here.
    Contact = "contact" {
        /// For complaints about abuse from this server. Addresses that begin with `xmpp:` also receive XEP-0377 reports.
        abuse: Vec<String> = Vec::new() => Kept, Reload;
        /// For messages to the administrators.
        admin: Vec<String> = Vec::new() => Kept, Reload;
        /// For feedback on the service.
        feedback: Vec<String> = Vec::new() => Kept, Reload;
        /// For sales and marketing.
        sales: Vec<String> = Vec::new() => Kept, Reload;
        /// For security problems.
        security: Vec<String> = Vec::new() => Kept, Reload;
        /// Where the status of the service is published.
        status: Vec<String> = Vec::new() => Kept, Reload;
        /// For help with the service.
        support: Vec<String> = Vec::new() => Kept, Reload;
    }
}

/// The account or room that an `xmpp:` URI points to (RFC 5122 §2.2).
fn address_of_uri(uri: &str) -> Option<BareJid> {
    let (_, rest) = uri.split_once(':').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("xmpp"))?;
    let rest = rest.split(['?', '#']).next()?;
    // §2.3: the authority is the account that the reader should use, and not the target.
    let path = match rest.strip_prefix("//") {
        Some(rest) => rest.split_once('/')?.1,
        None => rest,
    };
    let address = jid::parse(&percent_decode_str(path).decode_utf8().ok()?).ok()?;
    address.node().is_some().then(|| address.into_bare())
}

impl Contact {
    /// The accounts and rooms in all lists.
    pub fn addresses(&self) -> impl Iterator<Item = BareJid> {
        self.lists().into_iter().flat_map(|(_, uris)| uris).filter_map(|uri| address_of_uri(uri))
    }

    /// The accounts and rooms in `abuse`.
    pub fn abuse_addresses(&self) -> impl Iterator<Item = BareJid> {
        self.abuse.iter().filter_map(|uri| address_of_uri(uri))
    }

    /// The lists by the names of XEP-0157 without `-addresses`, those without an entry too.
    pub fn lists(&self) -> [(&'static str, &[String]); 7] {
        [
            ("abuse", &self.abuse),
            ("admin", &self.admin),
            ("feedback", &self.feedback),
            ("sales", &self.sales),
            ("security", &self.security),
            ("status", &self.status),
            ("support", &self.support),
        ]
    }
}

/// Whether `text` has the shape of a URI (RFC 3986 §3): a scheme, a colon, something more, nothing unprintable.
fn is_uri(text: &str) -> bool {
    let Some((scheme, rest)) = text.split_once(':') else { return false };
    let of_scheme = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.');
    let printable = |c: char| !c.is_whitespace() && !c.is_control() && !"<>\"{}|\\^`".contains(c);
    scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme.chars().all(of_scheme)
        && !rest.is_empty()
        && rest.chars().all(printable)
}

impl Config {
    pub(super) fn check_contact(&self, found: &mut Vec<Finding>) {
        for (name, list) in self.contact.lists() {
            for entry in list.iter().filter(|entry| !is_uri(entry)) {
                found.push(finding(
                    &format!("contact.{name}"),
                    format!("\"{entry}\" is no URI"),
                    "URIs, such as \"mailto:abuse@example.org\" or \"xmpp:admin@example.org\"",
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uris_have_a_scheme_and_something_behind_it() {
        for good in ["mailto:a@b", "xmpp:a@b?message", "https://x.example/y?z=1"] {
            assert!(is_uri(good), "{good}");
        }
        for bad in ["", "a@b", "mailto:", ":x", "1a:b", "mailto:a b", "x:<y>"] {
            assert!(!is_uri(bad), "{bad}");
        }
    }

    #[test]
    fn each_form_of_a_uri_has_its_address() {
        for uri in [
            "xmpp:zoë@a.test",
            "XMPP:Zo%C3%AB@A.test.",
            "xmpp:zoë@a.test/desk?message;body=x@b.test",
            "xmpp:zoë@a.test#top",
            "xmpp://guest@b.test/zoë@a.test",
        ] {
            assert_eq!(address_of_uri(uri), BareJid::new("zoë@a.test").ok(), "{uri}");
        }
        for uri in ["mailto:ann@a.test", "xmpp:a.test", "xmpp://guest@b.test", "xmpp:%FF@a.test"] {
            assert_eq!(address_of_uri(uri), None, "{uri}");
        }
    }
}
