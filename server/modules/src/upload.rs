//! XEP-0363: HTTP File Upload. The service and the files are in their own crate, `server/upload`.

use althing_base::config::Config;
use althing_engine::core::context::State;
use althing_engine::core::module::Apply;

use super::{Module, Spec};

/// The module.
pub(super) const MODULE: Upload = Upload;

pub(super) struct Upload;

impl Module for Upload {
    fn spec(&self) -> Spec {
        Spec {
            name: "upload",
            document: "XEP-0363",
            version: "1.2.0",
            title: "HTTP File Upload, also in the namespace before version 0.3",
        }
    }

    fn start(&self, config: &Config, state: &mut State) -> anyhow::Result<()> {
        althing_upload::start(config, state)
    }

    fn reload(&self, config: &Config) -> anyhow::Result<Apply> {
        althing_upload::reload(config)
    }
}
