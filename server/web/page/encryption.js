// Decides whether the people in a conversation are using end-to-end encryption, which this page cannot.

/** @import { Message } from "../althing.js" */

/** One page of history, so that scrolling back does not change the answer. */
const RECENT_MESSAGES = 50;

/**
 * Whether anyone's latest message is encrypted. A plain reply from this page, or from a bot, does not mean that the
 * others have stopped encrypting.
 * @param {readonly Pick<Message, "from" | "unsupported" | "isRetracted" | "isPrivate" | "invitation">[]} messages
 */
export function isEncrypted(messages) {
  // Apps send calls, invitations and commands without encryption in any case.
  const texts = messages.slice(-RECENT_MESSAGES).filter(({ unsupported, isRetracted, isPrivate, invitation }) =>
    unsupported !== "call" && !isRetracted && !isPrivate && !invitation);
  const latest = new Map(texts.map(({ from, unsupported }) => [from, unsupported]));
  return [...latest.values()].includes("encrypted");
}
