// The dialogs in which users change their name, picture and password.

import { isTemporary } from "../lib/util.js";
import { form, show, whileOpen } from "./dialogs.js";
import { avatar, button, fill, h, iconButton, link, update } from "./dom.js";
import { t } from "./language.js";
import { withTokenLock } from "./storage.js";
import { codeOf, explain } from "./text.js";

/** @import { App } from "./element.js" */

/** As on the pages for invitations and password resets. */
const MIN_PASSWORD_LENGTH = 8;

/** @param {App} app */
export function showAccount(app) {
  const { chat } = app;
  const name = h("input", { value: chat.person(chat.user).name, maxlength: "100", autocomplete: "name", dir: "auto" });
  const picker = h("input", { type: "file", accept: "image/png, image/jpeg, image/gif, image/webp", hidden: true });
  const picture = h("div", { class: "title portrait", tabindex: "-1" });
  const hint = h("small", {}, t("Others can reach you at {address}.", { address: chat.user }));
  const problem = h("p", { class: "error", role: "alert" });

  /** @param {Blob | null} file */
  async function setPicture(file) {
    fill(problem);
    await chat.setProfile({ picture: file }).catch((error) => {
      const isUnreadable = codeOf(error) === "not-acceptable";
      fill(problem, isUnreadable ? t("Choose a PNG, JPEG, GIF or WebP picture.") : explain(error));
    });
  }

  function render() {
    const person = chat.person(chat.user);
    // The input follows this default until the user types.
    name.defaultValue = person.name;
    update(picture, [person], () => [
      avatar(person),
      button(t("Choose picture"), () => picker.click()),
      person.picture && iconButton("delete", t("Remove picture"), () => setPicture(null)),
    ]);
  }

  picker.addEventListener("change", () => {
    if (picker.files?.[0]) void setPicture(picker.files[0]);
    picker.value = "";
  });
  const passwordButton = button(t("Change password"), () => {
    dialog.close();
    changePassword(app);
  });
  passwordButton.hidden = true;
  chat.canChangePassword().then((can) => (passwordButton.hidden = !can), (error) => fill(problem, explain(error)));
  const dialog = show(app, t("Your profile"),
    picture,
    picker,
    problem,
    form(t("Save"), [h("label", {}, t("Name"), name), hint], async () => {
      await chat.setProfile({ name: name.value.trim() });
      dialog.close();
    }),
    passwordButton,
    app.accountUrl && link(app.accountUrl, t("Your devices and data")),
  );
  whileOpen(dialog, chat.on("person", render));
  render();
}

/** @param {App} app */
function changePassword(app) {
  const field = (autocomplete = "new-password") => h("input", { type: "password", required: true, autocomplete });
  const [current, password, repeated] = [field("current-password"), field(), field()];
  const fields = [
    // Tells a password manager which entry to update.
    h("input", { value: app.chat.user, autocomplete: "username", hidden: true }),
    h("label", {}, t("Current password"), current),
    h("label", {}, t("New password"), password),
    h("label", {}, t("Repeat the password"), repeated),
    h("small", {}, t("Your other devices will have to log in again.")),
  ];

  /** The new password of an attempt that got no response. It may be the current one by now. */
  let unconfirmed = "";
  async function change() {
    const wanted = password.value;
    try {
      await app.chat.changePassword(wanted, current.value);
    } catch (error) {
      if (isTemporary(error)) unconfirmed ||= wanted;
      if (!unconfirmed || codeOf(error) !== "not-authorized") throw error;
      await app.chat.changePassword(wanted, unconfirmed);
    }
  }

  const dialog = show(app, t("Change password"), form(t("Change password"), fields, async () => {
    if (password.value !== repeated.value) throw new Error(t("The passwords do not match."));
    if ([...password.value].length < MIN_PASSWORD_LENGTH) {
      throw new Error(t("Use at least {minimum} characters.", { minimum: MIN_PASSWORD_LENGTH }));
    }
    await withTokenLock(change).catch((error) => {
      throw codeOf(error) === "not-authorized" ? new Error(t("The current password is wrong.")) : error;
    });
    dialog.close();
    show(app, t("Your password has been changed"));
  }));
  current.focus();
}
