// @ts-check
// The picture of the cluster. Nodes are buttons in two rows, or in two columns on a narrow screen. Partitions
// and messages are drawn in the gap, between the places where the browser has put the nodes.

/** @typedef {{ x: number, y: number }} Point */

const MAX_FLIGHTS_DRAWN = 120;
const MAX_FLIGHTS_LABELED = 5;
/** @type {Record<string, string>} */
const ROLE_LABELS = {
  leader: "★ leader", deposed: "☆ old leader", follower: "follower", learner: "learner", leaderless: "no leader",
  recovering: "recovering", starting: "starting",
};

/** @type {Map<number, HTMLElement>} */
const nodeButtons = new Map();
/** @type {Map<number, Point>} */
const anchors = new Map();
/** The nodes and racks that the picture is arranged for. */
let arrangement = "";
/** The middle of the gap between the two rows of nodes. */
let gapY = 0;
/** With columns, `anchors` and `gapY` have their axes swapped, so that the curves need only one formula. */
let hasColumns = false;

/**
 * Leaves unchanged text alone, so that the browser neither lays it out nor announces it again.
 * @param {Element} element
 * @param {string} text
 */
function setText(element, text) { if (element.textContent !== text) element.textContent = text; }

/** @param {NodeView} view */
function nodeButton({ node, name }) {
  const button = nodeButtons.get(node) ?? el("button", { type: "button", "data-node": name, onclick: () => toggleFilter("node", name) },
    el("b", {}, name), el("span", { class: "status" }), el("span", { class: "trouble" }));
  nodeButtons.set(node, button);
  return button;
}

/** @param {NodeView[]} nodes */
function arrangeNodes(nodes) {
  const wanted = JSON.stringify(nodes.map(({ node, rack }) => [node, rack]));
  if (wanted === arrangement) return;
  arrangement = wanted;
  const focused = document.activeElement;
  /**
   * @param {string} title
   * @param {NodeView[]} members
   */
  const group = (title, members) => el("div", { class: "group", role: "group", "aria-label": title },
    el("span", { class: "title" }, title), el("div", { class: "members" }, members.map(nodeButton)));
  $("control-row").replaceChildren(
    group("Masters", nodes.filter(({ kind }) => kind === "master")),
    group("Clients", nodes.filter(({ kind }) => kind === "client" || kind === "guest")));
  $("rack-row").replaceChildren(...[...serversByRack(nodes)].map(([rack, servers]) => group(`Chunkservers in ${rack}`, servers)));
  if (focused instanceof HTMLElement && focused.dataset.node) focused.focus({ preventScroll: true });
  measureNodes();
}

/** @param {NodeView[]} nodes */
function serversByRack(nodes) {
  const servers = nodes.filter(({ kind }) => kind === "server");
  return groupBy(servers.sort((first, second) => first.rack.localeCompare(second.rack, "en", { numeric: true })), ({ rack }) => rack);
}

function measureNodes() {
  const origin = $("cluster").getBoundingClientRect();
  hasColumns = $("rack-row").getBoundingClientRect().left > origin.left;
  /** @param {Element} element */
  const edgesOf = (element) => {
    const { left, right, top, bottom } = element.getBoundingClientRect();
    return hasColumns
      ? { x: (top + bottom) / 2 - origin.top, near: left - origin.left, far: right - origin.left }
      : { x: (left + right) / 2 - origin.left, near: top - origin.top, far: bottom - origin.top };
  };
  gapY = (edgesOf($("control-row")).far + edgesOf($("rack-row")).near) / 2;
  anchors.clear();
  for (const [node, button] of nodeButtons) {
    if (!button.isConnected) continue;
    const { x, near, far } = edgesOf(button);
    anchors.set(node, { x, y: playback.nodes[node].kind === "server" ? near : far });
  }
}

/**
 * @param {NodeView} view
 * @param {ChunkView[]} chunks
 */
function statusOf(view, chunks) {
  if (view.outage) return `${view.outage.text === "paused" ? "‖" : "✕"} ${outageWord(view.outage).replace("without", "no")}`;
  if (view.role === "storing") return counted(chunks.filter(({ replicas }) => replicas.has(view.node)).length, "replica");
  return view.kind === "master" || view.kind === "server" ? ROLE_LABELS[view.role] : "running";
}

/** @param {NodeView} view */
function troubleOf({ isCutOff, conditions: faults }) {
  if (isCutOff) return "⊘ partition";
  if (faults.some(({ part }) => part.startsWith("disk"))) return "▲ disk fault";
  if (faults.some(({ text }) => text.endsWith("port blocked"))) return "⊘ firewall";
  return faults.some(({ part }) => part === "link") ? "▲ link fault" : "";
}

/**
 * Returns a function from progress to a place on the curve between two nodes, unless one is not shown.
 * @param {number} from
 * @param {number} to
 */
function curveBetween(from, to) {
  const start = anchors.get(from);
  const end = anchors.get(to);
  if (!start || !end) return null;
  // The curve leaves and enters its nodes vertically. Within a row, it reaches further out the longer it is.
  const isWithinRow = (start.y < gapY) === (end.y < gapY);
  const reach = isWithinRow ? Math.min(1.3, 0.7 + Math.abs(end.x - start.x) / 800) : 1;
  const y1 = start.y + (gapY - start.y) * reach;
  const y2 = end.y + (gapY - end.y) * reach;
  /** @param {number} t */
  return (t) => {
    const u = 1 - t;
    const x = start.x + (end.x - start.x) * t * t * (3 - 2 * t);
    const y = u ** 3 * start.y + 3 * u * t * (u * y1 + t * y2) + t ** 3 * end.y;
    return hasColumns ? { x: y, y: x } : { x, y };
  };
}

/**
 * @param {(progress: number) => Point} curve
 * @param {number} from
 * @param {number} until
 */
function pathAlong(curve, from, until) {
  const steps = Math.max(2, Math.ceil((until - from) * 24));
  const points = Array.from({ length: steps + 1 }, (_, step) => curve(from + ((until - from) * step) / steps));
  return `M${points.map(({ x, y }) => `${x.toFixed(1)} ${y.toFixed(1)}`).join("L")}`;
}

/**
 * Returns the SVG transform that places a shape on the curve, and points it along the curve.
 * @param {(progress: number) => Point} curve
 * @param {number} progress
 */
function placeAlong(curve, progress) {
  const here = curve(progress);
  const ahead = curve(progress + 0.01);
  const degrees = (Math.atan2(ahead.y - here.y, ahead.x - here.x) * 180) / Math.PI;
  return `translate(${here.x.toFixed(1)} ${here.y.toFixed(1)}) rotate(${degrees.toFixed(0)})`;
}

/** @type {Record<Route["kind"] | "lost" | "cut" | "oneWay", string>} */
const SHAPES = {
  control: '<path class="control" d="M6 0l-11 5v-10z"/>',
  data: '<path class="data" d="M9 0l-4 5h-12v-10h12z"/>',
  routine: '<circle class="routine" r="2.5"/>',
  lost: '<path class="lost" d="M-4 -4l8 8m0 -8l-8 8"/>',
  cut: '<path class="barrier" d="M-2 -6v12m4 0v-12"/>',
  oneWay: '<path class="barrier" d="M-8 -5l6 5l-6 5m10 1v-12"/>',
};

/** @param {[number, number][]} cuts */
function drawCuts(cuts) {
  const pairs = new Set(cuts.map(String));
  return cuts.map(([from, to]) => {
    const isMutual = pairs.has(String([to, from]));
    const curve = curveBetween(from, to);
    if (!curve || (isMutual && from > to)) return "";
    return `<g class="cut"><path class="broken-link" d="${pathAlong(curve, 0, 1)}"/><g transform="${placeAlong(curve, 0.5)}">${isMutual ? SHAPES.cut : SHAPES.oneWay}</g></g>`;
  }).join("");
}

/**
 * @param {Flight[]} flights
 * @param {"moving" | "exact"} style An exact picture has few messages, so it shows their whole paths.
 * @param {[number, number][]} cuts
 */
function drawFlights(flights, style, cuts) {
  const notable = flights.filter(({ route }) => route.kind !== "routine");
  const drawn = [...notable, ...flights.filter(({ route }) => route.kind === "routine")].slice(0, MAX_FLIGHTS_DRAWN);
  /** @type {(Point & { markup: string })[]} */
  const labels = [];
  const pictureWidth = $("cluster").clientWidth;
  const shapes = drawn.map(({ route, chunk, isLost, progress }) => {
    const curve = curveBetween(route.from, route.to);
    if (!curve) return "";
    // A partition holds messages back, and delivers them when it heals.
    const isHeld = cuts.some(([from, to]) => from === route.from && to === route.to);
    const head = isLost || isHeld ? progress * 0.47 : progress;
    const shape = `<g transform="${placeAlong(curve, head)}">${SHAPES[isLost ? "lost" : route.kind]}</g>`;
    if (route.kind === "routine") return `<g class="flight">${shape}</g>`;
    const path = style === "exact" ? pathAlong(curve, 0, 1) : pathAlong(curve, Math.max(0, head - 0.25), head);
    const place = curve(head);
    const hasRoom = labels.length < MAX_FLIGHTS_LABELED && labels.every(({ x, y }) => Math.abs(x - place.x) > 150 || Math.abs(y - place.y) > 16);
    if (hasRoom && head > 0.15 && head < 0.85 && (style === "exact" || route.kind === "data" || notable.length <= MAX_FLIGHTS_LABELED)) {
      const side = place.x > pictureWidth / 2 ? `x="${place.x - 12}" text-anchor="end"` : `x="${place.x + 12}"`;
      labels.push({ ...place, markup: `<text ${side} y="${place.y - 8}">${esc(route.name)}${chunk ? ` · chunk ${chunk}` : ""}</text>` });
    }
    return `<g class="flight"><path class="trail ${route.kind}" d="${path}"/>${shape}</g>`;
  });
  return [...shapes, ...labels.map(({ markup }) => markup)].join("");
}

/**
 * @param {Scene} scene
 * @param {Flight[]} flights
 * @param {"moving" | "exact"} style
 */
function renderCluster(scene, flights, style) {
  arrangeNodes(scene.nodes);
  const traffic = drawCuts(scene.cuts) + drawFlights(flights, style, scene.cuts);
  for (const view of scene.nodes) {
    const button = nodeButton(view);
    button.className = `node ${view.kind} ${view.outage ? "stopped" : view.role}${view.isCutOff ? " cut-off" : ""}`;
    button.title = view.conditions.map(({ part, text }) => (part.startsWith("disk") ? `${part}: ${text}` : text)).join("\n");
    button.setAttribute("aria-pressed", String(state.node === view.name));
    setText(button.children[1], statusOf(view, scene.chunks));
    setText(button.children[2], troubleOf(view));
  }
  $("traffic").innerHTML = traffic;
}

function renderClusterKey() {
  /** @type {[keyof typeof SHAPES, string][]} */
  const entries = [
    ["data", "file data"], ["control", "request or response"], ["routine", "heartbeat or report"], ["lost", "lost message"],
    ["cut", "partition"], ["oneWay", "one-way partition"],
  ];
  $("cluster-key").innerHTML = entries.map(([shape, words]) => `<span><svg viewBox="-10 -7 20 14" aria-hidden="true">${SHAPES[shape]}</svg>${words}</span>`).join("");
}
