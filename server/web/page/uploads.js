// The files that a user is sending: their previews, and the queue above the input. Among the messages, a long queue
// would push the newest ones out of view.

import { takeTurns } from "../lib/util.js";
import { arrange, button, h, icon, iconButton, update } from "./dom.js";
import { t } from "./language.js";
import { explain, fileName } from "./text.js";

/** @import { Context } from "./message.js" */
/** @import { Upload } from "./outbox.js" */

/** The longer side. It is more than the size on screen, for dense displays. */
const PREVIEW_PIXELS = 512;
const MAX_PREVIEW_BYTES = 20 * 2 ** 20;

/** A decoded photo can take 200 MB. */
const decodeInTurn = takeTurns();
/** Each picture is decoded once, however often it is shown. @type {WeakMap<File, HTMLElement>} */
const previews = new WeakMap();

/**
 * Scales a picture down. Unlike a `blob:` URL, a canvas needs no exception in a content security policy.
 * @param {File} file
 */
async function drawPreview(file) {
  const image = await createImageBitmap(file);
  const scale = Math.min(1, PREVIEW_PIXELS / Math.max(image.width, image.height));
  const width = Math.ceil(image.width * scale);
  const height = Math.ceil(image.height * scale);
  const canvas = h("canvas", { width: String(width), height: String(height) });
  // WebKit shows an accelerated canvas as blank after it has moved, as from the dialog to the queue.
  const pen = canvas.getContext("2d", { willReadFrequently: true });
  if (pen) Object.assign(pen, { imageSmoothingQuality: "high" }).drawImage(image, 0, 0, width, height);
  image.close();
  return canvas;
}

/** @param {File} file */
export const isPicture = ({ type }) => /^image\/(?!svg)/.test(type);

/** A thumbnail, or an icon if the browser cannot read the file as a picture. @param {File | null} file */
function previewOf(file) {
  const known = file && previews.get(file);
  if (known) return known;
  const preview = h("span", { class: "thumbnail", "aria-hidden": "true" }, icon("file"));
  if (file && isPicture(file) && file.size <= MAX_PREVIEW_BYTES) {
    // It gets its size now, because a later change would move the button that the user is about to press.
    preview.classList.add("of-picture");
    previews.set(file, preview);
    decodeInTurn(() => drawPreview(file)).then((canvas) => preview.replaceChildren(canvas), () => {});
  }
  return preview;
}

/** The files that the user is about to send. The list can scroll, which needs the focus. @param {File[]} files */
export function renderPreviews(files) {
  const items = files.map((file) => h("li", {}, previewOf(file), h("bdi", { class: "line" }, fileName(file.name))));
  return h("ul", { class: "previews", tabindex: "0" }, ...items);
}

export class Uploads {
  #context;
  #messages;
  /** @type {WeakMap<Upload, HTMLElement>} */
  #rows = new WeakMap();
  element = h("div", { class: "uploads", "aria-live": "polite" });

  /** @param {Context} context @param {HTMLElement} messages gets the focus when an upload is discarded */
  constructor(context, messages) {
    this.#context = context;
    this.#messages = messages;
  }

  render() {
    const { app, conversation } = this.#context;
    arrange(this.element, app.outbox.uploadsOf(conversation).map((upload) => {
      const row = this.#rows.get(upload) ?? h("div", { class: "upload", tabindex: "-1" });
      this.#rows.set(upload, row);
      const isFailed = Boolean(upload.error);
      update(row, [isFailed], () => [this.#renderFile(upload), isFailed && this.#renderFailure(upload)]);
      row.querySelector("progress")?.setAttribute("value", String(upload.progress));
      return row;
    }));
  }

  /** @param {Upload} upload */
  #renderFile(upload) {
    const name = fileName(upload.name);
    const cancel = () => this.#discard(upload);
    return h("div", { class: "card" },
      previewOf(upload.file),
      h("div", { class: "grow" },
        h("bdi", { class: "line" }, name),
        !upload.error && h("progress", { "aria-label": t("Uploading {name}…", { name }) }),
      ),
      !upload.error && iconButton("close", t("Cancel upload"), cancel),
    );
  }

  /** @param {Upload} upload */
  #renderFailure(upload) {
    const { app, conversation } = this.#context;
    const { file } = upload;
    const retry = file && button(t("Retry"), () => {
      this.#discard(upload);
      app.outbox.sendFile(conversation, file).catch(app.report);
    });
    return h("div", { class: "failure" },
      h("span", { class: "error" }, t("Not sent: {reason}", { reason: explain(upload.error) })),
      retry,
      button(t("Discard"), () => this.#discard(upload)),
    );
  }

  /** @param {Upload} upload */
  #discard(upload) {
    // The pressed button is about to disappear.
    this.#messages.focus({ preventScroll: true });
    this.#context.app.outbox.discard(upload);
  }
}
