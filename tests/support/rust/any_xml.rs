//! PURE: unusual but valid XML, generated from a seed. The tree is built beside the text, so it does not depend on a parser.

use althing_proto::ns;
use minidom::Element;
use minidom::rxml::{Namespace, NcName};

use crate::nemesis::rng::Rng;

/// The property in which a payload is extreme.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// A small tree of mixed namespaces, attributes and texts.
    Mixed,
    /// An attribute of 8 to 12 KiB.
    LongAttribute,
    /// An attribute that grows beyond 64 KiB when its characters are escaped.
    GrowingAttribute,
    /// An element name of more than 8 KiB.
    LongName,
    /// As many levels as the caller permits.
    Deep,
    /// 50 attributes with prefixes.
    Prefixed,
    /// 2,000 to 4,000 children.
    Wide,
}

impl Shape {
    /// All shapes.
    pub const ALL: [Shape; 7] = [
        Shape::Mixed,
        Shape::LongAttribute,
        Shape::GrowingAttribute,
        Shape::LongName,
        Shape::Deep,
        Shape::Prefixed,
        Shape::Wide,
    ];
}

/// An element as a client sends it, and what it means.
#[derive(Debug, Clone)]
pub struct Payload {
    /// The text. It declares all its namespaces, so it means the same in any place.
    pub text: String,
    /// The tree.
    pub element: Element,
}

/// The namespaces of elements and attributes. The root binds each, except the empty one, to the prefix `nINDEX`.
const NAMESPACES: [&str; 8] = [
    "",
    ns::CLIENT,
    ns::STREAM,
    ns::SERVER,
    ns::COMPONENT_ACCEPT,
    "urn:example:a",
    "urn:example:'é'",
    ns::XML,
];

/// Pieces of texts and values: as they are sent, and as they are read.
const PIECES: [(&str, &str); 10] = [
    ("x", "x"),
    (" ", " "),
    ("'", "'"),
    (">", ">"),
    ("&lt;&amp;&quot;", "<&\""),
    ("&#13;&#10;&#9;", "\r\n\t"),
    ("]]&gt;", "]]>"),
    ("é\u{85}\u{2028}", "é\u{85}\u{2028}"),
    ("&#x1F600;", "\u{1F600}"),
    ("\u{FFFD}\u{10FFFF}", "\u{FFFD}\u{10FFFF}"),
];

/// Generates a payload with at most `depth` levels, which must be 4 or more.
pub fn generate(rng: &mut Rng, shape: Shape, depth: usize) -> Payload {
    let mut generator = Generator { rng, text: String::new() };
    let element = generator.root(shape, depth);
    Payload { text: generator.text, element }
}

/// Appends to the text of a payload. Each method returns or changes the part of the tree that it has written.
struct Generator<'a> {
    rng: &'a mut Rng,
    text: String,
}

impl Generator<'_> {
    fn root(&mut self, shape: Shape, depth: usize) -> Element {
        let default = NAMESPACES[self.rng.index(NAMESPACES.len() - 1)];
        let mut root = Element::bare("payload", default);
        self.text += &format!("<payload xmlns=\"{default}\"");
        for (index, namespace) in NAMESPACES.iter().enumerate().filter(|(_, it)| !["", ns::XML].contains(it))
        {
            self.text += &format!(" xmlns:n{index}=\"{namespace}\"");
        }
        match shape {
            Shape::LongAttribute => {
                let value = "A".repeat(8_193 + self.rng.index(4_000));
                self.attribute(&mut root, 0, "long", (&value, &value));
            }
            Shape::GrowingAttribute => {
                let value = "'".repeat(12_000 + self.rng.index(8_000));
                self.attribute(&mut root, 0, "long", (&value, &value));
            }
            Shape::Prefixed => {
                for number in 0..50 {
                    let namespace = 1 + self.rng.index(NAMESPACES.len() - 1);
                    self.attribute(&mut root, namespace, &format!("a{number}"), ("1", "1"));
                }
            }
            _ => {}
        }
        self.text.push('>');
        match shape {
            Shape::LongName => {
                let name = "n".repeat(8_193 + self.rng.index(1_000));
                self.text += &format!("<{name}/>");
                root.append_child(Element::bare(name, default));
            }
            Shape::Deep => {
                self.text += &("<d>".repeat(depth - 1) + &"</d>".repeat(depth - 1));
                let wrap = |inner, _| Element::builder("d", default).append(inner).build();
                root.append_child((2..depth).fold(Element::bare("d", default), wrap));
            }
            Shape::Wide => {
                for _ in 0..2_000 + self.rng.index(2_000) {
                    self.text += "<w/>";
                    root.append_child(Element::bare("w", default));
                }
            }
            _ => {}
        }
        self.content(&mut root, default, if shape == Shape::Mixed { 3 } else { 1 });
        self.text += "</payload>";
        root
    }

    /// Texts and up to `levels` levels of children, where the default namespace is `default`.
    fn content(&mut self, parent: &mut Element, default: &'static str, levels: usize) {
        for _ in 0..1 + self.rng.index(2) {
            let (sent, read) = match self.rng.index(4) {
                0 => ("<![CDATA[<&]]>", "<&"),
                _ => PIECES[self.rng.index(PIECES.len())],
            };
            self.text += sent;
            parent.append_text(read);
            if levels > 0 {
                let child = self.child(default, levels - 1);
                parent.append_child(child);
            }
        }
    }

    fn child(&mut self, mut default: &'static str, levels: usize) -> Element {
        let index = self.rng.index(NAMESPACES.len());
        let namespace = NAMESPACES[index];
        let local = ["a", "é", "message", "body", "features"][self.rng.index(5)];
        let has_prefix = namespace == ns::XML || !namespace.is_empty() && self.rng.index(2) == 0;
        let name = if has_prefix { format!("{}{local}", prefix(index)) } else { local.to_owned() };
        self.text += &format!("<{name}");
        if !has_prefix {
            self.text += &format!(" xmlns=\"{namespace}\"");
            default = namespace;
        }
        let mut element = Element::bare(local, namespace);
        let (namespace, value) = (self.rng.index(NAMESPACES.len()), PIECES[self.rng.index(PIECES.len())]);
        self.attribute(&mut element, namespace, "b", value);
        self.text.push('>');
        self.content(&mut element, default, levels);
        self.text += &format!("</{name}>");
        element
    }

    fn attribute(&mut self, element: &mut Element, namespace: usize, name: &str, (sent, read): (&str, &str)) {
        self.text += &format!(" {}{name}=\"{sent}\"", prefix(namespace));
        // An invalid name would be missing in the tree, so no comparison would succeed.
        if let Ok(name) = NcName::try_from(name) {
            element.attrs_mut().insert(Namespace::from(NAMESPACES[namespace]), name, read.to_owned());
        }
    }
}

/// The prefix of the namespace with this index, with its colon.
fn prefix(index: usize) -> String {
    match NAMESPACES[index] {
        "" => String::new(),
        ns::XML => "xml:".to_owned(),
        _ => format!("n{index}:"),
    }
}
