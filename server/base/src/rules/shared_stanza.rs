//! A stanza that many receivers share, on this node and on others.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use althing_proto::jid::Jid;
use althing_proto::stanza::{Broadcast, Stanza};

use crate::rules::own_xml;

/// A stanza that is serialized once, and parsed at most once on each other node. It is encoded as a standalone XML document.
#[derive(Debug, Clone)]
pub struct SharedStanza(Arc<Forms>);

#[derive(Debug)]
struct Forms {
    xml: Bytes,
    parsed: OnceLock<Option<Broadcast>>,
}

impl SharedStanza {
    /// The stanza as a standalone XML document.
    pub fn xml(&self) -> &Bytes {
        &self.0.xml
    }

    /// The stanza; `None` if the bytes from another node or from the store are none.
    pub fn stanza(&self) -> Option<&Stanza> {
        self.parsed().map(Broadcast::stanza)
    }

    /// The copy for one receiver.
    pub fn copy_for(&self, to: &Jid) -> Option<Stanza> {
        self.parsed().map(|parsed| parsed.copy_for(to.clone()))
    }

    fn parsed(&self) -> Option<&Broadcast> {
        self.0.parsed.get_or_init(|| own_xml::read_stanza(&self.0.xml).map(Broadcast::new)).as_ref()
    }
}

impl From<Stanza> for SharedStanza {
    fn from(stanza: Stanza) -> Self {
        let xml = stanza.to_standalone().into();
        SharedStanza(Arc::new(Forms { xml, parsed: Some(Broadcast::new(stanza)).into() }))
    }
}

impl Serialize for SharedStanza {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.xml.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for SharedStanza {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let xml = Bytes::deserialize(deserializer)?;
        Ok(SharedStanza(Arc::new(Forms { xml, parsed: OnceLock::new() })))
    }
}
