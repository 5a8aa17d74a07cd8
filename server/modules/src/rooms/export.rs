//! PURE: the stored settings of a room as XML, for `althing export`.

use althing_proto::form::{Field, FieldKind, Form};
use althing_proto::ns;
use althing_proto::xml::Element;

use super::room::Settings;

/// The configuration as a form without the password, and the subject if there is one. `None` if the room is being destroyed.
///
/// # Errors
/// The row is damaged.
pub fn settings_elements(row: &[u8]) -> Result<Option<Vec<Element>>, serde_json::Error> {
    let settings: Settings = serde_json::from_slice(row)?;
    if !settings.is_in_use() {
        return Ok(None);
    }
    let fields = settings.options.form().fields.into_iter();
    let fields = fields.filter(|field| field.kind != Some(FieldKind::TextPrivate));
    let fields = fields.map(|field| Field { label: None, options: Vec::new(), ..field }).collect();
    let subject = settings.subject.map(|it| Element::builder("subject", ns::CLIENT).append(it.text).build());
    Ok(Some([Form { fields, ..Form::submit() }.to_element()].into_iter().chain(subject).collect()))
}
