// View state and data loading. The data is either embedded in the page or polled from the master.
const SPANS = [[15, "15 minutes"], [180, "3 hours"], [1440, "24 hours"]];
const REFRESH_MS = 5000;
const saved = JSON.parse($("data").textContent);
const view = { minutes: 15, state: null, error: null, since: 0, whole: new Set(), request: 0 };

function render() {
  const { state } = view;
  for (const [index, [minutes]] of SPANS.entries()) $("spans").children[index].setAttribute("aria-pressed", String(minutes === view.minutes));
  if (view.error) {
    const old = state ? ` The data below is from ${clock(state.at_ms, true)}.` : "";
    $("health").className = "card bad";
    $("health").replaceChildren(el("h1", {}, view.error.unready ? "The master is not ready" : "The master is not responding"), el("p", {}, `Since ${clock(view.since, true)}: ${view.error.message.trim()}.${old}`));
    mark("bad", "No response");
  }
  document.body.className = view.error ? (state ? "old" : "blank") : "";
  if (!state) return;
  $("cluster").textContent = `Cairn cluster ${state.cluster}`;
  $("when").textContent = saved.length ? `Saved on ${new Date(state.at_ms).toLocaleString()}` : `${clock(state.at_ms, true)}, refreshed every ${REFRESH_MS / 1000} s`;
  if (!view.error) renderHealth(state);
  for (const part of [renderMetrics, renderTraffic, renderServers, renderDisks, renderFacts, renderDuties, renderDirectories]) part(state);
}

async function load() {
  const { minutes } = view, request = (view.request += 1);
  try {
    const state = saved.length ? saved.find((one) => one.history.minutes === minutes) || saved[0] : await fetchStatus(minutes);
    // The user may have selected another time range in the meantime.
    if (request !== view.request) return;
    Object.assign(view, { state, error: null, since: 0 });
  } catch (error) {
    if (request !== view.request) return;
    Object.assign(view, { error, since: view.since || Date.now() });
  }
  render();
}
async function fetchStatus(minutes) {
  const response = await fetch(`status.json?minutes=${minutes}`, { cache: "no-store", signal: AbortSignal.timeout(REFRESH_MS * 2) });
  if (!response.ok) throw Object.assign(new Error(await response.text()), { unready: response.status === 503 });
  return response.json();
}
function choose(minutes) { view.minutes = minutes; return load(); }

async function refresh() {
  // Do not refresh a hidden page, or while text is selected: rendering would clear the selection.
  if (!document.hidden && getSelection().isCollapsed) await load();
  setTimeout(refresh, REFRESH_MS);
}

$("spans").append(...SPANS.map(([minutes, text]) => el("button", { type: "button", onclick: () => choose(minutes) }, text)));
addEventListener("resize", render);
const loaded = load();
if (!saved.length) {
  setTimeout(refresh, REFRESH_MS);
  document.addEventListener("visibilitychange", () => { if (!document.hidden) load(); });
}
