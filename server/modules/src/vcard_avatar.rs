//! XEP-0153: vCard-Based Avatars. The server adds the hash of the photo to presence, as XEP-0398 requires.
//!
//! This module only documents the specification. The `presence` module adds the hash to broadcast and directed
//! presence, with the functions in `server/base/src/rules/published_presence.rs`.

use super::{Module, Spec};

/// The module.
pub(super) const MODULE: VcardAvatar = VcardAvatar;

pub(super) struct VcardAvatar;

// There is no feature to announce: XEP-0153 defines none, and the feature of XEP-0398 is for PEP.
impl Module for VcardAvatar {
    fn spec(&self) -> Spec {
        Spec {
            name: "vcard_avatar",
            document: "XEP-0153",
            version: "1.1.1",
            title: "vCard-Based Avatars, put into presence by the server",
        }
    }
}
