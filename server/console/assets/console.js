
// The behaviour of the console: dialogs, forms, parts that refresh, and charts.
(() => {
  "use strict";
  const REFRESH_MS = 5000;
  const CHART_HEIGHT = 140;
  const root = document.documentElement;
  const all = (selector, within = document) => [...within.querySelectorAll(selector)];
  const parse = (text) => new DOMParser().parseFromString(text, "text/html");
  const quote = (word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);
  const clockTime = (seconds) => new Date(seconds * 1000).toLocaleTimeString([], { timeStyle: "short" });
  const shortNumber = (value) => value.toLocaleString("en", { notation: "compact", maximumSignificantDigits: 3 });
  const charts = new Map();
  const recolour = () => charts.forEach((chart) => chart.redraw(false, true));

  // Like the web chat, the account page follows the system's theme.
  if (localStorage.theme && !root.matches(".account")) root.dataset.theme = localStorage.theme;

  function showCommand(form) {
    for (const place of all("var[data-field]", form)) {
      const name = place.dataset.field;
      const value = new FormData(form).getAll(name).join(",");
      const isChoice = form.elements.namedItem(name) instanceof HTMLSelectElement;
      place.textContent = isChoice ? value : value ? quote(value) : name.toUpperCase();
      place.closest(".option")?.toggleAttribute("hidden", !value);
    }
  }

  // A value between two gaps has no line, so it gets a point.
  function isolatedPoints({ data: [, values] }) {
    const has = (index) => typeof values[index] === "number";
    return [...values.keys()].filter((index) => has(index) && !has(index - 1) && !has(index + 1));
  }

  function drawChart(place) {
    const data = JSON.parse(document.getElementById(place.dataset.chart).dataset.series);
    if (charts.has(place)) return charts.get(place).setData(data);
    const axis = { stroke: () => getComputedStyle(place).color, grid: { stroke: "#8882", width: 1 }, ticks: { show: false } };
    const size = () => ({ width: place.clientWidth, height: CHART_HEIGHT });
    const points = { show: false, size: 5, fill: "#4a7df0", filter: isolatedPoints };
    const options = {
      ...size(),
      axes: [
        { ...axis, space: 80, size: 24, values: (_chart, times) => times.map(clockTime) },
        { ...axis, size: 44, values: (_chart, values) => values.map(shortNumber) },
      ],
      scales: { y: { range: (_chart, _min, max) => [0, max > 0 ? max * 1.1 : 1] } },
      series: [
        { value: (_chart, time) => (time ? clockTime(time) : "") },
        { label: "Value", stroke: "#4a7df0", fill: "#4a7df022", width: 2, points },
      ],
    };
    const chart = new uPlot(options, data, place);
    new ResizeObserver(() => chart.setSize(size())).observe(place);
    charts.set(place, chart);
  }

  function format(page) {
    // A translated account page has dates in its own language.
    const locales = root.lang === "en" ? [] : [...navigator.languages.filter((tag) => tag.startsWith(`${root.lang}-`)), root.lang];
    for (const time of all("time[datetime]", page)) {
      time.textContent = new Date(time.dateTime).toLocaleString(locales, { dateStyle: "medium", timeStyle: "short" });
    }
    // On a phone, each cell stands beside the name of its column.
    for (const cell of all(".table td", page)) {
      const head = cell.closest("table").tHead.rows[0].cells[cell.cellIndex];
      if (!head.firstElementChild) cell.dataset.column = head.textContent;
    }
  }

  function prepare() {
    format(document);
    all("form").forEach(showCommand);
    all("[data-chart]").forEach(drawChart);
  }

  function update(part, fresh) {
    // Leaving an unchanged part alone keeps the selection of a command that is being copied.
    if (!fresh || part.isEqualNode(fresh) || part.querySelector("dialog[open], button:focus-visible")) return;
    const focused = all("a, .table", part).indexOf(document.activeElement);
    part.replaceWith(fresh);
    all("a, .table", fresh)[focused]?.focus({ preventScroll: true });
  }

  async function refresh() {
    if (!document.hidden && document.querySelector("[data-live]")) {
      const response = await fetch(location.href, { signal: AbortSignal.timeout(3 * REFRESH_MS) }).catch(() => null);
      if (response?.redirected) return location.assign(response.url);
      const text = response?.ok ? await response.text().catch(() => null) : null;
      document.getElementById("stale").hidden = text !== null;
      const page = parse(text ?? "");
      format(page);
      for (const part of all("[data-live]")) update(part, page.getElementById(part.id));
      prepare();
    }
    setTimeout(refresh, REFRESH_MS);
  }

  function showError(form, notice) {
    if (!notice) {
      notice = Object.assign(document.createElement("p"), { className: "notice bad", role: "alert" });
      notice.textContent = root.dataset.noResponse ?? "The server did not respond. The change may or may not have been applied.";
    }
    form.querySelector(".notice.bad")?.remove();
    form.prepend(notice);
  }

  // A form that fails stays open with its input.
  async function send(form, button) {
    const body = new URLSearchParams(new FormData(form, button));
    form.dataset.busy = "";
    button?.setAttribute("aria-busy", "true");
    try {
      const response = await fetch(form.getAttribute("action"), { method: "POST", body });
      if (response.redirected) return location.assign(response.url);
      const page = parse(await response.text());
      if (!response.ok) return showError(form, page.querySelector(".notice.bad"));
      document.title = page.title;
      document.querySelector("main").replaceWith(page.querySelector("main"));
      document.querySelector("main").focus();
      prepare();
    } catch {
      showError(form, null);
    } finally {
      delete form.dataset.busy;
      button?.removeAttribute("aria-busy");
    }
  }

  document.addEventListener("submit", (event) => {
    const form = event.target;
    if (form.getAttribute("method") !== "post" || form.closest(".bare")) return;
    event.preventDefault();
    if (!("busy" in form.dataset)) send(form, event.submitter);
  });

  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", recolour);

  document.addEventListener("input", ({ target }) => target.form && showCommand(target.form));

  document.addEventListener("click", ({ target }) => {
    const button = target.closest("button");
    if (button?.matches("[aria-haspopup=dialog]")) {
      button.nextElementSibling.showModal();
    } else if (button?.matches(".cancel")) {
      button.closest("dialog").close();
    } else if (button?.matches(".menu")) {
      button.setAttribute("aria-expanded", button.getAttribute("aria-expanded") !== "true");
    } else if (button?.matches(".theme")) {
      root.dataset.theme = localStorage.theme = getComputedStyle(root).colorScheme === "dark" ? "light" : "dark";
      recolour();
    } else if (button?.matches(".copy")) {
      const text = button.previousElementSibling;
      getSelection().selectAllChildren(text);
      navigator.clipboard?.writeText(text.textContent).then(() => (button.textContent = root.dataset.copied ?? "Copied"));
    }
  });

  document.addEventListener("DOMContentLoaded", () => {
    // The notice of a change is shown once.
    const address = new URL(location.href);
    ["done", "unchanged", "seal", "result"].forEach((name) => address.searchParams.delete(name));
    history.replaceState(null, "", address);
    prepare();
    setTimeout(refresh, REFRESH_MS);
  });
})();
