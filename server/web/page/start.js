// Loads the page, and reloads it if a file fails to arrive: an installed app has no reload button, and browsers do not
// retry a failed module. This file has no static imports, since they could fail too.

const POLL_INTERVAL_MS = 2_000;
const POLL_TIMEOUT_MS = 10_000;

/** A reload during the outage would end on the browser's error page. */
async function reloadWhenReachable() {
  const response = await fetch("settings.json", { signal: AbortSignal.timeout(POLL_TIMEOUT_MS) }).catch(() => null);
  if (response?.ok) location.reload();
  else setTimeout(reloadWhenReachable, POLL_INTERVAL_MS);
}

async function load() {
  if (!document.styleSheets[0]?.cssRules.length) throw new Error("cannot load the style sheet");
  await import("./main.js");
}

addEventListener("load", () => load().catch((error) => {
  console.error(error);
  // The browser is too old.
  if (error instanceof SyntaxError) return;
  const failedLoads = history.state?.failedLoads ?? 0;
  history.replaceState({ ...history.state, failedLoads: failedLoads + 1 }, "");
  setTimeout(reloadWhenReachable, POLL_INTERVAL_MS * failedLoads);
}));
