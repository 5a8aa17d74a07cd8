//! Section `[invitations]`: links with which people create an account or become a contact (XEP-0401).

use super::Config;
use super::section::section;
use super::urls::is_base;
use super::validate::{Finding, finding};

section! {
    /// Invitations (XEP-0401, XEP-0445, XEP-0379): links that let one person create an account, even if
    /// `registration.enabled` is false, or become a contact of the inviter.
    Invitations = "invitations" {
        /// Whether invitations can be created and used.
        enabled: bool = false => Kept, Reload;
        /// Whether any user's invitation can create an account. If false, only invitations from `althing invite` and
        /// `xmpp.admins` can, and other users can only invite existing accounts as contacts.
        by_users: bool = false => Kept, Reload;
        /// Lifetime of an invitation, in days.
        valid_days: u32 = 7, in 1..=365 => Kept, Reload;
        /// Invitations that a user can create within `valid_days`. Some clients create one each time they show the user's QR
        /// code. The limit does not apply to `xmpp.admins`.
        per_user: u32 = 50, in 0..=1000 => Kept, Reload;
        /// Public base URL of the invitation page, without a path. `/invite/` under it must be routed to `listen.web_tls`
        /// or `listen.web`. Defaults to the domain and the port of `listen.web_tls`.
        url: Option<String> = None, like "\"https://chat.example.org\"" => Machine, Reload;
    }
}

impl Config {
    /// The URL without a path at which browsers reach the invitations of `domain`. `None` if they cannot.
    pub fn invitation_url(&self, domain: &str) -> Option<String> {
        match &self.invitations.url {
            Some(url) => Some(url.trim_end_matches('/').to_owned()),
            None => self.direct_web_url(domain),
        }
    }

    pub(super) fn check_invitations(&self, found: &mut Vec<Finding>) {
        if let Some(url) = &self.invitations.url
            && !is_base(url)
        {
            let allowed = "https://, a host and an optional port, such as \"https://chat.example.org\"";
            found.push(finding("invitations.url", format!("\"{url}\" cannot be used"), allowed));
        }
    }

    pub(super) fn warn_about_invitations(&self, found: &mut Vec<Finding>) {
        let has_no_page = |domain: &String| self.invitation_url(domain).is_none();
        if self.invitations.enabled && self.xmpp.domains.iter().any(has_no_page) {
            let what =
                "is not set, so invitations have no web page and work only for people who have a client";
            let allowed = "the URL whose path /invite/ is routed to listen.web_tls or listen.web";
            found.push(finding("invitations.url", what, allowed));
        }
    }
}
