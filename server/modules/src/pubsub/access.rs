//! PURE: what a user may do with a node (XEP-0060 §4).

use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::pubsub::{AccessModel, Affiliation, PublishModel};
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_proto::xml::Element;
use althing_storage::PubsubNode;

/// A user who sends a request, as the owner of the node sees this user.
#[derive(Debug, Clone)]
pub(super) struct Requester {
    pub(super) account: BareJid,
    /// Whether the nodes belong to this user.
    pub(super) is_owner: bool,
    /// Whether this user may see the owner's presence.
    pub(super) sees_presence: bool,
    /// Whether the owner blocks this user.
    pub(super) is_blocked: bool,
    /// The user's groups in the owner's roster.
    pub(super) groups: Vec<String>,
    /// Whether the user is subscribed to the node. Only known if something [depends](depends_on_subscription) on it.
    pub(super) is_subscribed: bool,
}

/// Whether the rules of the node are others for subscribers.
pub(super) fn depends_on_subscription(node: &PubsubNode) -> bool {
    node.config.access == AccessModel::Authorize || node.config.publish == PublishModel::Subscribers
}

/// A condition of RFC 6120 with a condition of XEP-0060.
pub(super) fn error(condition: StanzaCondition, detail: &str) -> StanzaError {
    let detail = Element::bare(detail, ns::PUBSUB_ERRORS);
    StanzaError { application: Some(Box::new(detail)), ..StanzaError::from(condition) }
}

impl Requester {
    /// A user of whom the owner of the node knows nothing.
    pub(super) fn new(account: BareJid) -> Self {
        Requester {
            account,
            is_owner: false,
            sees_presence: false,
            is_blocked: false,
            groups: Vec::new(),
            is_subscribed: false,
        }
    }

    pub(super) fn affiliation(&self, node: &PubsubNode) -> Option<Affiliation> {
        let of_this_user = |(user, _): &&(BareJid, Affiliation)| *user == self.account;
        node.affiliations.iter().find(of_this_user).map(|(_, affiliation)| *affiliation)
    }

    /// Whether the user may configure and delete the node.
    pub(super) fn owns(&self, node: &PubsubNode) -> bool {
        self.is_owner || self.affiliation(node) == Some(Affiliation::Owner)
    }

    /// Whether the user may delete and replace the items of others (§4.1).
    pub(super) fn may_change_all(&self, node: &PubsubNode) -> bool {
        self.is_owner || matches!(self.affiliation(node), Some(Affiliation::Owner | Affiliation::Publisher))
    }

    /// Whether the user may publish items, and delete them again.
    pub(super) fn may_publish(&self, node: &PubsubNode) -> bool {
        match self.affiliation(node) {
            _ if self.is_owner => true,
            Some(Affiliation::Owner | Affiliation::Publisher | Affiliation::PublishOnly) => true,
            Some(Affiliation::Outcast) => false,
            Some(Affiliation::Member) | None => match node.config.publish {
                PublishModel::Publishers => false,
                PublishModel::Subscribers => self.is_subscribed,
                PublishModel::Open => self.check_read(node).is_ok(),
            },
        }
    }

    /// Whether the user may know that the node exists: because the user may read it, or may ask the owner for a subscription.
    pub(super) fn may_discover(&self, node: &PubsubNode) -> bool {
        let is_excluded = self.affiliation(node) == Some(Affiliation::Outcast);
        let may_ask = node.config.access == AccessModel::Authorize && self.sees_presence && !is_excluded;
        may_ask || self.check_read(node).is_ok()
    }

    /// Checks whether the user may read items and subscribe (§6.5.9). Strangers get the same error as for a node or an account
    /// that does not exist.
    pub(super) fn check_read(&self, node: &PubsubNode) -> Result<(), StanzaError> {
        if self.is_blocked && !self.is_owner {
            return Err(StanzaCondition::ItemNotFound.into());
        }

        let (is_allowed, why) = match (self.affiliation(node), node.config.access) {
            (Some(Affiliation::Owner | Affiliation::Publisher | Affiliation::Member), _) => return Ok(()),
            _ if self.is_owner => return Ok(()),
            (Some(Affiliation::Outcast | Affiliation::PublishOnly), _) => {
                return Err(StanzaCondition::Forbidden.into());
            }
            (None, AccessModel::Open) => return Ok(()),
            (None, AccessModel::Presence) => (self.sees_presence, "presence-subscription-required"),
            (None, AccessModel::Roster) => {
                let is_in = self.groups.iter().any(|group| node.config.groups.contains(group));
                (self.sees_presence && is_in, "not-in-roster-group")
            }
            (None, AccessModel::Authorize) => (self.is_subscribed, "not-subscribed"),
            (None, AccessModel::Whitelist) => (false, "closed-node"),
        };

        match (is_allowed, self.sees_presence) {
            (true, _) => Ok(()),
            (false, false) => Err(StanzaCondition::ItemNotFound.into()),
            (false, true) if why == "closed-node" => Err(error(StanzaCondition::NotAllowed, why)),
            (false, true) => Err(error(StanzaCondition::NotAuthorized, why)),
        }
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::pubsub::NodeConfig;

    use super::*;

    fn user(is_owner: bool, sees_presence: bool) -> Requester {
        let account = BareJid::new("romeo@montague.lit").unwrap();
        let groups = vec!["Friends".to_owned()];
        Requester { is_owner, sees_presence, groups, ..Requester::new(account) }
    }

    fn node(access: AccessModel) -> PubsubNode {
        let config = NodeConfig { access, groups: vec!["Friends".to_owned()], ..NodeConfig::default() };
        PubsubNode { config, ..PubsubNode::default() }
    }

    /// XEP-0060 §4.5, §6.5.9.
    #[test]
    fn each_access_model_admits_its_readers() {
        use StanzaCondition::{ItemNotFound, NotAllowed, NotAuthorized};
        for (access, contact, stranger) in [
            (AccessModel::Open, None, None),
            (AccessModel::Presence, None, Some(ItemNotFound)),
            (AccessModel::Roster, None, Some(ItemNotFound)),
            (AccessModel::Authorize, Some(NotAuthorized), Some(ItemNotFound)),
            (AccessModel::Whitelist, Some(NotAllowed), Some(ItemNotFound)),
        ] {
            let node = node(access);
            let refused =
                |requester: Requester| requester.check_read(&node).err().map(|error| error.condition);
            assert_eq!(refused(user(true, false)), None, "{access:?}");
            assert_eq!(refused(user(false, true)), contact, "{access:?}");
            assert_eq!(refused(user(false, false)), stranger, "{access:?}");
        }
        let other_group = Requester { groups: Vec::new(), ..user(false, true) };
        let refused = other_group.check_read(&node(AccessModel::Roster)).unwrap_err();
        assert_eq!(refused, error(NotAuthorized, "not-in-roster-group"));
    }

    #[test]
    fn affiliations_and_subscriptions_change_the_rules() {
        let account = user(false, false).account;
        let affiliated = |affiliation, access| {
            let affiliations = vec![(account.clone(), affiliation)];
            PubsubNode { affiliations, ..node(access) }
        };
        let stranger = user(false, false);
        let member = affiliated(Affiliation::Member, AccessModel::Whitelist);
        assert!(stranger.check_read(&member).is_ok() && !stranger.may_publish(&member));
        let publisher = affiliated(Affiliation::Publisher, AccessModel::Whitelist);
        assert!(stranger.may_publish(&publisher) && !stranger.owns(&publisher));
        let publish_only = affiliated(Affiliation::PublishOnly, AccessModel::Open);
        assert!(stranger.may_publish(&publish_only) && !stranger.may_change_all(&publish_only));
        assert!(stranger.may_change_all(&publisher) && !stranger.may_change_all(&member));
        let outcast = affiliated(Affiliation::Outcast, AccessModel::Open);
        assert!(stranger.check_read(&outcast).is_err() && !stranger.may_publish(&outcast));
        let mut subscribed = node(AccessModel::Authorize);
        subscribed.config.publish = PublishModel::Subscribers;
        assert!(!stranger.may_publish(&subscribed));
        assert!(user(false, true).may_discover(&subscribed) && !stranger.may_discover(&subscribed));
        let subscriber = Requester { is_subscribed: true, ..stranger };
        assert!(subscriber.may_publish(&subscribed) && subscriber.check_read(&subscribed).is_ok());
        let blocked = Requester { is_blocked: true, ..subscriber };
        assert!(
            [subscribed, member, node(AccessModel::Open)]
                .iter()
                .all(|node| blocked.check_read(node).is_err())
        );
    }
}
