//! Reading and writing of XML, with limits (RFC 6120 §4, §11).
//!
//! [`reader::StreamReader`] parses the bytes of one stream into its header, its first-level elements and its end.
//! [`writer`] serializes elements, and [`own`] reads them again. [`build`] sets attributes: `Element::builder("iq", ns::CLIENT).set(name!("type"),
//! "result")`.

pub use minidom::Element;
/// An attribute name that is checked at compile time: `name!("to")`.
pub use rxml::xml_ncname as name;

mod boundary;
pub mod build;
pub mod error;
pub mod limits;
#[cfg(test)]
mod linear_time;
pub mod namespaces;
pub mod own;
#[cfg(test)]
mod properties;
pub mod reader;
#[cfg(test)]
mod refusals;
mod scope;
pub(crate) mod tags;
pub mod writer;
mod written;
