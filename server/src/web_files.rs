//! The web chat and its library, compiled into the binary from `server/web/`.

use althing_engine::core::context::NodeContext;
use althing_net::web::chat::{ChatFiles, File};

macro_rules! files {
    ($($path:literal),+ $(,)?) => {
        &[$(File { path: $path, content: include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/web/", $path)) }),+]
    };
}

/// The build script lists the folders.
static FILES: &[File] = include!(concat!(env!("OUT_DIR"), "/web_files.rs"));

/// Lets the node serve the files while `web.chat` is on.
pub(crate) fn serve(node: &NodeContext) {
    let files = node.state::<ChatFiles>();
    files.provide(FILES);
    files.provide_icon(include_bytes!("../web/page/icon.png"));
}
