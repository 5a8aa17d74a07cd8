//! XEP-0379: Pre-Authenticated Roster Subscription. Approves a request that contains the token of an invitation, in place of
//! the inviter's client.

use std::sync::Arc;

use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::Effects;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::roster::SubscriptionKind;
use althing_proto::stanza::Stanza;
use althing_storage::{ApproveInvitee, Changed};

use super::{InvitationError, Token, find_open, id_of};
use crate::pubsub::last_items_for;
use crate::roster::{changed_effects, subscription_stanza};

/// §3.5: approves the subscription request of `invitee`, and asks for the invitee's presence. `None` if the request has no
/// valid token of this server. It is an ordinary request then (§4.1), and may have a token of the inviter's client.
pub(crate) async fn approve(
    node: &Arc<NodeContext>,
    inviter: &BareJid,
    invitee: &BareJid,
    request: &Stanza,
) -> Option<Effects> {
    let token = Token::parse(request.element().get_child("preauth", ns::PARS)?.attr("token")?)?;
    let changed = match use_token(node, &token, inviter, invitee).await {
        Ok(changed) => changed?,
        Err(InvitationError::Refused(_)) => return None,
        Err(error) => {
            tracing::warn!(
                %error,
                "cannot process an invitation: the subscription request needs manual approval"
            );
            return None;
        }
    };
    tracing::info!(jid = %inviter, from = %invitee, invitation = id_of(&token.hash()), "contact added by invitation");

    let to_invitee = |kind| Effect::Route(subscription_stanza(kind, inviter, invitee));
    // The change causes presence to the invitee, which must arrive after the approval.
    let mut effects = vec![to_invitee(SubscriptionKind::Subscribed)];
    effects.extend(changed_effects(inviter, invitee, &changed));
    effects.push(to_invitee(SubscriptionKind::Subscribe));
    effects.extend(last_items_for(node, inviter, invitee).await);
    Some(effects)
}

async fn use_token(
    node: &NodeContext,
    token: &Token,
    inviter: &BareJid,
    invitee: &BareJid,
) -> Result<Option<Changed>, InvitationError> {
    let hash = token.hash();
    let now = node.now();
    // The query comes first, so that an invented token causes no write.
    find_open(node, hash, now).await?.check_subscription(inviter, now)?;
    let inviter = inviter.clone();
    let invitee = invitee.clone();
    let limits = node.roster_limits();
    Ok(node.storage.run(ApproveInvitee { hash, inviter, invitee, now, limits }).await??)
}
