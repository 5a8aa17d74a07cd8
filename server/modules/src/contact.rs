//! XEP-0157: Contact Addresses for XMPP Services. Adds the addresses of `[contact]` to the service discovery
//! information of the server.

use althing_engine::core::pipeline::{At, View};
use althing_proto::form::{Field, FieldKind, Form};
use althing_proto::ns;

use super::{Module, Spec};

/// The module.
pub(super) const MODULE: Contact = Contact;

pub(super) struct Contact;

impl Module for Contact {
    fn spec(&self) -> Spec {
        Spec {
            name: "contact",
            document: "XEP-0157",
            version: "1.1.1",
            title: "Contact Addresses for XMPP Services",
        }
    }

    fn extensions(&self, view: &View<'_>) -> Vec<(At, Form)> {
        let config = view.node.config();
        let lists = config.contact.lists();
        let fields: Vec<Field> = lists
            .into_iter()
            .filter(|(_, addresses)| !addresses.is_empty())
            .map(|(name, addresses)| {
                // The type is that of the registry. A field without a type could have only one value (XEP-0004 §3.2).
                Field::new(FieldKind::ListMulti, format!("{name}-addresses")).all(addresses)
            })
            .collect();
        if fields.is_empty() {
            return Vec::new();
        }
        let form = Form::result().typed(ns::SERVER_INFO);
        vec![(At::SERVER, fields.into_iter().fold(form, Form::with))]
    }
}
