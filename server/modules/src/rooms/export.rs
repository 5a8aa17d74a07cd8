//! PURE: the stored settings of a room as XML, for `althing export`.

use althing_proto::form::{Field, FieldKind, Form};
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_proto::ns;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

use super::options::NickRules;
use super::room::Settings;

/// The settings of a room for an export.
pub struct ExportedSettings {
    /// The configuration as a form, and the subject if there is one.
    pub elements: Vec<Element>,
    /// Whether the room stays when it is empty.
    pub is_persistent: bool,
    /// Whether not everybody can enter it and read its archive.
    pub is_private: bool,
    /// Whether an application has created it.
    pub is_managed: bool,
    /// The secret from which its occupant ids are derived.
    pub secret: [u8; 32],
    /// The user who has set the subject.
    pub subject_author: Option<BareJid>,
}

impl ExportedSettings {
    /// Reads a stored row. `None` if the room is being destroyed.
    ///
    /// # Errors
    /// The row is damaged.
    pub fn read(row: &[u8], with_password: bool) -> Result<Option<Self>, serde_json::Error> {
        let settings: Settings = serde_json::from_slice(row)?;
        if !settings.is_in_use() {
            return Ok(None);
        }

        let rules = Some(settings.options.nick_rules).filter(|rules| !rules.is_default());
        let fields =
            settings.options.form().fields.into_iter().chain(rules.into_iter().flat_map(NickRules::fields));
        let logging = settings.options.is_archive_private.then(|| settings.options.logging_field());
        let fields = fields.chain(logging).chain(settings.options.occupant_rules.fields_in_effect());
        let fields = fields.filter(|field| with_password || field.kind != Some(FieldKind::TextPrivate));
        let fields = fields.map(|field| Field { label: None, options: Vec::new(), ..field }).collect();

        let subject = settings.subject.as_ref().map(|subject| {
            Element::builder("subject", ns::CLIENT)
                .set(name!("nick"), subject.address.resource().as_str())
                .set(name!("stamp"), subject.stamp.to_xep0082())
                .append(subject.text.as_str())
                .build()
        });

        Ok(Some(ExportedSettings {
            elements: [Form { fields, ..Form::submit() }.to_element()].into_iter().chain(subject).collect(),
            is_persistent: settings.options.is_persistent,
            is_private: settings.options.least_reader() > Affiliation::None,
            is_managed: settings.is_managed,
            secret: settings.secret,
            subject_author: settings.subject.map(|subject| subject.user),
        }))
    }

    /// Whether the room has a password.
    pub fn has_password(&self) -> bool {
        self.is_on("muc#roomconfig_passwordprotectedroom")
    }

    /// Whether only members can enter.
    pub fn is_members_only(&self) -> bool {
        self.is_on("muc#roomconfig_membersonly")
    }

    fn is_on(&self, var: &str) -> bool {
        let Some(Ok(form)) = self.elements.first().map(Form::parse) else { return false };
        matches!(form.value(var), Some("1" | "true"))
    }
}
