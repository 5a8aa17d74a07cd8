// Vercel's `ai` package with a tool. The test bundles it with and without web-streams-polyfill.
import { createOpenAICompatible } from "@ai-sdk/openai-compatible";
import { generateText, stepCountIs, streamText, tool } from "ai";
import * as z from "zod";

export const manifest = { api: 1, http: ["http://models.test"] };

export default function (plugin: any) {
  const model = createOpenAICompatible({ name: "test", baseURL: "http://models.test/v1" })("tools");
  const weather = tool({
    inputSchema: z.object({ city: z.string() }),
    execute: async ({ city }) => `${await plugin.store.get(city)} in ${city}`,
  });

  plugin.bot({ user: plugin.settings.user }, async ({ body }: any, chat: any) => {
    await plugin.store.set("Zürich", "Snow");
    const options = { model, prompt: body, tools: { weather }, stopWhen: stepCountIs(2), abortSignal: chat.signal };
    await chat.reply(body === "stream" ? streamText(options).textStream : (await generateText(options)).text);
  });
}
