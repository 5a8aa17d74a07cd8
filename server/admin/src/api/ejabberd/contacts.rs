//! The commands for rosters and shared groups.

use serde_json::{Value, json};

use althing_modules::groups::has_group;
use althing_storage::GroupName;

use super::arguments::{Arguments, address, word};
use super::{Answer, Context, PAGE, YES, if_found, unfinished};
use crate::operations::contacts::{Contact, ListContacts, PutContact, RemoveContact};
use crate::operations::groups::{AddGroupMember, CreateGroup, DeleteGroup, RemoveGroupMember};
use crate::operations::{Error, parse_address, parse_domain};

/// How often one request continues the deletion of a group.
const MAX_DELETION_STEPS: usize = 10;

pub(super) async fn get_roster(context: &Context, arguments: Arguments) -> Answer {
    let user = arguments.user()?;
    let page = |after| ListContacts { user: user.clone(), after, limit: PAGE };
    let mut contacts = if_found(context.list(page, |contact| contact).await)?.unwrap_or_default();
    contacts.sort_unstable_by(|one, other| one.contact.cmp(&other.contact));
    Ok(match context.version {
        0 => contacts.iter().flat_map(item_of_each_group).collect(),
        _ => contacts.iter().map(item).collect(),
    })
}

fn item(Contact { contact, name, groups, subscription, pending_out, pending_in }: &Contact) -> Value {
    let pending = match (pending_out, pending_in) {
        (true, true) => "both",
        (true, false) => "out",
        (false, true) => "in",
        (false, false) => "none",
    };
    let nick = name.as_deref().unwrap_or_default();
    json!({ "jid": contact, "nick": nick, "subscription": subscription, "pending": pending, "groups": groups })
}

/// The form of ejabberd before 23.10.
fn item_of_each_group(contact: &Contact) -> impl Iterator<Item = Value> {
    let Contact { contact: jid, name, groups, subscription, pending_out, .. } = contact;
    let nick = name.as_deref().unwrap_or_default();
    let ask = if *pending_out { "subscribe" } else { "undefined" };
    let groups = groups.iter().map(String::as_str).chain(groups.is_empty().then_some(""));
    groups.map(move |group| json!({ "jid": jid, "nick": nick, "subscription": subscription, "ask": ask, "group": group }))
}

fn with_current_names(arguments: Arguments) -> Arguments {
    arguments.alias("localserver", "localhost").alias("server", "host")
}

pub(super) async fn add_rosteritem(context: &Context, mut arguments: Arguments) -> Answer {
    let groups = match arguments.has("group") {
        true => arguments.list("group", &[';'])?,
        false => arguments.list("groups", &[])?,
    };
    let [owner, domain, user, host, nick, subscription] =
        with_current_names(arguments).texts(["localuser", "localhost", "user", "host", "nick", "subs"])?;
    let contact = PutContact {
        user: address(&owner, &domain)?,
        contact: address(&user, &host)?,
        name: Some(nick),
        groups: Some(groups),
        subscription: Some(word("subs", &subscription)?),
        one_sided: true,
    };
    context.change(contact).await
}

pub(super) async fn delete_rosteritem(context: &Context, arguments: Arguments) -> Answer {
    let [owner, domain, contact_name, contact_host] =
        with_current_names(arguments).texts(["localuser", "localhost", "user", "host"])?;
    let user = address(&owner, &domain)?;
    let contact = address(&contact_name, &contact_host)?;
    // In ejabberd, this ends the subscriptions on both sides.
    if_found(context.run(RemoveContact { user, contact, one_sided: false }).await)?;
    Ok(YES.into())
}

/// The domain of a group: its host, if that is isolated or has such a group, or if the caller cannot use server-wide groups.
async fn domain_of(context: &Context, name: &str, host: &str) -> Result<Option<String>, Error> {
    let node = &context.operations.node;
    context.caller.need_domain(parse_address(host)?.domain().as_str())?;
    let domain = parse_domain(host, &node.config().xmpp.domains)?.as_str().to_owned();
    let has_all = node.config().xmpp.domains.iter().all(|domain| context.caller.has_domain(domain));
    let key = GroupName { domain: Some(&domain), name }.key();
    let is_isolated = node.config().is_isolated(&domain);
    Ok((!has_all || is_isolated || has_group(node, &key).await?).then_some(domain))
}

pub(super) async fn srg_create(context: &Context, mut arguments: Arguments) -> Answer {
    let shown = arguments.list("display", &['\n'])?;
    let [group, host, label, description] =
        arguments.alias("name", "label").texts(["group", "host", "label", "description"])?;
    let domain = domain_of(context, &group, &host).await?;
    let refusal = if shown != [group.as_str()] && shown != [format!("{group}@{host}")] {
        "the members of a group see each other, and no other group: display must name only the group itself"
    } else if !label.is_empty() && label != group {
        "users see the name of a group: label must be empty, or the same as group"
    } else if !description.is_empty() {
        "groups have no description: it must be empty"
    } else {
        return context.change(CreateGroup { group, domain }).await;
    };
    Err(Error::invalid(refusal).into())
}

pub(super) async fn srg_delete(context: &Context, arguments: Arguments) -> Answer {
    let [group, host] = arguments.texts(["group", "host"])?;
    let domain = domain_of(context, &group, &host).await?;
    for _ in 0..MAX_DELETION_STEPS {
        let progress =
            if_found(context.run(DeleteGroup { group: group.clone(), domain: domain.clone() }).await)?;
        if progress.is_none_or(|progress| progress.waiting_for.is_none()) {
            return Ok(YES.into());
        }
    }
    Err(unfinished("the removal of members"))
}

pub(super) async fn srg_user_add(context: &Context, arguments: Arguments) -> Answer {
    let [user, host, group, group_host] = arguments.texts(["user", "host", "group", "grouphost"])?;
    let domain = domain_of(context, &group, &group_host).await?;
    context.change(AddGroupMember { group, domain, user: address(&user, &host)? }).await
}

pub(super) async fn srg_user_del(context: &Context, arguments: Arguments) -> Answer {
    let [user, host, group, group_host] = arguments.texts(["user", "host", "group", "grouphost"])?;
    let domain = domain_of(context, &group, &group_host).await?;
    context.change(RemoveGroupMember { group, domain, user: address(&user, &host)? }).await
}
