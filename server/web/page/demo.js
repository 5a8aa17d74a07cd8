// The page at /chat/demo: the accounts of `althing dev --demo --browser` side by side, each on its own node.

import { connect } from "../althing.js";
import { fill, h } from "./dom.js";
import { AlthingChat } from "./element.js";
import { settings } from "./settings.js";
import { explain } from "./text.js";

const PASSWORD = "althing-demo";
const { domain, demoNodes, uploadUrl } = settings;

/**
 * @param {string} name
 * @param {string} partner
 * @param {0 | 1} node the index of the node to try first
 */
function pane(name, partner, node) {
  const element = new AlthingChat();
  const status = h("span", { class: "node" }, "connecting…");
  element.setAttribute("upload-url", uploadUrl ?? "");
  // The partner's node comes last, so that the two are still on different nodes after a failover.
  const url = [demoNodes[node], ...demoNodes.slice(2), demoNodes[1 - node]].flatMap((address) => address ?? []);
  connect({ url, user: `${name.toLowerCase()}@${domain}`, password: PASSWORD }).then((chat) => {
    const showNode = () => {
      const place = demoNodes.length > 1 ? `on dev-${demoNodes.indexOf(chat.url)}` : "online";
      fill(status, chat.state === "online" ? place : chat.state);
    };
    chat.on("state", showNode);
    showNode();
    element.chat = chat;
    const id = `${partner.toLowerCase()}@${domain}`;
    element.open(id);
    return chat.addContact(id, partner);
  }).catch((error) => fill(status, explain(error)));
  return h("section", { "aria-label": name }, h("div", { class: "title" }, h("h2", {}, name), status), element);
}

fill(document.body, h("main", { class: "demo" },
  h("header", {},
    h("img", { src: "page/icon.svg", alt: "" }),
    h("h1", {}, "Althing"),
    demoNodes.length > 2 &&
      h("p", {}, "Kill a node with ", h("code", {}, "kill -9 PID"), " and keep chatting. The terminal lists the PIDs."),
  ),
  pane("Alice", "Bob", 0),
  pane("Bob", "Alice", 1),
));
