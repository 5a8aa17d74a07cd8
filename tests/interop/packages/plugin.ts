// A route for each package, used as its own documentation suggests.
import { verify } from "@octokit/webhooks-methods";
import { nanoid } from "nanoid";
import OpenAI from "openai";
import Stripe from "stripe";
import * as z from "zod";

export const manifest = { api: 1, http: ["http://models.test"] };

const SECRET = "whsec_test";
const Order = z.object({ email: z.email(), site: z.url(), count: z.number().int().default(1) });

export default function (plugin: any) {
  const openai = new OpenAI({ apiKey: "key", baseURL: "http://models.test/v1" });
  const question = (model: string) => ({ model, messages: [{ role: "user" as const, content: "Grüezi" }] });
  const route = (path: string, handler: (request: any) => Promise<unknown>) =>
    plugin.route("POST", path, async (request: any) => ({ json: await handler(request).catch((error) => error.message) }));

  route("/complete", async ({ body }) => (await openai.chat.completions.create(question(body))).choices[0].message.content);
  route("/timeout", () => openai.chat.completions.create(question("stall"), { timeout: 200, maxRetries: 0 }));
  route("/stream", async ({ body }) => {
    const parts: string[] = [];
    for await (const chunk of await openai.chat.completions.create({ ...question(body), stream: true })) {
      parts.push(chunk.choices[0].delta.content ?? "");
      if (body === "endless") break;
    }
    return parts;
  });
  route("/stripe", async ({ body, headers }) => (await Stripe.webhooks.constructEventAsync(body, headers.signature, SECRET)).id);
  route("/github", ({ body, headers }) => verify(SECRET, body, headers.signature));
  route("/zod", async ({ json }) => {
    const { data, error } = Order.safeParse(json);
    return data ?? error.issues.map((issue) => issue.path[0]);
  });
  route("/nanoid", async () => [nanoid(), nanoid()]);
}
