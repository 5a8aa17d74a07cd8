//! Writes the trees in which other servers keep XML as text, so that the XML reader checks them and resolves their namespaces.

use super::{Problem, utf8};
use crate::xml::{Element, own, writer};

#[derive(Default)]
pub(super) struct XmlText(Vec<u8>);

impl XmlText {
    /// A name with markup in it would change the structure. The reader checks the rest.
    fn name(bytes: &[u8]) -> Result<&str, Problem> {
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(byte) || !byte.is_ascii();
        if bytes.iter().all(is_plain) { utf8(bytes) } else { Err("an XML name is invalid".to_owned()) }
    }

    pub(super) fn begin_tag(&mut self, name: &[u8]) -> Result<(), Problem> {
        self.0.push(b'<');
        self.0.extend(Self::name(name)?.bytes());
        Ok(())
    }

    pub(super) fn attribute(&mut self, name: &[u8], value: &[u8]) -> Result<(), Problem> {
        writer::write_attribute(Self::name(name)?, utf8(value)?, &mut self.0);
        Ok(())
    }

    pub(super) fn end_tag(&mut self) {
        self.0.push(b'>');
    }

    pub(super) fn text(&mut self, text: &[u8]) -> Result<(), Problem> {
        writer::write_text(utf8(text)?, &mut self.0);
        Ok(())
    }

    /// Ends the element whose name `begin_tag` has accepted.
    pub(super) fn close(&mut self, name: &[u8]) {
        self.0.extend([b"</", name, b">"].concat());
    }

    /// The element. Its default namespace is `jabber:client`.
    pub(super) fn finish(self) -> Result<Element, Problem> {
        own::read(&self.0).map_err(|error| error.to_string())
    }
}
