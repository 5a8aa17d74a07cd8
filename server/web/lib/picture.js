// Profile pictures and photos: raster images of a limited size and without a location, whatever type they claim.

import { ChatError, base64 } from "./util.js";

/** The default of `limits.vcard_bytes`. */
const MAX_BASE64_LENGTH = 262_144;
/** Everyone who sees the user downloads the picture, so larger ones are scaled down. */
const SMALL_BYTES = 40_000;
const SIDE_PIXELS = 256;
/** Limits the shorter side of a photo, so that panoramas and long screenshots stay legible. */
const PHOTO_PIXELS = 1536;
const MAX_PHOTO_BYTES = 64 * 2 ** 20;
const SIGNATURES = {
  "image/png": /^\x89PNG/, "image/jpeg": /^\xff\xd8\xff/, "image/gif": /^GIF8/, "image/webp": /^RIFF....WEBP/s,
};
/** HEIF, AVIF, TIFF and raw formats, for which many systems know no media type. */
const CAMERA_SIGNATURES = /^(....(ftyp(hei|hev|m[is]f|avi|crx)|JXL )|II(\*\0|RO|U\0)|MM\0\*|FUJIFILM)/s;
/** The names of the blocks that can hold a location. A chance match is harmless. @type {Record<string, RegExp>} */
const METADATA = {
  "image/png": /[ez]XIf|tEXt|[iz]TXt|caBX/, "image/gif": /XMP Data|MGK8BIM|C2PA/, "image/webp": /EXIF|XMP |C2PA/,
};
/** Animations and multi-page TIFF, of which a canvas would keep one frame. */
const SEQUENCES = /^(GIF8|....ftypavis|II\*|MM\0)|\0\0\0[\b]acTL|ANIM.\0\0\0/s;

/** @param {Blob} blob */
const readStart = async (blob) => String.fromCharCode(...new Uint8Array(await blob.slice(0, 12).arrayBuffer()));
/** @param {Blob} blob */
const readLatin1 = async (blob) => new TextDecoder("latin1").decode(await blob.arrayBuffer());
/** @param {string} content */
const mayHaveLocation = (content, type = "") => METADATA[type]?.test(content) ?? true;

/** @param {string} start the first 12 bytes */
const detectType = (start) => Object.entries(SIGNATURES).find(([, signature]) => signature.test(start))?.[0];

/** The `data:` URL for a vCard's Base64, which can have line breaks. @param {string} wrapped */
export function readPicture(wrapped) {
  const data = wrapped.replace(/\s/g, "");
  const isValid = data.length <= MAX_BASE64_LENGTH && /^[A-Za-z\d+/]{16,}={0,2}$/.test(data);
  const type = isValid && detectType(atob(data.slice(0, 16)));
  return type ? `data:${type};base64,${data}` : null;
}

/** @param {number} width @param {number} height */
function createPen(width, height) {
  const pen = /** @type {OffscreenCanvasRenderingContext2D} */ (new OffscreenCanvas(width, height).getContext("2d"));
  return Object.assign(pen, { fillStyle: "white", imageSmoothingQuality: "high" });
}

/**
 * Scales a photo down, and drops its metadata. Returns `file` itself if it needs neither, or is no photo.
 * Returns null if it may have a location that this browser cannot remove.
 * @param {File} file
 */
export async function cleanPhoto(file) {
  const start = await readStart(file);
  const type = detectType(start);
  if (!type && !CAMERA_SIGNATURES.test(start) && !/^image\/(?!svg)/.test(file.type)) return file;
  if (file.size > MAX_PHOTO_BYTES) return null;
  const content = await readLatin1(file);
  const copy = SEQUENCES.test(content) ? null : await redraw(file, type).catch(() => null);
  if (mayHaveLocation(content, type)) return copy?.file ?? null;
  return copy?.isScaled && copy.file.size < file.size ? copy.file : file;
}

/** Copies only the pixels. Decoding applies the Exif orientation. @param {File} file @param {string} [type] */
async function redraw(file, type) {
  const image = await createImageBitmap(file);
  const scale = Math.min(1, PHOTO_PIXELS / Math.min(image.width, image.height));
  const [width, height] = [Math.round(image.width * scale), Math.round(image.height * scale)];
  const pen = createPen(width, height);
  pen.drawImage(image, 0, 0, width, height);
  image.close();
  const hasAlpha = () => pen.getImageData(0, 0, width, height).data.some((byte, at) => at % 4 === 3 && byte < 255);
  const isPng = type === "image/png" || (type !== "image/jpeg" && hasAlpha());
  const blob = await pen.canvas.convertToBlob({ type: isPng ? "image/png" : "image/jpeg", quality: 0.85 });
  const name = file.name.replace(/\.\w+$/, "") + (isPng ? ".png" : ".jpg");
  return { file: new File([blob], name, { type: blob.type }), isScaled: scale < 1 };
}

/** Crops a picture to a square, and scales it down. @param {Blob} picture */
async function shrink(picture) {
  const image = await createImageBitmap(picture).catch((cause) => {
    throw new ChatError("not-acceptable", "the picture cannot be read", { cause });
  });
  const side = Math.min(image.width, image.height);
  const size = Math.min(side, SIDE_PIXELS);
  const pen = createPen(size, size);
  pen.fillRect(0, 0, size, size);
  pen.drawImage(image, (image.width - side) / 2, (image.height - side) / 2, side, side, 0, 0, size, size);
  return pen.canvas.convertToBlob({ type: "image/jpeg", quality: 0.85 });
}

/** The type and Base64 for a vCard. @param {Blob} picture */
export async function writePicture(picture) {
  const type = detectType(await readStart(picture));
  if (!type) throw new ChatError("not-acceptable", "the picture must be a PNG, JPEG, GIF or WebP image");
  // A photo's metadata can include its location, and the profile is public.
  const isRedrawn = "OffscreenCanvas" in globalThis
    && (picture.size > SMALL_BYTES || mayHaveLocation(await readLatin1(picture), type));
  const sent = isRedrawn ? await shrink(picture) : picture;
  if ((sent.size * 4) / 3 > MAX_BASE64_LENGTH) throw new ChatError("not-acceptable", "the picture is too large");
  return { type: isRedrawn ? sent.type : type, data: base64(new Uint8Array(await sent.arrayBuffer())) };
}
