// Renders the sections of the page from /status.json.
const MEDIA = { ram: "memory", ssd: "SSD", hdd: "disk" };
const TONES = { replicated: "good", starting: "odd", repairing: "odd", waiting: "odd", silent: "odd" };

// Lists the problems that need an operator's attention, in addition to the headline.
function problems(state) {
  const found = state.servers.filter((server) => !isHealthy(server)).map((server) => {
    const heard = server.live && server.connected ? "" : `, last heartbeat ${duration(server.last_heartbeat_ms)} ago`;
    return `Chunkserver ${server.address}${server.rack ? ` (${server.rack})` : ""}: ${server.state}${heard}`;
  });
  found.push(...(state.duties ?? []).flatMap((duty) => duty.stalls.map((stall) => `Stalled: ${stall}`)));
  const directories = [...state.masters.map((master) => [`Master ${master.address}`, master.encryption]),
    ...state.servers.filter((server) => server.live).flatMap((server) => server.volumes.map((volume) => [`Chunkserver ${server.address}`, volume.encryption]))];
  found.push(...directories.filter(([, encryption]) => encryption?.locked || encryption?.key_lost).map(([name, encryption]) => `${name}: ${protection(encryption)}`));
  if (!state.servers.length) found.push("No chunkserver has registered yet: start one with --master and this master's address");
  else if (state.free_bytes < state.total_bytes / 10) found.push(`Only ${size(state.free_bytes)} of ${size(state.total_bytes)} are free`);
  return found;
}
function protection(encryption) {
  if (!encryption) return "unknown";
  const trouble = encryption.locked ? ", locked" : encryption.key_lost ? ", key lost" : "";
  return `${encryption.kind}${encryption.key ? ` ${encryption.key}` : ""}${trouble}`;
}
const isHealthy = (server) => server.live && server.connected && server.volumes.every(isGood);
const isGood = (volume) => (volume.condition ? volume.condition === "good" : volume.writable);

function renderHealth(state) {
  const found = problems(state), many = found.length > 8;
  const tone = found.length && state.health === "replicated" ? "odd" : TONES[state.health] || "bad";
  $("health").className = `card ${tone}`;
  const headline = state.headline.replace(/^./, (first) => first.toUpperCase());
  $("health").replaceChildren(el("h1", {}, headline),
    found.length ? el("ul", {}, found.slice(0, 8).map((text) => el("li", {}, text)), many ? el("li", {}, `and ${counted(found.length - 8, "more problem", "more problems")}, listed below`) : null)
      : el("p", {}, `${counted(state.servers.length, "chunkserver", "chunkservers")}, all healthy`));
  mark(tone, headline);
}

// The browser tab shows the health too, in its title and icon.
const COLOURS = { good: "%231e7a44", odd: "%23b06a00", bad: "%23c0281c" };
function mark(tone, headline) {
  document.title = `${tone === "good" ? "" : "⚠ "}${headline.slice(0, 60)} · Cairn`;
  $("icon").href = `data:image/svg+xml,<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 8 8"><circle cx="4" cy="4" r="4" fill="${COLOURS[tone]}"/></svg>`;
}

function renderMetrics(state) {
  const used = state.total_bytes - state.free_bytes;
  const tile = (name, value, more) => el("div", { class: "card" }, el("span", { class: "hint" }, name), el("strong", {}, value), el("span", { class: "hint" }, more));
  $("figures").replaceChildren(
    tile("Read", rate(state.read_bytes_per_second), "now"),
    tile("Written", rate(state.written_bytes_per_second), "now, all replicas"),
    tile("Space used", percent(used, state.total_bytes), `${size(state.free_bytes)} free`),
    tile("Chunkservers", `${count(state.servers.filter((server) => server.live && server.connected).length)} live`, `of ${count(state.servers.length)}`),
    tile("Files", count(state.files), counted(state.directories, "directory", "directories")),
    tile("To repair", count(state.under_replicated), `${state.under_replicated === 1 ? "chunk" : "chunks"}, ${count(state.repairs)} in progress`));
}

function renderTraffic(state) {
  const past = state.history, end = state.at_ms - past.ended_ms_ago;
  const lines = TRAFFIC.map(([name, key]) => ({ name, values: past[key], now: rate(state[key]) }));
  chart($("traffic-chart"), { label: "Bytes read, written and copied per second", lines, step: past.step_ms, end, text: rate });
  const space = [["used", past.used_bytes, state.total_bytes - state.free_bytes], ["capacity", past.total_bytes, state.total_bytes]];
  chart($("space-chart"), { label: "Used space and capacity", lines: space.map(([name, values, now]) => ({ name, values, now: size(now) })), step: past.step_ms, end, text: size });
}

function table(id, title, columns, rows, less) {
  const all = view.whole.has(id) || rows.length <= 50, shown = all ? rows : rows.slice(0, 50);
  const cells = (row) => row.cells.map((cell, index) => el("td", { class: columns[index][1], "data-label": columns[index][0] }, cell));
  $(id).replaceChildren(
    el("h2", { id: `${id}-title` }, title),
    rows.length ? el("div", { class: "card scroll", tabindex: "0", role: "group", "aria-labelledby": `${id}-title` }, el("table", {},
      el("thead", {}, el("tr", {}, columns.map(([name, kind]) => el("th", { class: kind, scope: "col" }, name)))),
      el("tbody", {}, shown.map((row) => el("tr", { class: row.tone }, cells(row)))))) : el("p", { class: "hint" }, less),
    all ? "" : el("button", { type: "button", onclick: () => { view.whole.add(id); render(); } }, `Show all ${count(rows.length)}`));
}
function bar(used, total) {
  const inner = el("span", {});
  inner.style.width = `${total > 0 ? Math.min(100, (100 * used) / total) : 0}%`;
  return el("span", { class: used > 0.9 * total ? "meter full" : "meter" }, inner);
}
const used = (of) => [bar(of.total_bytes - of.free_bytes, of.total_bytes), `${percent(of.total_bytes - of.free_bytes, of.total_bytes)} of ${size(of.total_bytes)}`];

function renderServers(state) {
  const most = Math.max(1, ...state.servers.flatMap(({ history }) => (history ? [...history.read_bytes_per_second, ...history.written_bytes_per_second] : [])));
  // Unhealthy chunkservers come first; the others keep their order.
  const rows = [...state.servers].sort((a, b) => isHealthy(a) - isHealthy(b)).map((server) => ({
    tone: isHealthy(server) ? "" : server.live ? "odd" : "bad",
    cells: [server.address, server.rack || "–", server.state, duration(server.last_heartbeat_ms), count(server.replicas), rate(server.read_bytes_per_second), rate(server.written_bytes_per_second),
      sparkline(server.history, most, `${server.address}: bytes read and written per second`), used(server)],
  }));
  const past = view.minutes < 60 ? `${view.minutes} min` : `${view.minutes / 60} h`;
  const columns = [["Address", "name"], ["Rack", ""], ["State", "state"], ["Last heartbeat", "number"], ["Replicas", "number"], ["Reads", "number"], ["Writes", "number"], [`Last ${past}`, "drawn"], ["Used", "room"]];
  table("servers", "Chunkservers", columns, rows, "No chunkserver has registered yet.");
}

function renderDisks(state) {
  const disks = state.servers.flatMap((server) => server.volumes.map((volume) => ({ server, volume })));
  const fullness = ({ volume }) => volume.free_bytes / Math.max(1, volume.total_bytes);
  disks.sort((a, b) => isGood(a.volume) - isGood(b.volume) || fullness(a) - fullness(b));
  const rows = disks.map(({ server, volume }) => ({
    tone: isGood(volume) ? "" : "odd",
    cells: [server.address, volume.volume, MEDIA[volume.medium] || "–", protection(volume.encryption), volume.condition || (volume.writable ? "good" : "full"), size(volume.free_bytes), size(volume.quarantine_bytes), used(volume)],
  }));
  table("disks", "Disks", [["Chunkserver", "name"], ["Volume", "id"], ["Medium", ""], ["Encryption", ""], ["Condition", "state"], ["Free", "number"], ["Quarantine", "number"], ["Used", "room"]], rows, "No chunkserver has reported its disks yet.");
}

function renderDuties({ duties = [], at_ms }) {
  const rows = duties.map((duty) => ({
    tone: duty.stalled ? "odd" : "",
    cells: [duty.name, duty.stalled ? `stalled for ${duration(duty.waited_ms)}` : duty.has_work ? "working" : "idle",
      duty.last_progress_ms === null ? "–" : `${duration(Math.max(0, at_ms - duty.last_progress_ms))} ago`],
  }));
  table("duties", "Background duties", [["Duty", "name"], ["State", "state"], ["Last progress", "number"]], rows, "The leader runs an earlier release, which does not report them.");
}

// A secure cluster sends no paths. Escaped bytes in a path get the printable form that the CLI accepts.
const directoryName = ({ path, directory }) => path?.replaceAll("\u0091", "%//") ?? (directory ? `directory ${directory}` : "(hidden)");
function renderDirectories({ usage }) {
  $("quotas").hidden = !usage?.quotas;
  $("largest").hidden = !usage;
  if (!usage) return;
  const share = (used, limit, text) => (limit === null ? text(used) : `${text(used)} of ${text(limit)}`);
  const quotas = usage.nearly_full.map((quota) => ({
    tone: quota.percent >= 100 ? "bad" : "odd",
    cells: [directoryName(quota), share(quota.used_bytes, quota.limit_bytes, size), share(quota.used_inodes, quota.limit_inodes, count),
      share(quota.used_snapshots, quota.limit_snapshots, count), [bar(quota.percent, 100), `${count(quota.percent)} %`]],
  }));
  table("quotas", "Nearly full quotas", [["Directory", "name"], ["Size", "number"], ["Inodes", "number"], ["Snapshots", "number"], ["Full", "room"]], quotas, "No quota is 90 % full.");
  const largest = usage.largest.map((directory) => ({ cells: [directoryName(directory), size(directory.bytes), count(directory.inodes)] }));
  table("largest", "Largest directories", [["Directory", "name"], ["Size", "number"], ["Inodes", "number"]], largest,
    usage.counting ? "The master is still counting the existing files." : "There are no directories yet.");
  if (usage.largest.some(({ path }) => path === null)) {
    $("largest").append(el("p", { class: "hint" }, "This page needs no authentication, so it shows no paths. `cairn stats --html FILE` saves it with the paths that you may read."));
  }
}

function facts(id, title, pairs) {
  $(id).replaceChildren(el("h2", { id: `${id}-title` }, title),
    el("dl", { class: "card" }, pairs.flatMap(([name, value, tone]) => [el("dt", {}, name), el("dd", { class: tone }, value)])));
}
function renderFacts(state) {
  const odd = (number, tone) => (number ? tone : "");
  const quarantine = state.servers.flatMap((server) => server.volumes).reduce((sum, volume) => sum + volume.quarantine_bytes, 0);
  const { cold } = state, ifCold = (pairs) => (cold?.groups ? pairs() : []);
  facts("chunks", "Chunks and repairs", [
    ["Chunks", count(state.chunks)], ["Open for writing", count(state.open_chunks)],
    ["Without a live replica", count(state.missing), odd(state.missing, "bad")],
    ["Under-replicated", count(state.under_replicated), odd(state.under_replicated, "odd")],
    ["Over-replicated", count(state.over_replicated)],
    ["In too few racks", count(state.few_racks), odd(state.few_racks, "odd")],
    ...ifCold(() => [["Erasure-coded stripes", `${count(cold.groups)}, ${cold.code ? `new stripes use ${cold.code}` : "no new stripes"}`],
      ["Degraded stripes", count(cold.hurt), odd(cold.hurt, "odd")],
      ["Every stripe survives the loss of", cold.tolerance ? `${counted(cold.tolerance.servers, "chunkserver", "chunkservers")} or ${counted(cold.tolerance.racks, "rack", "racks")}` : "not computed yet", odd(cold.at_risk, "odd")]]),
    ["Lost scratch chunks (memory only)", count(state.lost_scratch), odd(state.lost_scratch, "odd")],
    ["Left to rebalance", size(state.bytes_to_move)],
    ["Repairs in progress", count(state.repairs)], ["Copied between chunkservers", rate(state.copied_bytes_per_second)],
    ["Operation log", `record ${count(state.log_index)}, ${size(state.log_bytes)}`, odd(state.log_full, "bad")], ["Master uptime", duration(state.uptime_ms)],
    ["Feature level", String(state.feature_level ?? "not reported")],
    ...(state.encryption?.summary ? [["Encryption", state.encryption.summary], ...state.masters.map((master) => [`Directory of ${master.address}`, protection(master.encryption)])] : []),
  ]);
  facts("files", "Files and disk usage", [
    ["Files", `${count(state.files)}, ${size(state.file_bytes)}`], ["Directories", count(state.directories)],
    ["In the trash", `${count(state.trash)}, ${size(state.trash_bytes)}`], ["Uploads in progress", `${count(state.uploads)}, ${size(state.upload_bytes)}`],
    ...ifCold(() => [["Replica space saved by erasure coding", size(cold.saved_bytes)], ["Parity", `${size(cold.parity_bytes)} for ${size(cold.coded_bytes)}`],
      ["Deleted data retained in stripes", size(cold.dead_member_bytes)]]),
    ["In quarantine", size(quarantine)], ["Free, on live chunkservers", `${size(state.free_bytes)} of ${size(state.total_bytes)}`],
  ]);
}
