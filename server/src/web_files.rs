//! The web chat and its library, compiled into the binary from `server/web/`.

use althing_engine::core::context::NodeContext;
use althing_net::web::chat::{ChatFiles, File};

macro_rules! files {
    ($($path:literal),+ $(,)?) => {
        &[$(File { path: $path, content: include_str!(concat!("../web/", $path)) }),+]
    };
}

/// `tests/integration/python/test_web_chat.py` compares this list with the folder.
static FILES: &[File] = files![
    "althing.js",
    "lib/chat.js",
    "lib/contacts.js",
    "lib/context.js",
    "lib/conversation.js",
    "lib/entry.js",
    "lib/feed.js",
    "lib/group.js",
    "lib/list.js",
    "lib/login.js",
    "lib/outbox.js",
    "lib/socket.js",
    "lib/stream.js",
    "lib/timeline.js",
    "lib/util.js",
    "lib/xml.js",
    "page/chat.css",
    "page/composer.js",
    "page/demo.html",
    "page/demo.js",
    "page/dialogs.js",
    "page/dom.js",
    "page/element.js",
    "page/icon.svg",
    "page/index.html",
    "page/main.js",
    "page/message.js",
    "page/settings.js",
    "page/sidebar.js",
    "page/text.js",
    "page/thread.js",
];

/// Lets the node serve the files while `web.chat` is on.
pub(crate) fn serve(node: &NodeContext) {
    node.state::<ChatFiles>().provide(FILES);
}
