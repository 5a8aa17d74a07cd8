// The files of a conversation that are being uploaded or have failed, below its messages.

import { takeTurns } from "../lib/util.js";
import { arrange, button, h, icon, iconButton, update } from "./dom.js";
import { t } from "./language.js";
import { explain, fileName } from "./text.js";

/** @import { Context } from "./message.js" */
/** @import { Upload } from "./outbox.js" */

/** Twice the size on screen, for dense displays. */
const PREVIEW_PIXELS = 128;
const MAX_PREVIEW_BYTES = 20 * 2 ** 20;

/** A decoded photo can take 200 MB. */
const decodeInTurn = takeTurns();
/** Each picture is decoded once, however often it is shown. @type {WeakMap<File, HTMLElement>} */
const previews = new WeakMap();

/**
 * Crops a picture to a square. Unlike a `blob:` URL, a canvas needs no exception in a content security policy.
 * @param {File} file
 */
async function drawPreview(file) {
  const image = await createImageBitmap(file);
  const side = Math.min(image.width, image.height);
  const canvas = h("canvas", { width: String(PREVIEW_PIXELS), height: String(PREVIEW_PIXELS) });
  const square = /** @type {const} */ ([(image.width - side) / 2, (image.height - side) / 2, side, side]);
  canvas.getContext("2d")?.drawImage(image, ...square, 0, 0, PREVIEW_PIXELS, PREVIEW_PIXELS);
  image.close();
  return canvas;
}

/** A thumbnail, or an icon if the browser cannot read the file as a picture. @param {File | null} file */
function previewOf(file) {
  const known = file && previews.get(file);
  if (known) return known;
  const preview = h("span", { class: "thumbnail", "aria-hidden": "true" }, icon("file"));
  if (file?.type.startsWith("image/") && file.size <= MAX_PREVIEW_BYTES) {
    previews.set(file, preview);
    decodeInTurn(() => drawPreview(file)).then((canvas) => preview.replaceChildren(canvas), () => {});
  }
  return preview;
}

export class Uploads {
  #context;
  /** @type {WeakMap<Upload, HTMLElement>} */
  #rows = new WeakMap();
  element = h("div", { class: "uploads", "aria-live": "polite" });

  /** @param {Context} context */
  constructor(context) {
    this.#context = context;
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
    this.element.parentElement?.focus({ preventScroll: true });
    this.#context.app.outbox.discard(upload);
  }
}
