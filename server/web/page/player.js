// Plays voice messages and videos in place.

import { button, fill, h } from "./dom.js";
import { t } from "./language.js";

/** A shared file comes without a media type (XEP-0066), so its name decides. @param {string} name */
export function playerType(name) {
  if (/\.(aac|flac|m4a|mp3|oga|ogg|opus|wav|weba)$/i.test(name)) return "audio";
  return /\.(3gp|m4v|mkv|mov|mp4|ogv|webm)$/i.test(name) ? "video" : null;
}

/**
 * Reuses the player that the message has. It keeps playing if it returns to the document within the same task.
 * @param {ParentNode} root
 * @param {{ key: string, type: "audio" | "video", url: string, name: string, isLocal: boolean }} source
 */
export function renderPlayer(root, { key, type, url, name, isLocal }) {
  const id = `${key} ${url}`;
  const existing = [...root.querySelectorAll(".player")].find((it) => it.getAttribute("data-id") === id);
  if (existing) return existing;
  const player = h("div", { class: "player", "data-id": id });
  const media = h(type, { controls: true, playsinline: true, preload: "metadata", "aria-label": name });
  let failedAt = -Infinity;
  const load = (/** @type {boolean} */ autoplay) => fill(player, Object.assign(media, { autoplay, src: url }));
  media.addEventListener("error", () => {
    const { currentTime, readyState, paused } = media;
    const isStuck = readyState === media.HAVE_NOTHING || Math.abs(currentTime - failedAt) < 1;
    if (isStuck) return fill(player, h("small", {}, t("This file cannot be played here.")), retry);
    // Browsers keep the URL to which a bucket's file redirects, and it expires after a few minutes.
    load(!paused);
    media.currentTime = failedAt = currentTime;
  });
  const play = () => {
    load(true);
    media.focus();
  };
  const retry = button(t("Retry"), play);
  // A request would reveal the reader's IP address to another host, and `preload="none"` is only a hint.
  if (isLocal) load(false);
  else fill(player, button(t("Play from {host}", { host: new URL(url).host }), play));
  return player;
}
