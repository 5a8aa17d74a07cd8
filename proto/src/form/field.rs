//! PURE: the fields of a data form (XEP-0004 §3.2, §3.3).

use minidom::Element;

use super::FormError;
use crate::named_enum::named_enum;
use crate::ns;
use crate::xml::build::BuilderExt;
use crate::xml::name;

named_enum! {
    /// The type of a field (XEP-0004 §3.3).
    FieldKind {
        /// A boolean value.
        Boolean = "boolean",
        /// Text for the reader, such as a heading or a note.
        Fixed = "fixed",
        /// A value that is not shown and is returned unchanged.
        Hidden = "hidden",
        /// Several addresses.
        JidMulti = "jid-multi",
        /// One address.
        JidSingle = "jid-single",
        /// Several of the options.
        ListMulti = "list-multi",
        /// One of the options.
        ListSingle = "list-single",
        /// Several lines of text.
        TextMulti = "text-multi",
        /// A line of text that is hidden during input, such as a password.
        TextPrivate = "text-private",
        /// A line of text.
        TextSingle = "text-single",
    }
}

impl FieldKind {
    /// Whether a field of this type can have several values.
    pub(crate) const fn is_multi(self) -> bool {
        matches!(self, FieldKind::JidMulti | FieldKind::ListMulti | FieldKind::TextMulti | FieldKind::Fixed)
    }
}

/// A field of a form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Field {
    /// The name. Only a fixed field can have none.
    pub var: Option<String>,
    /// The type. `None` in a submission means the type that was requested, otherwise a line of text.
    pub kind: Option<FieldKind>,
    /// The label, which is shown instead of the name.
    pub label: Option<String>,
    /// An explanation of the field.
    pub description: Option<String>,
    /// Whether a submission without this field is refused.
    pub required: bool,
    /// The options, each with its label and value.
    pub options: Vec<(Option<String>, String)>,
    /// The values.
    pub values: Vec<String>,
}

impl Field {
    /// A field with this type and name.
    pub fn new(kind: FieldKind, var: impl Into<String>) -> Self {
        Field {
            var: Some(var.into()),
            kind: Some(kind),
            label: None,
            description: None,
            required: false,
            options: Vec::new(),
            values: Vec::new(),
        }
    }

    /// A line of text.
    pub fn text(var: impl Into<String>) -> Self {
        Field::new(FieldKind::TextSingle, var)
    }

    /// Lines of text.
    pub fn lines(var: impl Into<String>) -> Self {
        Field::new(FieldKind::TextMulti, var)
    }

    /// A line of text that is hidden during input.
    pub fn secret(var: impl Into<String>) -> Self {
        Field::new(FieldKind::TextPrivate, var)
    }

    /// A field for an address.
    pub fn jid(var: impl Into<String>) -> Self {
        Field::new(FieldKind::JidSingle, var)
    }

    /// A field for several addresses.
    pub fn jids(var: impl Into<String>) -> Self {
        Field::new(FieldKind::JidMulti, var)
    }

    /// A boolean field with its default value.
    pub fn flag(var: impl Into<String>, value: bool) -> Self {
        Field::new(FieldKind::Boolean, var).value(if value { "1" } else { "0" })
    }

    /// A field for one of the options.
    pub fn list(var: impl Into<String>) -> Self {
        Field::new(FieldKind::ListSingle, var)
    }

    /// Text for the reader.
    pub fn fixed(text: impl Into<String>) -> Self {
        Field { var: None, ..Field::new(FieldKind::Fixed, "") }.value(text)
    }

    /// Adds a label.
    pub fn labelled(mut self, label: impl Into<String>) -> Self {
        self.label = Some(label.into());
        self
    }

    /// Adds a description.
    pub fn described(mut self, text: impl Into<String>) -> Self {
        self.description = Some(text.into());
        self
    }

    /// Makes the field required.
    pub fn required(mut self) -> Self {
        self.required = true;
        self
    }

    /// Adds an option.
    pub fn option(mut self, label: Option<&str>, value: impl Into<String>) -> Self {
        self.options.push((label.map(str::to_owned), value.into()));
        self
    }

    /// Adds a value.
    pub fn value(mut self, value: impl Into<String>) -> Self {
        self.values.push(value.into());
        self
    }

    /// Adds several values.
    pub fn all<T: Into<String>>(mut self, values: impl IntoIterator<Item = T>) -> Self {
        self.values.extend(values.into_iter().map(Into::into));
        self
    }

    pub(super) fn parse(element: &Element) -> Result<Self, FormError> {
        let kind = element.attr("type");
        let mut field = Field {
            var: element.attr("var").map(str::to_owned),
            kind: kind.and_then(FieldKind::from_name),
            label: element.attr("label").map(str::to_owned),
            description: None,
            required: false,
            options: Vec::new(),
            values: Vec::new(),
        };
        if field.var.is_none() && field.kind != Some(FieldKind::Fixed) {
            return Err(FormError::NotAForm);
        }

        for child in element.children().filter(|child| child.has_ns(ns::DATA_FORMS)) {
            match child.name() {
                "value" => field.values.push(child.text()),
                "required" => field.required = true,
                "desc" => field.description = Some(child.text()),
                "option" => {
                    let value = child.get_child("value", ns::DATA_FORMS).map(Element::text);
                    field.options.push((child.attr("label").map(str::to_owned), value.unwrap_or_default()));
                }
                _ => {}
            }
        }
        Ok(field)
    }

    pub(super) fn to_element(&self) -> Element {
        let mut builder = Element::builder("field", ns::DATA_FORMS);
        if let Some(var) = &self.var {
            builder = builder.set(name!("var"), var);
        }
        if let Some(kind) = self.kind {
            builder = builder.set(name!("type"), kind.name());
        }
        if let Some(label) = &self.label {
            builder = builder.set(name!("label"), label);
        }

        if let Some(text) = &self.description {
            builder = builder.append(Element::builder("desc", ns::DATA_FORMS).append(text.as_str()));
        }
        if self.required {
            builder = builder.append(Element::bare("required", ns::DATA_FORMS));
        }

        let value = |value: &String| Element::builder("value", ns::DATA_FORMS).append(value.as_str()).build();
        builder = builder.append_all(self.values.iter().map(value));
        let options = self.options.iter().map(|(label, chosen)| {
            let mut option = Element::builder("option", ns::DATA_FORMS);
            if let Some(label) = label {
                option = option.set(name!("label"), label);
            }
            option.append(value(chosen)).build()
        });
        builder.append_all(options).build()
    }
}
