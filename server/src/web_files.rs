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
    "lib/bookmarks.js",
    "lib/chat.js",
    "lib/contacts.js",
    "lib/context.js",
    "lib/conversation.js",
    "lib/directory.js",
    "lib/entry.js",
    "lib/feed.js",
    "lib/group.js",
    "lib/list.js",
    "lib/login.js",
    "lib/mentions.js",
    "lib/outbox.js",
    "lib/parser.js",
    "lib/people.js",
    "lib/picture.js",
    "lib/push.js",
    "lib/search.js",
    "lib/socket.js",
    "lib/stream.js",
    "lib/timeline.js",
    "lib/util.js",
    "lib/xml.js",
    "page/account.js",
    "page/bell.js",
    "page/chat.css",
    "page/composer.js",
    "page/demo.html",
    "page/demo.js",
    "page/details.js",
    "page/dialogs.js",
    "page/dom.js",
    "page/drafts.js",
    "page/element.js",
    "page/finder.js",
    "page/icon.svg",
    "page/index.html",
    "page/language.js",
    "page/main.js",
    "page/mentions.js",
    "page/message.js",
    "page/notifications.js",
    "page/search.js",
    "page/settings.js",
    "page/sidebar.js",
    "page/sign-on.js",
    "page/storage.js",
    "page/styling.js",
    "page/text.js",
    "page/thread.js",
    "page/worker.js",
];

/// Lets the node serve the files while `web.chat` is on.
pub(crate) fn serve(node: &NodeContext) {
    let files = node.state::<ChatFiles>();
    files.provide(FILES);
    files.provide_icon(include_bytes!("../web/page/icon.png"));
}
