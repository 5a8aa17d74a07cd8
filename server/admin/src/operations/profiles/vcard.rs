//! Reads and sets any field of a vCard (XEP-0054), for the ejabberd API. These count as `get_profile` and `put_profile`.

use althing_modules::vcard;
use althing_proto::ns;
use althing_proto::xml::Element;
use althing_services::vcard_fields::{self as fields, Field};

use super::{GetProfile, PutProfile};
use crate::operations::prelude::*;
use crate::operations::values::check_text;

/// The children of a vCard that have a text.
const PLAIN: [&str; 15] = [
    "FN",
    "NICKNAME",
    "BDAY",
    "JABBERID",
    "MAILER",
    "TZ",
    "TITLE",
    "ROLE",
    "NOTE",
    "PRODID",
    "REV",
    "SORT-STRING",
    "UID",
    "URL",
    "DESC",
];
/// The children that have parts.
const STRUCTURED: [(&str, &[&str]); 9] = [
    ("N", &["FAMILY", "GIVEN", "MIDDLE", "PREFIX", "SUFFIX"]),
    ("ADR", &["POBOX", "EXTADD", "STREET", "LOCALITY", "REGION", "PCODE", "CTRY"]),
    ("LABEL", &["LINE"]),
    ("GEO", &["LAT", "LON"]),
    ("ORG", &["ORGNAME", "ORGUNIT"]),
    ("CATEGORIES", &["KEYWORD"]),
    ("PHOTO", &["TYPE", "BINVAL", "EXTVAL"]),
    ("LOGO", &["TYPE", "BINVAL", "EXTVAL"]),
    ("KEY", &["TYPE", "CRED"]),
];
/// The empty elements that describe a telephone number.
const PHONE_KINDS: [&str; 13] =
    ["HOME", "WORK", "VOICE", "FAX", "PAGER", "MSG", "CELL", "VIDEO", "BBS", "MODEM", "ISDN", "PCS", "PREF"];

/// The place of a text in a vCard.
#[derive(Clone, Copy)]
enum Place {
    Field(Field),
    /// The telephone number of this kind.
    Phone(&'static str),
}

impl Place {
    fn named(name: &str, part: Option<&str>) -> Result<Place, Error> {
        let find = |names: &[&'static str], wanted: &str| names.iter().copied().find(|it| *it == wanted);
        let place = match (name, part) {
            ("EMAIL", None | Some("USERID")) => Some(Place::Field(fields::EMAIL)),
            ("TEL", None | Some("NUMBER")) => Some(Place::Field(fields::PHONE)),
            ("TEL", Some(kind)) => find(&PHONE_KINDS, kind).map(Place::Phone),
            (_, None) => find(&PLAIN, name).map(|name| Place::Field(Field::Plain(name))),
            (_, Some(part)) => STRUCTURED
                .into_iter()
                .find(|(known, _)| *known == name)
                .and_then(|(name, parts)| Some(Place::Field(Field::Part(name, find(parts, part)?)))),
        };
        place.ok_or_else(|| {
            let path = part.map_or_else(|| name.to_owned(), |part| format!("{name} {part}"));
            Error::invalid(format!(
                "a vCard has no text in \"{path}\": use a field of XEP-0054, such as FN or N GIVEN"
            ))
        })
    }

    fn read(self, vcard: &Element) -> Option<String> {
        match self {
            Place::Field(field) => field.read(vcard),
            Place::Phone(kind) => {
                let phone = vcard.children().find(|child| is_phone(child, kind))?;
                phone.get_child("NUMBER", ns::VCARD).map(Element::text).filter(|number| !number.is_empty())
            }
        }
    }

    /// An empty text removes the value.
    fn write(self, vcard: &mut Element, text: &str) {
        let kind = match self {
            Place::Field(field) => return field.write(vcard, text),
            Place::Phone(kind) => kind,
        };
        let mut phones = Vec::new();
        while let Some(phone) = vcard.remove_child("TEL", ns::VCARD) {
            phones.push(phone);
        }
        phones.retain(|phone| !is_phone(phone, kind));
        if !text.is_empty() {
            let number = Element::builder("NUMBER", ns::VCARD).append(text);
            phones.push(
                Element::builder("TEL", ns::VCARD)
                    .append(Element::bare(kind, ns::VCARD))
                    .append(number)
                    .build(),
            );
        }
        for phone in phones {
            vcard.append_child(phone);
        }
    }
}

fn is_phone(element: &Element, kind: &str) -> bool {
    element.is("TEL", ns::VCARD) && element.has_child(kind, ns::VCARD)
}

/// Names a field of a user's vCard, and reads it.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct GetVcardField {
    pub(crate) user: String,
    /// A child of the vCard, such as `FN` or `N`.
    pub(crate) name: String,
    /// A child of that, such as `GIVEN`.
    pub(crate) part: Option<String>,
}

/// The value of a field.
#[derive(Serialize, JsonSchema)]
pub(crate) struct VcardText {
    pub(crate) has_vcard: bool,
    pub(crate) text: Option<String>,
}

impl Operation for GetVcardField {
    type Output = VcardText;

    const SPEC: Spec = GetProfile::SPEC;

    async fn run(self, call: &Call<'_>) -> Result<VcardText, Error> {
        let user = call.account(&self.user)?;
        let place = Place::named(&self.name, self.part.as_deref())?;
        call.need_existing(&user).await?;
        let vcard = vcard::load(&call.node.storage, &user).await?;
        Ok(VcardText { has_vcard: vcard.is_some(), text: vcard.and_then(|vcard| place.read(&vcard)) })
    }
}

/// Sets a field. It does not publish a nickname or an avatar.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct PutVcardField {
    pub(crate) field: GetVcardField,
    pub(crate) text: String,
}

impl Operation for PutVcardField {
    type Output = Changed;

    const SPEC: Spec = PutProfile::SPEC;

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let user = call.account_to_change(&self.field.user).await?;
        let place = Place::named(&self.field.name, self.field.part.as_deref())?;
        check_text(&self.text)?;
        call.need_existing(&user).await?;
        let changed = vcard::manage(call.node, &user, |vcard| place.write(vcard, &self.text)).await?;
        if changed {
            tracing::info!(jid = %user, "profile changed by {}", call.caller.role);
        }
        Ok(Changed { changed })
    }
}
