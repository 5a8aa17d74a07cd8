// Voice messages, videos and photos in the web chat, in Chromium.
// Usage: node media.mjs ALTHING NODE_AS_JSON
//
// The files in media/ were generated with FFmpeg and Pillow. Each picture is white in its left half, and all but the GIF
// have LOCATION among their GPS tags. turned.jpg is 2400 by 1600 pixels, with the Exif orientation 6.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { until, within } from "./person.mjs";
import { Team, act, button, confirm, input, inspect, message, open, say } from "./webchat.mjs";

const LOCATION = "SECRET PLACE";
const [althing, json] = process.argv.slice(2);
const team = await Team.start(althing, JSON.parse(json));
const [ANN, BEN] = [await team.addUser(1, "Ann"), await team.addUser(2, "Ben")];
await team.send(BEN, ANN, "Hello");
const ann = await (await team.newDevice()).newPage();
// Keeps the connection, to send stanzas as other clients write them.
await ann.addInitScript(() => {
  const { send } = WebSocket.prototype;
  WebSocket.prototype.send = function (data) {
    window.sendRaw = send.bind(this);
    window.sendRaw(data);
  };
});
await team.logIn(ann, ANN);
const ben = await team.logIn(await (await team.newDevice()).newPage(), BEN);
await Promise.all([open(ann, "Ben"), open(ben, "Ann")]);

const pathOf = (name) => join(import.meta.dirname, "media", name);
const picker = ann.locator(".composer [type=file]");
const attach = (...names) => picker.setInputFiles(names.map(pathOf));
const playerOf = (name) => message(ben, name).locator("audio, video");
const playsBeyond = (name, seconds) =>
  until(`${name} plays`, () => playerOf(name).evaluate((it, time) => it.currentTime > time, seconds));

/** The bytes and size of a picture that Ben has received, and the pixel in its top right corner. */
async function received(name) {
  const picture = await ben.getByAltText(name).evaluate(async ({ src }) => {
    const blob = await (await fetch(src)).blob();
    const image = await createImageBitmap(blob);
    const pen = new OffscreenCanvas(1, 1).getContext("2d");
    pen.drawImage(image, 1 - image.width, 0);
    const url = await new Promise((resolve) => {
      Object.assign(new FileReader(), { onload: ({ target }) => resolve(target.result) }).readAsDataURL(blob);
    });
    return { url, size: [image.width, image.height], corner: [...pen.getImageData(0, 0, 1, 1).data] };
  });
  return { ...picture, bytes: Buffer.from(picture.url.split(",")[1], "base64") };
}

async function photosLoseTheirLocation() {
  await attach("turned.jpg", "small.jpg", "clear.png", "sticker.webp", "long.png", "moving.gif");
  await confirm(ann, "Send");
  for (const [name, ...expected] of [
    ["turned.jpg", [1536, 2304], [255, 255, 255, 255]],
    ["small.jpg", [64, 32], [0, 0, 0, 255]],
    ["clear.png", [64, 32], [0, 0, 0, 0]],
    ["sticker.png", [64, 32], [0, 0, 0, 0]],
    ["long.png", [1080, 12000], [0, 0, 0, 255]],
  ]) {
    const { bytes, size, corner } = await received(name);
    assert.deepEqual([name, bytes.includes(LOCATION), size, corner], [name, false, ...expected]);
  }
  assert.deepEqual((await received("moving.gif")).bytes, readFileSync(pathOf("moving.gif")));
}

async function pasteDropAndOriginal() {
  const original = readFileSync(pathOf("small.jpg"));
  for (const [type, isOriginal] of [["paste", true], ["paste", false], ["drop", false]]) {
    const name = `${type}-${isOriginal}.jpg`;
    await input(ann).evaluate((target, given) => {
      const data = new DataTransfer();
      data.items.add(new File([new Uint8Array(given.bytes)], given.name));
      const Type = given.type === "paste" ? ClipboardEvent : DragEvent;
      target.dispatchEvent(new Type(given.type, { bubbles: true, clipboardData: data, dataTransfer: data }));
    }, { type, name, bytes: [...original] });
    if (isOriginal) await ann.getByLabel("Send the original").check();
    await confirm(ann, "Send");
    const { bytes } = await received(name);
    assert.deepEqual([bytes.equals(original), bytes.includes(LOCATION)], [isOriginal, isOriginal], name);
  }
}

async function aLocationThatStaysIsAnnounced() {
  await attach("phone.heic", "moving.webp", "moving.png", "small.jpg");
  await ann.getByText("The location cannot be removed from phone.heic, moving.webp, and moving.png.").waitFor();
  await inspect(ann, "photos");
  await confirm(ann, "Close");
  await attach("moving.webp");
  await confirm(ann, "Send anyway");
  await received("moving.webp");
  assert.equal(await message(ben, "phone.heic").count(), 0);
}

async function playbackSurvivesChanges() {
  const names = ["voice.oga", "clip.mp4", "voice.m4a"];
  await attach(...names);
  for (const name of names) {
    await playerOf(name).evaluate((it) => it.play());
    await playsBeyond(name, 0);
  }
  const voice = playerOf("voice.m4a");
  await voice.evaluate((it) => Object.assign(it, { currentTime: 10, playbackRate: 0.25 }));
  await say(ann, "Listen to this");
  await act(message(ann, "voice.m4a"), "React");
  await confirm(ann, "👍");
  await button(ben, "👍 1").waitFor();
  await playsBeyond("voice.m4a", Math.max(10, await voice.evaluate((it) => it.currentTime)));
  // An expired link of a bucket causes this event.
  const resumedAt = await within("the reload", voice.evaluate((it) => new Promise((resolve) => {
    it.dispatchEvent(new Event("error"));
    it.addEventListener("playing", () => resolve(it.currentTime));
  })));
  assert.ok(resumedAt >= 10, `resumed at ${resumedAt} s`);
  await inspect(ben, "players");
  const handle = await voice.elementHandle();
  await act(message(ann, "voice.m4a"), "Delete");
  await confirm(ann, "Delete");
  await until("silence", () => handle.evaluate((it) => it.paused));
}

async function unplayableAndForeignFiles() {
  await picker.setInputFiles({ name: "broken.mp4", mimeType: "video/mp4", buffer: Buffer.from("no video") });
  await message(ben, "cannot be played").getByRole("link", { name: "broken.mp4" }).waitFor();
  const url = "https://files.example/remote.m4a";
  let requests = 0;
  await ben.route(url, (route) => {
    requests += 1;
    return route.fulfill({ path: pathOf("voice.m4a") });
  });
  for (const content of [
    `<body>${url}</body><x xmlns="jabber:x:oob"><url>${url}</url></x>`,
    '<body>?</body><encryption xmlns="urn:xmpp:eme:0" namespace="urn:xmpp:omemo:2"/>',
  ]) {
    const stanza = `<message xmlns="jabber:client" type="chat" to="${BEN}">${content}</message>`;
    await ann.evaluate((it) => window.sendRaw(it), stanza);
  }
  await message(ben, "This page cannot show it").waitFor();
  await inspect(ben, "fallbacks");
  assert.equal(requests, 0);
  await button(ben, "Play from files.example").click();
  await playsBeyond("remote.m4a", 0);
}

await team.run("media", [
  photosLoseTheirLocation, pasteDropAndOriginal, aLocationThatStaysIsAnnounced, playbackSurvivesChanges,
  unplayableAndForeignFiles,
]);
