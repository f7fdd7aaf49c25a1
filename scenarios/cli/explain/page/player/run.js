// @ts-check
// The state of the cluster at any time. `playback.rs` describes the data. Times are nanoseconds.

/**
 * A value from each time on.
 * @template T
 * @typedef {[number, T][]} Changes
 */
/** @typedef {{ role: string, term?: number }} Role */
/**
 * @typedef {object} RunNode
 * @property {"master" | "server" | "client" | "guest"} kind
 * @property {Changes<string>} racks
 * @property {Changes<Role>} roles
 */
/**
 * @typedef {object} RunChunk
 * @property {number} id
 * @property {Changes<number | null>} targets
 * @property {Record<number, Changes<string | null>>} replicas
 */
/** @typedef {{ node: number, chunk: number, from: number, until: number }} ReplicaCopy */
/** @typedef {[number, number, string]} RouteRow */
/**
 * @typedef {object} Playback
 * @property {number} end
 * @property {RunNode[]} nodes
 * @property {Changes<string>} faults
 * @property {Changes<string>} phases
 * @property {Changes<[number, number][]>} cuts
 * @property {Record<"after" | "takes" | "chunk" | "route", number[]> & { routes: RouteRow[] }} messages
 * @property {RunChunk[]} chunks
 * @property {ReplicaCopy[]} copies
 */
/** @typedef {{ node: number, part: string, text: string, from: number, until: number }} Condition */
/** @typedef {{ from: number, to: number, name: string, kind: "routine" | "data" | "control" }} Route */
/** @typedef {{ route: Route, chunk: number, sent: number, isLost: boolean, progress: number }} Flight */
/**
 * @typedef {object} NodeView
 * @property {number} node
 * @property {string} name
 * @property {RunNode["kind"]} kind
 * @property {string} rack
 * @property {string} role
 * @property {Condition | undefined} outage Why the process is not running.
 * @property {Condition[]} conditions
 * @property {boolean} isCutOff Whether it is on the smaller side of a partition.
 */
/**
 * @typedef {object} ChunkView
 * @property {number} id
 * @property {number | null} target 0 while the chunk is open, and null if it is not in the catalog.
 * @property {Map<number, string>} replicas The state of each node's replica.
 * @property {number} usable The number of undamaged replicas on running servers.
 */
/**
 * @typedef {object} Scene
 * @property {number} time
 * @property {NodeView[]} nodes
 * @property {[number, number][]} cuts
 * @property {ChunkView[]} chunks
 * @property {ReplicaCopy[]} copies
 */

const MILLISECOND = 1e6;
/** How long a finished copy stays marked as new. */
const NEW_COPY_TIME = 1000 * MILLISECOND;
const ROUTINE_MESSAGE = /^(Heartbeat|BlockReport|Report|RequestPage|RequestReport|Keys|Cluster|KeepUpload|Masters (Hear|PeerStatus|Fitness))/;
const DATA_MESSAGE = /^(ChunkAppend|ChunkData|TailAppend|TailBatch)$/;

/** @type {Playback} */
const playback = data.playback;

/** @type {Condition[]} */
const conditions = data.conditions.map(
  /** @param {[number, string, string, number, number]} row */
  ([node, part, text, from, until]) => ({ node, part, text, from, until: until < playback.end ? until : Infinity }));

/** @type {Route[]} */
const routes = playback.messages.routes.map(([from, to, name]) => {
  const kind = ROUTINE_MESSAGE.test(name) ? "routine" : DATA_MESSAGE.test(name) ? "data" : "control";
  return { from, to, name: name.replace(/^Masters /, "Raft "), kind };
});

const sentAt = new Float64Array(playback.messages.after.length);
/** For each message, when it and all earlier ones have arrived. It bounds the search for those in flight. */
const allArrivedAt = new Float64Array(sentAt.length);
/** The times of each node's first and last message. */
const activeSpans = playback.nodes.map(() => ({ from: Infinity, until: -Infinity }));
for (let id = 0, time = 0; id < sentAt.length; id++) {
  time += playback.messages.after[id] * 1000;
  sentAt[id] = time;
  allArrivedAt[id] = Math.max(id ? allArrivedAt[id - 1] : 0, time + flightTime(id));
  const span = activeSpans[routeOf(id).from];
  span.from = Math.min(span.from, time);
  span.until = time;
}

/** @param {number} message */
function routeOf(message) { return routes[playback.messages.route[message]]; }

/**
 * A lost message has no flight time, so it gets a typical one.
 * @param {number} message
 */
function flightTime(message) {
  const microseconds = playback.messages.takes[message];
  return microseconds < 0 ? MILLISECOND : Math.max(1, microseconds) * 1000;
}

/**
 * Returns how many items of a sorted sequence are not later than `time`.
 * @param {number} length
 * @param {(index: number) => number} timeOf
 * @param {number} time
 */
function countUntil(length, timeOf, time) {
  let low = 0;
  let high = length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (timeOf(middle) <= time) low = middle + 1;
    else high = middle;
  }
  return low;
}

/**
 * @template T
 * @param {Changes<T>} changes
 * @param {number} time
 * @returns {T | undefined}
 */
function valueAt(changes, time) {
  return changes[countUntil(changes.length, (index) => changes[index][0], time) - 1]?.[1];
}

/**
 * Returns the messages in flight, newest first.
 * @param {number} time
 * @param {number} minFlightTime Faster messages are slowed down to this.
 */
function flightsAt(time, minFlightTime) {
  /** @type {Flight[]} */
  const flights = [];
  for (let id = countUntil(sentAt.length, (index) => sentAt[index], time) - 1; id >= 0; id--) {
    const age = time - sentAt[id];
    if (allArrivedAt[id] <= time && age >= minFlightTime) break;
    const progress = age / Math.max(flightTime(id), minFlightTime);
    // A message that was sent just before the run ended has no arrival either.
    const isLost = playback.messages.takes[id] < 0 && playback.end - sentAt[id] > 100 * MILLISECOND;
    if (progress < 1) flights.push({ route: routeOf(id), chunk: playback.messages.chunk[id], sent: sentAt[id], isLost, progress });
  }
  return flights;
}

/**
 * Keeps two messages of each kind between two nodes per flight time. More would hide each other.
 * @param {Flight[]} flights
 * @param {number} minFlightTime
 */
function thinOut(flights, minFlightTime) {
  /** @param {Flight} flight */
  const keyOf = ({ route, sent }) => String([route.from, route.to, route.kind, Math.floor((2 * sent) / minFlightTime)]);
  return [...new Map(flights.map((flight) => [keyOf(flight), flight])).values()];
}

/**
 * Guests are shown while they are active, and added chunkservers once they have joined.
 * @param {number} node
 * @param {number} time
 */
function isPresent(node, time) {
  const { kind, racks } = playback.nodes[node];
  if (kind === "guest") return activeSpans[node].from <= time && time <= activeSpans[node].until + MILLISECOND;
  return kind !== "server" || valueAt(racks, time) !== undefined;
}

/**
 * @param {number} time
 * @param {[number, number][]} cuts
 * @returns {NodeView[]}
 */
function nodesAt(time, cuts) {
  const active = conditions.filter((condition) => condition.from <= time && time < condition.until);
  /** @param {number} node */
  const peersOf = (node) => new Set(cuts.filter((pair) => pair.includes(node)).map(([from, to]) => (from === node ? to : from)));
  const peers = playback.nodes.map((_, node) => peersOf(node));
  const views = playback.nodes.map(({ kind, racks, roles }, node) => ({
    node,
    name: nameOf(node),
    kind,
    rack: valueAt(racks, time) ?? "",
    role: valueAt(roles, time)?.role ?? "starting",
    outage: active.find((condition) => condition.node === node && condition.part === "process"),
    conditions: active.filter((condition) => condition.node === node),
    isCutOff: [...peers[node]].some((peer) => peers[peer].size <= peers[node].size),
  }));
  const leaders = views.filter((view) => view.role === "leader" && !view.outage);
  /** @param {NodeView} view */
  const termOf = (view) => valueAt(playback.nodes[view.node].roles, time)?.term ?? 0;
  const newestTerm = Math.max(...leaders.map(termOf));
  for (const leader of leaders) if (termOf(leader) < newestTerm) leader.role = "deposed";
  return views.filter((view) => isPresent(view.node, time));
}

/**
 * Returns the last time at which a chunkserver knew its replicas. It finds them again after each restart.
 * @param {NodeView} server
 * @param {number} time
 */
function lastKnownAt(server, time) {
  const { roles } = playback.nodes[server.node];
  return server.role === "recovering" ? roles[countUntil(roles.length, (index) => roles[index][0], time) - 1][0] - 1 : time;
}

/**
 * @param {number} time
 * @param {NodeView[]} servers
 * @param {ReplicaCopy[]} copies
 */
function chunksAt(time, servers, copies) {
  const knownAt = servers.map((server) => lastKnownAt(server, time));
  /** @type {ChunkView[]} */
  const views = [];
  for (const chunk of playback.chunks) {
    /** @type {ChunkView} */
    const view = { id: chunk.id, target: valueAt(chunk.targets, time) ?? null, replicas: new Map(), usable: 0 };
    servers.forEach((server, index) => {
      const replica = valueAt(chunk.replicas[server.node] ?? [], knownAt[index]);
      const copy = copies.find((other) => other.chunk === chunk.id && other.node === server.node);
      if (server.outage || server.role === "recovering") {
        if (replica) view.replicas.set(server.node, "unavailable");
      } else if (copy && time < copy.until) {
        view.replicas.set(server.node, "copying");
      } else if (replica) {
        view.replicas.set(server.node, copy && replica === "sealed" ? "copied" : replica);
        if (replica !== "damaged") view.usable++;
      }
    });
    // A deleted chunk's replica on a server that is down is of no interest.
    if (view.target !== null || [...view.replicas.values()].some((replica) => replica !== "unavailable")) views.push(view);
  }
  return views;
}

/** @param {ChunkView} chunk */
function lacksReplicas(chunk) { return chunk.usable < (chunk.target ?? 0); }

/**
 * @param {number} time
 * @returns {Scene}
 */
function sceneAt(time) {
  const cuts = valueAt(playback.cuts, time) ?? [];
  const nodes = nodesAt(time, cuts);
  const copies = playback.copies.filter((copy) => copy.from <= time && time < copy.until + NEW_COPY_TIME);
  return { time, nodes, cuts, copies, chunks: chunksAt(time, nodes.filter((view) => view.kind === "server"), copies) };
}
