// @ts-check
// The notable moments of a run, and the sentence that says what is happening at any time.

/** @typedef {{ time: number, kind: "fault" | "change" | "violation", text: string }} Moment */

/** How long the sentence reports a moment, before it describes the lasting state instead. */
const HEADLINE_TIME = 500 * MILLISECOND;
/** Clients count as writing or reading for this long after a message with data. */
const ACTIVITY_TIME = 300 * MILLISECOND;
const MAX_LISTED = 4;
/** The card below the player has the whole text of a violation. */
const MAX_VIOLATION_CHARS = 140;

/** @param {string[]} items */
function listOf(items) {
  const unique = [...new Set(items)];
  const named = unique.length > MAX_LISTED ? [...unique.slice(0, MAX_LISTED - 1), `${unique.length - MAX_LISTED + 1} more`] : unique;
  return named.length > 1 ? `${named.slice(0, -1).join(", ")} and ${named.at(-1)}` : named.join("");
}

/**
 * Returns the nodes' names, followed by the singular or plural predicate.
 * @param {number[]} nodes
 * @param {string} singular
 * @param {string} plural
 */
function clause(nodes, singular, plural) {
  return `${listOf(nodes.map(nameOf))} ${new Set(nodes).size === 1 ? singular : plural}`;
}

/**
 * @param {number} count
 * @param {string} noun
 */
function counted(count, noun) { return `${count} ${noun}${count === 1 ? "" : "s"}`; }

/**
 * @template T, K
 * @param {T[]} items
 * @param {(item: T) => K} keyOf
 */
function groupBy(items, keyOf) {
  /** @type {Map<K, T[]>} */
  const groups = new Map();
  for (const item of items) groups.set(keyOf(item), [...(groups.get(keyOf(item)) ?? []), item]);
  return groups;
}

/**
 * A process that has halted gives its reason after a colon.
 * @param {Condition} outage
 */
function outageWord(outage) { return outage.text.includes(":") ? "halted" : outage.text; }

/** @param {Condition[]} outages */
function describeOutages(outages) {
  const clauses = [...groupBy(outages, outageWord)].map(([word, group]) => clause(group.map(({ node }) => node), `is ${word}`, `are ${word}`));
  return clauses.join(", ");
}

function findMoments() {
  /** @type {Moment[]} */
  const found = playback.faults.map(([time, text]) => ({ time, kind: "fault", text }));
  // The final checks inject faults too, and a crash point takes effect later than it is set.
  const planned = new Set(found.map(({ time }) => time));
  const outages = conditions.filter(({ node, part }) => part === "process" && playback.nodes[node].kind !== "guest");
  for (const [time, group] of groupBy(outages, ({ from }) => from)) {
    if (!planned.has(time)) found.push({ time, kind: "fault", text: describeOutages(group) });
  }
  const ended = outages.filter(({ node, until }) => until < Infinity && !outages.some((next) => next.node === node && next.from === until));
  for (const [time, group] of groupBy(ended, ({ until }) => until)) {
    found.push({ time, kind: "change", text: clause(group.map(({ node }) => node), "is running again", "are running again") });
  }
  for (const [time, pairs] of playback.cuts) {
    if (!pairs.length) found.push({ time, kind: "change", text: "the partition heals" });
    else if (!planned.has(time) && pairs.length > (valueAt(playback.cuts, time - 1) ?? []).length) {
      found.push({ time, kind: "fault", text: "the network is partitioned" });
    }
  }
  for (const [time, text] of playback.phases) found.push({ time, kind: "change", text });
  playback.nodes.forEach(({ roles }, node) => {
    for (const [time, { role }] of roles.slice(1)) {
      if (role === "leader") found.push({ time, kind: "change", text: `${nameOf(node)} becomes the leader` });
    }
  });
  const violation = data.broken[0];
  if (violation) {
    const time = violation.id >= 0 ? times[violation.id] : playback.end;
    const text = violation.text.length > MAX_VIOLATION_CHARS ? `${violation.text.slice(0, MAX_VIOLATION_CHARS)}…` : violation.text;
    found.push({ time, kind: "violation", text: `the checker “${violation.checker}” reports a violation (${text})` });
  }
  return found.sort((first, second) => first.time - second.time);
}

const moments = findMoments();
const violationMoment = moments.find(({ kind }) => kind === "violation");

/** @param {Scene} scene */
function describeFaults({ time, nodes }) {
  const recent = moments.filter((moment) => moment.time <= time && time < moment.time + HEADLINE_TIME);
  const latest = recent.filter((moment) => moment.time === recent.at(-1)?.time);
  const faults = latest.filter(({ kind }) => kind === "fault");
  if (faults.length > 1) return `${faults[0].text}, along with ${counted(faults.length - 1, "other fault")}`;
  if (latest.length) return (faults[0] ?? latest[0]).text;
  const outages = nodes.flatMap(({ outage }) => outage ?? []);
  const cutOff = nodes.filter(({ isCutOff }) => isCutOff).map(({ node }) => node);
  const clauses = [describeOutages(outages), cutOff.length ? clause(cutOff, "is behind a partition", "are behind a partition") : ""];
  if (outages.length || cutOff.length) return clauses.filter(Boolean).join(", and ");
  const others = nodes.flatMap((view) => view.conditions);
  const disks = others.filter(({ part }) => part.startsWith("disk")).map(({ node }) => node);
  if (disks.length) return clause(disks, "has a faulty disk", "have faulty disks");
  return others.length ? "some network links are faulty" : "";
}

/** @param {Scene} scene */
function describeActivity({ time, nodes, chunks, copies }) {
  const masters = nodes.filter(({ kind }) => kind === "master");
  if (masters.every(({ role, outage }) => ["starting", "recovering"].includes(role) && !outage)) return masters.length > 1 ? "the masters are starting" : "the master is starting";
  if (!masters.some(({ role, outage }) => role === "leader" && !outage)) {
    return "no leader is serving requests";
  }
  const lacking = chunks.filter(lacksReplicas).length;
  const shortage = `${counted(lacking, "chunk")} ${lacking === 1 ? "has" : "have"} too few replicas`;
  const copying = copies.filter(({ until }) => time < until);
  if (copying.length) {
    const ids = [...new Set(copying.map(({ chunk }) => String(chunk)))];
    const text = `${clause(copying.map(({ node }) => node), "is", "are")} copying chunk${ids.length > 1 ? "s" : ""} ${listOf(ids)}`;
    return lacking ? `${shortage}, and ${text}` : text;
  }
  if (lacking) return shortage;
  if (copies.length) return `after ${copies.length} recent ${copies.length === 1 ? "copy" : "copies"}, every chunk has enough replicas`;
  const recent = flightsAt(time, ACTIVITY_TIME).map(({ route }) => route);
  /** @param {number} node */
  const isClient = (node) => ["client", "guest"].includes(playback.nodes[node].kind);
  const writers = recent.filter(({ kind, from }) => kind === "data" && isClient(from)).map(({ from }) => from);
  const readers = recent.filter(({ kind, to }) => kind === "data" && isClient(to)).map(({ to }) => to);
  const callers = recent.filter(({ kind, from }) => kind === "control" && isClient(from)).map(({ from }) => from);
  if (writers.length) return clause(writers, "is writing", "are writing");
  if (readers.length) return clause(readers, "is reading", "are reading");
  return callers.length ? clause(callers, "is sending requests", "are sending requests") : "the clients are idle";
}

/** @param {number} message */
function describeMessage(message) {
  const { from, to, name } = routeOf(message);
  const chunk = playback.messages.chunk[message];
  const fate = playback.messages.takes[message] < 0 ? ", which never receives it" : "";
  return `${nameOf(from)} sends ${name}${chunk ? ` for chunk ${chunk}` : ""} to ${nameOf(to)}${fate}`;
}

/**
 * @param {Scene} scene
 * @param {string} subject What the user stepped to, if anything. It replaces the description of the activity.
 */
function sentenceAt(scene, subject) {
  const isViolated = violationMoment && scene.time >= violationMoment.time;
  const clauses = isViolated ? [violationMoment.text] : [describeFaults(scene), subject || describeActivity(scene)];
  const text = clauses.filter(Boolean).join("; ").replace(/\.$/, "");
  const startsWithName = data.nodes.includes(text.split(/[ ,']/)[0]);
  return `${startsWithName ? text : text[0].toUpperCase() + text.slice(1)}.`;
}
