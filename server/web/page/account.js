// The dialogs in which users change their name, picture and password.

import { form, show, whileOpen } from "./dialogs.js";
import { avatar, button, fill, h, iconButton, link, update } from "./dom.js";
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
  const problem = h("p", { class: "error", role: "alert" });

  /** @param {Blob | null} file */
  async function setPicture(file) {
    fill(problem);
    await chat.setProfile({ picture: file }).catch((error) => {
      fill(problem, codeOf(error) === "not-acceptable" ? "Choose a PNG, JPEG, GIF or WebP picture." : explain(error));
    });
  }

  function render() {
    const person = chat.person(chat.user);
    // The input follows this default until the user types.
    name.defaultValue = person.name;
    update(picture, [person], () => [
      avatar(person),
      button("Choose picture", () => picker.click()),
      person.picture && iconButton("delete", "Remove picture", () => setPicture(null)),
    ]);
  }

  picker.addEventListener("change", () => {
    if (picker.files?.[0]) void setPicture(picker.files[0]);
    picker.value = "";
  });
  const passwordButton = button("Change password", () => {
    dialog.close();
    changePassword(app);
  });
  passwordButton.hidden = true;
  chat.canChangePassword().then((can) => (passwordButton.hidden = !can), (error) => fill(problem, explain(error)));
  const dialog = show(app, "Your profile",
    picture,
    picker,
    problem,
    form("Save", [h("label", {}, "Name", name), h("small", {}, `Others can reach you at ${chat.user}.`)], async () => {
      await chat.setProfile({ name: name.value.trim() });
      dialog.close();
    }),
    passwordButton,
    app.accountUrl && link(app.accountUrl, "Your devices and data"),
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
    h("label", {}, "Current password", current),
    h("label", {}, "New password", password),
    h("label", {}, "Repeat the password", repeated),
    h("small", {}, "Your other devices will have to log in again."),
  ];
  const dialog = show(app, "Change password", form("Change password", fields, async () => {
    if (password.value !== repeated.value) throw new Error("The passwords do not match.");
    if ([...password.value].length < MIN_PASSWORD_LENGTH) throw new Error(`Use at least ${MIN_PASSWORD_LENGTH} characters.`);
    await app.chat.changePassword(password.value, current.value).catch((error) => {
      throw codeOf(error) === "not-authorized" ? new Error("The current password is wrong.") : error;
    });
    dialog.close();
    show(app, "Your password has been changed");
  }));
  current.focus();
}
