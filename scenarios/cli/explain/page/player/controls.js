// @ts-check
// The player's clock and controls, and its connection to the timeline.

/** While playing, a message takes at least this many real nanoseconds. Most would not last for one frame. */
const MIN_VISIBLE_TIME = 400 * MILLISECOND;
/** A longer gap between frames, as in a hidden tab, does not advance the run further. */
const MAX_FRAME_MS = 250;

const scrubber = /** @type {HTMLInputElement} */ ($("scrubber"));
const speedChoice = /** @type {HTMLSelectElement} */ ($("speed"));

const player = {
  time: 0,
  /** The pending animation frame, or 0 while paused. */
  frame: 0,
  /** What the user stepped to. Then the picture shows exactly the messages that are in flight. */
  subject: "",
};

function renderPlayer() {
  const scene = sceneAt(player.time);
  const minFlightTime = MIN_VISIBLE_TIME * Number(speedChoice.value);
  if (player.subject) renderCluster(scene, flightsAt(player.time, 0), "exact");
  else renderCluster(scene, thinOut(flightsAt(player.time, minFlightTime), minFlightTime), "moving");
  renderGrid(scene);
  // A screen reader could not keep up with a running player.
  $("sentence").setAttribute("aria-live", player.frame ? "off" : "polite");
  $("sentence").classList.toggle("violated", player.time >= (violationMoment?.time ?? Infinity));
  setText($("sentence"), sentenceAt(scene, player.subject));
  setText($("clock"), `${seconds(player.time, player.subject ? 6 : 3)} of ${seconds(playback.end, 3)}`);
  setText($("play"), player.frame ? "❚❚ Pause" : "▶ Play");
  $("player").dataset.time = String(player.time);
  scrubber.valueAsNumber = (player.time / (playback.end || 1)) * Number(scrubber.max);
  scrubber.setAttribute("aria-valuetext", seconds(player.time, 3));
  const filters = [state.node, state.chunk ? `chunk ${state.chunk}` : ""].filter(Boolean).join(" and ");
  setText($("selection-text"), filters ? `The timeline shows only ${filters}.` : "Select a node or a chunk to filter the timeline.");
  $("clear-selection").hidden = !filters;
}

/**
 * @param {number} time
 * @param {string} [subject]
 */
function seek(time, subject = "") {
  player.time = Math.min(Math.max(0, time), playback.end);
  player.subject = subject;
  renderPlayer();
}

/**
 * @param {number} time
 * @param {string} [subject]
 */
function pauseAt(time, subject) {
  cancelAnimationFrame(player.frame);
  player.frame = 0;
  seek(time, subject);
}

function togglePlaying() {
  if (player.frame) return pauseAt(player.time);
  const end = violationMoment?.time ?? playback.end;
  let previous = performance.now();
  const advance = () => {
    const now = performance.now();
    const time = player.time + Math.min(now - previous, MAX_FRAME_MS) * MILLISECOND * Number(speedChoice.value);
    previous = now;
    if (time >= end) return pauseAt(end);
    player.frame = requestAnimationFrame(advance);
    seek(time);
  };
  player.frame = requestAnimationFrame(advance);
  seek(player.time >= end ? 0 : player.time);
}

/**
 * The places that a step goes to: each moment, and the middle of each message that is not routine.
 * @type {{ time: number, message: number }[] | undefined}
 */
let stops;

/** @param {1 | -1} direction */
function stepPlayer(direction) {
  if (!stops) {
    stops = moments.map(({ time }) => ({ time, message: -1 }));
    sentAt.forEach((sent, message) => {
      // Simultaneous messages need different times, so that each is a step.
      const time = sent + flightTime(message) / 2 + (message % 499);
      if (routeOf(message).kind !== "routine" && time <= playback.end) stops?.push({ time, message });
    });
    stops.sort((first, second) => first.time - second.time);
  }
  const stop = neighbor(stops, direction);
  if (stop) pauseAt(stop.time, stop.message < 0 ? "" : describeMessage(stop.message));
  else pauseAt(direction * Infinity);
}

/**
 * Returns the nearest item after or before the player's time.
 * @template {{ time: number }} T
 * @param {T[]} items
 * @param {1 | -1} direction
 * @returns {T | undefined}
 */
function neighbor(items, direction) {
  /** @param {number} index */
  const timeOf = (index) => items[index].time;
  return direction > 0 ? items[countUntil(items.length, timeOf, player.time)] : items[countUntil(items.length, timeOf, player.time - 0.5) - 1];
}

const markedMoments = moments.filter(({ kind }) => kind !== "change");

/** @param {1 | -1} direction */
function goToFault(direction) { pauseAt(neighbor(markedMoments, direction)?.time ?? direction * Infinity); }

function goToViolation() {
  if (!violationMoment) return;
  select(data.focus[0], true);
  pauseAt(violationMoment.time);
}

/** @param {1 | -1} direction */
function changeSpeed(direction) {
  speedChoice.selectedIndex = Math.min(Math.max(0, speedChoice.selectedIndex + direction), speedChoice.length - 1);
  renderPlayer();
}

/**
 * Makes a node or a chunk the timeline's only filter, or clears the filters if it already is.
 * @param {"node" | "chunk"} filter
 * @param {string | number} value
 */
function toggleFilter(filter, value) { filterTimeline(state[filter] === value ? {} : { [filter]: value }); }

/**
 * Replaces the timeline's filters, and shows its events at the player's time.
 * @param {{ node?: string, chunk?: number }} filters
 */
function filterTimeline(filters) {
  Object.assign(state, NO_FILTERS, filters);
  renderFilters();
  filtersChanged();
  if (!shown.length) return;
  const nearest = shown[Math.min(lowerTime(player.time), shown.length - 1)];
  highlight(nearest, true);
}

/**
 * Moves the player to an event that the user has selected in the timeline.
 * @param {number} id
 */
function followEvent(id) { pauseAt(times[id], describe(id)); }

/** @param {KeyboardEvent} event */
function onPlayerKey(event) {
  const { target, key } = event;
  if (event.ctrlKey || event.metaKey || event.altKey || target === speedChoice) return;
  // These controls have their own uses for some keys.
  if (key === " " && target instanceof HTMLButtonElement) return;
  if (target === scrubber && /^(Arrow|Home|End)/.test(key)) return;
  /** @type {Record<string, (() => void) | undefined>} */
  const actions = {
    " ": togglePlaying, ArrowLeft: () => stepPlayer(-1), ArrowRight: () => stepPlayer(1), "[": () => goToFault(-1),
    "]": () => goToFault(1), "-": () => changeSpeed(-1), "+": () => changeSpeed(1), "=": () => changeSpeed(1),
    Home: () => pauseAt(0), End: () => pauseAt(playback.end), v: goToViolation,
  };
  const action = actions[key];
  if (!action) return;
  event.preventDefault();
  action();
}

function startPlayer() {
  const clicks = {
    play: togglePlaying, "step-back": () => stepPlayer(-1), "step-forward": () => stepPlayer(1),
    "previous-fault": () => goToFault(-1), "next-fault": () => goToFault(1), "to-violation": goToViolation,
    "clear-selection": () => filterTimeline({}),
  };
  for (const [id, action] of Object.entries(clicks)) $(id).addEventListener("click", action);
  $("to-violation").hidden = !violationMoment;
  $("violation-key").hidden = !violationMoment;
  // The keyboard reaches the marks through the buttons for the previous and the next fault.
  $("marks").append(...markedMoments.map(({ time, kind, text }) => el("button", {
    type: "button", class: kind, tabindex: -1, title: `${seconds(time, 3)}: ${text}`, "aria-label": `${seconds(time, 3)}: ${text}`,
    style: `left: ${(100 * time) / (playback.end || 1)}%`, onclick: () => pauseAt(time),
  }, kind === "fault" ? "▼" : "✕")));
  scrubber.addEventListener("input", () => pauseAt(Math.round((scrubber.valueAsNumber / Number(scrubber.max)) * playback.end)));
  speedChoice.addEventListener("change", renderPlayer);
  $("player").addEventListener("keydown", onPlayerKey);
  renderClusterKey();
  startGrid();
  // The start of a run shows only an empty cluster.
  seek((violationMoment ?? markedMoments[0])?.time ?? playback.chunks[0]?.targets[0]?.[0] ?? 0);
  new ResizeObserver(() => { measureNodes(); renderPlayer(); }).observe($("cluster"));
  $("play").focus({ preventScroll: true, focusVisible: false });
}
