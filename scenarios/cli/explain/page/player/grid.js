// @ts-check
// The grid of replicas: one row for each chunkserver, and one button with a column of cells for each chunk.

/**
 * The symbol and the meaning of each state of a replica.
 * @type {Record<string, [string, string]>}
 */
const REPLICA_STATES = {
  sealed: ["■", "sealed"], open: ["□", "open for writing"], fenced: ["▣", "fenced"], copying: ["↓", "being copied"],
  copied: ["✚", "new copy"], damaged: ["✕", "damaged"], unavailable: ["?", "server is unavailable"],
};

/** @type {Map<number, HTMLElement>} */
const chunkButtons = new Map();

/** @param {ChunkView} chunk */
function describeCount({ target, usable }) {
  if (target === null) return { short: "–", long: "not in the catalog" };
  return target ? { short: `${usable}/${target}`, long: `${usable} of ${counted(target, "replica")}` } : { short: "…", long: "open" };
}

/**
 * @param {ChunkView} chunk
 * @param {NodeView[]} servers
 */
function chunkButton(chunk, servers) {
  const button = chunkButtons.get(chunk.id) ?? el("button", { type: "button", "data-chunk": chunk.id, onclick: () => toggleFilter("chunk", chunk.id) });
  chunkButtons.set(chunk.id, button);
  button.setAttribute("aria-pressed", String(state.chunk === chunk.id));
  const replicas = servers.map(({ node }) => chunk.replicas.get(node));
  const count = describeCount(chunk);
  const content = String([count.long, ...replicas]);
  if (button.dataset.content === content) return button;
  button.dataset.content = content;
  /** @type {string[]} */
  const files = (chunkById.get(chunk.id)?.files ?? []).map(/** @param {number} file */ (file) => data.files[file]);
  const places = replicas.flatMap((replica, row) => (replica ? `${servers[row].name}: ${REPLICA_STATES[replica][1]}` : []));
  button.title = [`Chunk ${chunk.id}${files.length ? ` of ${listOf(files)}` : ""}: ${count.long}`, ...places].join("\n");
  button.setAttribute("aria-label", button.title);
  button.className = `column${lacksReplicas(chunk) ? " lacking" : ""}`;
  button.replaceChildren(
    el("span", { class: "id" }, String(chunk.id)),
    ...replicas.map((replica) => el("span", { class: `cell ${replica ?? ""}` }, replica ? REPLICA_STATES[replica][0] : "")),
    el("span", { class: "count" }, count.short));
  return button;
}

/** @param {Scene} scene */
function renderGrid({ nodes, chunks }) {
  const servers = [...serversByRack(nodes).values()].flat();
  const labels = ["chunk", ...servers.map(({ name, outage }) => (outage ? `✕ ${name}` : name)), "replicas"];
  if ($("grid-rows").textContent !== labels.join("")) $("grid-rows").replaceChildren(...labels.map((label) => el("span", {}, label)));
  const buttons = chunks.map((chunk) => chunkButton(chunk, servers));
  // Moving a button would take the focus from it, so only add and remove.
  const columns = $("grid-columns");
  const wanted = new Set(buttons);
  for (const button of chunkButtons.values()) if (!wanted.has(button)) button.remove();
  let next = columns.firstElementChild;
  for (const button of buttons) {
    if (button === next) next = button.nextElementSibling;
    else columns.insertBefore(button, next);
  }
  const tabStop = buttons.find((button) => button === document.activeElement) ?? buttons[0];
  for (const button of buttons) button.tabIndex = button === tabStop ? 0 : -1;
  const lacking = chunks.filter(lacksReplicas).length;
  setText($("grid-summary"), `${counted(chunks.length, "chunk")}${lacking ? `, ${lacking} with too few replicas` : ""}`);
}

function startGrid() {
  $("grid-key").append(...Object.entries(REPLICA_STATES).map(([name, [symbol, meaning]]) =>
    el("span", {}, el("span", { class: `cell ${name}` }, symbol), meaning)));
  // The grid is one stop for the Tab key, because it can have hundreds of columns.
  $("grid-columns").addEventListener("keydown", (event) => {
    const columns = $("grid-columns");
    /** @type {Record<string, Element | null | undefined>} */
    const targets = {
      ArrowLeft: document.activeElement?.previousElementSibling, ArrowRight: document.activeElement?.nextElementSibling,
      Home: columns.firstElementChild, End: columns.lastElementChild,
    };
    if (!(event.key in targets) || event.altKey) return;
    event.preventDefault();
    event.stopPropagation();
    const target = targets[event.key];
    if (target instanceof HTMLElement) target.focus();
    renderPlayer();
  });
}
