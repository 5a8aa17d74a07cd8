//! The elements that `althing export` adds to XEP-0227. Binary values are in base64.

use std::collections::BTreeMap;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use althing_proto::xml::Element;
use althing_storage::{
    AccountId, Bindings, CopiedProfile, EntryLink, ImportedIdentity, MAX_ENTRY_ID_BYTES, Provisioned,
};

use super::elements::{attribute, setting, time};
use super::output::{Outcome, Output};
use crate::model::{DomainSettings, EmbeddedFile, Record, RoomSubscription, Setting};

/// The namespace of the elements.
pub(super) const NAMESPACE: &str = "urn:althing:export:0";
/// Maximum number of digests of a copied profile. Further values are copied from the directory again.
const MAX_PROFILE_DIGESTS: usize = 64;

fn text(element: &Element, name: &str) -> Option<String> {
    element.attr(name).map(str::to_owned)
}

fn flag(element: &Element, name: &str) -> bool {
    matches!(element.attr(name), Some("true" | "1"))
}

fn invalid(element: &Element, name: &str) -> String {
    format!("`{name}` of <{}> is not valid", element.name())
}

fn number<T: FromStr>(element: &Element, name: &str) -> Outcome<Option<T>> {
    Ok(element.attr(name).map(str::parse).transpose().map_err(|_| invalid(element, name))?)
}

fn binary<T: TryFrom<Vec<u8>>>(element: &Element, name: &str) -> Outcome<T> {
    let bytes = element.attr(name).and_then(|text| STANDARD.decode(text).ok());
    Ok(bytes.and_then(|bytes| T::try_from(bytes).ok()).ok_or_else(|| invalid(element, name))?)
}

fn addresses(parent: &Element, name: &str) -> Outcome<Vec<String>> {
    parent.children().filter(|child| child.is(name, NAMESPACE)).map(|child| attribute(child, "jid")).collect()
}

pub(super) fn domain(domain: &Element) -> Outcome<Record> {
    Ok(Record::Domain(DomainSettings {
        name: attribute(domain, "name")?,
        rooms: text(domain, "rooms"),
        pubsub: text(domain, "pubsub"),
        upload: text(domain, "upload"),
        admins: addresses(domain, "admin")?,
        retention_days: number(domain, "retention-days")?,
        is_isolated: flag(domain, "isolated"),
    }))
}

pub(super) fn own_settings(settings: &Element) -> Outcome<Record> {
    let mut values = BTreeMap::new();
    for child in settings.children().filter(|child| child.is("setting", NAMESPACE)) {
        values.insert(attribute(child, "name")?, attribute(child, "value")?);
    }
    Ok(Record::OwnSettings { domain: attribute(settings, "domain")?, values })
}

fn entry_link(entry: &Element) -> Outcome<EntryLink> {
    let id: Vec<u8> = binary(entry, "id")?;
    if id.len() > MAX_ENTRY_ID_BYTES {
        return Err(invalid(entry, "id").into());
    }
    let digests = entry.attr("profile").unwrap_or_default().split_whitespace().take(MAX_PROFILE_DIGESTS);
    let values: Result<Vec<u64>, _> = digests.map(str::parse).collect();
    let profile = CopiedProfile { version: 0, values: values.map_err(|_| invalid(entry, "profile"))? };
    Ok(EntryLink { entry: id, left: time(entry, "left")?, profile })
}

fn read_identity(account: &Element, out: &mut Output<'_>) -> Outcome<ImportedIdentity> {
    if let Some(element) = account.get_child("bindings", NAMESPACE) {
        let bindings = serde_json::from_str::<Bindings>(&element.text()).ok();
        out.sink.bind(bindings.filter(|it| it.check().is_ok()).ok_or("<bindings> is not valid")?);
    }
    if let Some(element) = account.get_child("provisioned", NAMESPACE) {
        let state = serde_json::from_str::<Provisioned>(&element.text()).ok();
        out.sink.provision(state.filter(|it| it.check().is_ok()).ok_or("<provisioned> is not valid")?);
    }
    let link = account.get_child("directory-entry", NAMESPACE).map(entry_link).transpose()?;
    Ok(ImportedIdentity { id: number(account, "id")?.map(AccountId), link })
}

pub(super) fn read_account(account: Outcome<Element>, out: &mut Output<'_>) -> Outcome {
    // Althing keeps both kinds of vCards, so a missing one stays missing.
    out.profile = None;
    let (identity, account) = match account.and_then(|account| Ok((read_identity(&account, out)?, account))) {
        Ok(read) => read,
        Err(failure) => {
            out.put(Record::Identity(None))?;
            return Err(failure);
        }
    };
    out.put(Record::Identity(Some(identity)))?;
    if flag(&account, "disabled") {
        out.put(Record::Disabled)?;
        out.put_all(time(&account, "disabled-since")?.map(Record::DisabledSince))?;
    }
    out.put_all(time(&account, "created")?.map(Record::Created))
}

pub(super) fn read_plugin_value(value: &Element, out: &mut Output<'_>) -> Outcome {
    let decode = |text: String| match value.attr("encoding") {
        None => Some(text),
        Some(_) => String::from_utf8(STANDARD.decode(text).ok()?).ok(),
    };
    // A key may be empty.
    let key = text(value, "key").ok_or("<plugin-value> has no `key`")?;
    let key = decode(key).ok_or_else(|| invalid(value, "key"))?;
    let json =
        decode(value.text()).filter(|json| serde_json::from_str::<serde::de::IgnoredAny>(json).is_ok());
    let json = json.ok_or("<plugin-value> does not contain JSON")?;
    out.sink.plugin_value(&out.origin, &attribute(value, "plugin")?, &key, json);
    Ok(())
}

pub(super) fn group(group: &Element) -> Outcome<Record> {
    Ok(Record::ExportedGroup {
        name: attribute(group, "name")?,
        domain: text(group, "domain"),
        directories: addresses(group, "directory")?,
        members: addresses(group, "member")?,
    }
    .visible_if(group.attr("visible") == Some("true")))
}

/// All options in a form. Unlike in the exports of other servers, an empty field is a value too.
fn settings(form: &Element) -> Vec<Setting> {
    let fields = form.children().filter_map(|field| {
        let var = field.attr("var").filter(|var| *var != "FORM_TYPE")?;
        Some(setting(
            var.to_owned(),
            field.children().filter(|child| child.name() == "value").map(Element::text),
        ))
    });
    fields.collect()
}

pub(super) fn room(jid: &str, form: &Element) -> Outcome<Record> {
    let (name, host) = jid.split_once('@').ok_or("the address of the room has no local part")?;
    Ok(Record::Room { name: name.to_owned(), host: host.to_owned(), config: settings(form) })
}

pub(super) fn room_state(state: &Element) -> Outcome<Record> {
    Ok(Record::RoomState {
        secret: binary(state, "secret")?,
        is_managed: flag(state, "managed"),
        subject_author: text(state, "subject-author"),
    })
}

pub(super) fn subject(subject: &Element) -> Outcome<Record> {
    Ok(Record::Subject { text: subject.text(), nick: text(subject, "nick"), stamp: time(subject, "stamp")? })
}

pub(super) fn room_mute(mute: &Element) -> Outcome<Record> {
    Ok(Record::RoomMute { jid: attribute(mute, "jid")?, until: time(mute, "until")? })
}

pub(super) fn read_member(item: &Element, out: &mut Output<'_>) -> Outcome {
    let jid = attribute(item, "jid")?;
    let affiliation = attribute(item, "affiliation")?;
    let reason = item.children().find(|child| child.name() == "reason").map(Element::text);
    let mut hats = Vec::new();
    for hat in item.children().filter(|child| child.is("hat", NAMESPACE)) {
        hats.push((attribute(hat, "uri")?, text(hat, "title").unwrap_or_default()));
    }
    out.put(Record::RoomAffiliation { jid: jid.clone(), affiliation, nick: text(item, "nick") })?;
    out.put(Record::MemberDetails { jid: jid.clone(), reason, hats })?;
    let Some(subscription) = item.get_child("subscription", NAMESPACE) else { return Ok(()) };
    let events = subscription.children().filter(|child| child.is("event", NAMESPACE));
    out.subscribe(RoomSubscription {
        jid,
        nick: attribute(item, "nick")?,
        nodes: events.map(|event| attribute(event, "node")).collect::<Outcome<_>>()?,
        owns_membership: flag(subscription, "owns-membership"),
        owns_nick: flag(subscription, "owns-nick"),
        is_muted: flag(subscription, "muted"),
    })
}

pub(super) fn service_node(node: &Element) -> Outcome<Record> {
    Ok(Record::ServiceNode { service: attribute(node, "service")?, creator: text(node, "creator") })
}

pub(super) fn file(file: &Element) -> Outcome<Record> {
    Ok(Record::EmbeddedFile(EmbeddedFile {
        owner: attribute(file, "owner")?,
        id: binary(file, "id")?,
        name: attribute(file, "name")?,
        media_type: attribute(file, "type")?,
        size: number::<u64>(file, "size")?.filter(|size| *size > 0).ok_or_else(|| invalid(file, "size"))?,
        uploaded: time(file, "uploaded")?.ok_or_else(|| invalid(file, "uploaded"))?,
        expires: time(file, "expires")?,
        is_lasting: flag(file, "lasting"),
    }))
}

pub(super) fn file_chunk(chunk: &Element) -> Outcome<Record> {
    Ok(Record::FileChunk(STANDARD.decode(chunk.text().trim()).map_err(|_| "<chunk> is not valid base64")?))
}
