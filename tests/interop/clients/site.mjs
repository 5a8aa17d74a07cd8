// Fills a node with users, groups and messages through the HTTP API.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { DOMAIN } from "./person.mjs";

export const MARKUP = "<img class=markup src=x onerror=alert(1)>";
export const PASSWORD = "althing-demo";
export const API_PORT = 5285;

export class Site {
  #node;
  #key;

  constructor(althing, node) {
    const words = ["api-key", "create", "tests", "--scope", "all", "--config", node.config];
    this.#node = node;
    this.#key = execFileSync(althing, words, { encoding: "utf8", stdio: "pipe" }).trim();
  }

  async api(method, path, body) {
    const headers = { Authorization: `Bearer ${this.#key}`, "Content-Type": "application/json" };
    const response = await fetch(`http://${this.#node.address}:${API_PORT}/v1/${path}`, { method, headers, body: JSON.stringify(body) });
    assert.ok(response.ok, `${path}: ${await response.clone().text()}`);
    return response.json();
  }

  /** Creates an account whose address says nothing about its owner, as applications do. */
  async addUser(number, name, domain = DOMAIN) {
    const user = `acct-${number}@${domain}`;
    await this.api("PUT", `users/${user}`, { password: PASSWORD });
    await this.api("PUT", `users/${user}/profile`, { full_name: name, nickname: name });
    return user;
  }

  /** Creates a private group whose owner is the first user. */
  async addGroup(title, ...users) {
    const room = `${title.toLowerCase()}@conference.${DOMAIN}`;
    const members = users.map((user, index) => ({ user, affiliation: index === 0 ? "owner" : "member" }));
    await this.api("PUT", `rooms/${room}`, { members, options: { name: title } });
    return room;
  }

  async send(from, to, body, more = {}) {
    return (await this.api("POST", "messages", { from, to, body, ...more })).id;
  }
}
