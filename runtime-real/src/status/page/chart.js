// Time-series charts with fixed intervals. The legend shows the current values, or those under the pointer.
const TRAFFIC = [["read", "read_bytes_per_second"], ["written", "written_bytes_per_second"], ["copied", "copied_bytes_per_second"]];

// Returns the smallest round step (1, 2, 5, 10 … of a unit) that covers `value` with at most four grid lines.
function gridStep(value) {
  let unit = 1;
  while (value / unit >= 1024) unit *= 1024;
  for (const step of [1, 2, 5, 10, 20, 50, 100, 200, 256, 512]) if ((step * unit * 4) >= value) return step * unit;
  return 256 * unit;
}

// Draws a step line: each value applies to its whole interval.
function path(values, x, y) {
  return values.map((value, index) => `${index ? "L" : "M"}${x(index).toFixed(1)} ${y(value).toFixed(1)}H${x(index + 1).toFixed(1)}`).join("");
}

// Axis ticks: at most `room` round times between `from` and `to`.
const ROUND = [5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10800, 14400, 21600].map((seconds) => seconds * 1000);
function roundTimes(from, to, room) {
  const apart = ROUND.find((ms) => (to - from) / ms <= room) || ROUND[ROUND.length - 1], zone = new Date(to).getTimezoneOffset() * 60000;
  const times = [];
  for (let at = Math.ceil((from - zone) / apart) * apart + zone; at <= to; at += apart) times.push(at);
  return { times, seconds: apart < 60000 };
}

// Each of `lines` has a name (also its CSS class), values, and the current value as text. `step` and `end` are in ms.
function chart(host, { label, lines, step, end, text }) {
  const steps = Math.max(...lines.map((line) => line.values.length));
  if (!steps) {
    host.replaceChildren(el("p", { class: "hint" }, "No data yet. The first samples arrive within seconds."));
    return;
  }
  // A recently started master has little history, which is stretched to the full width.
  const room = Math.max(steps, 24), width = Math.max(host.clientWidth - 32, 260), height = 190, left = 68, top = 8, bottom = 20;
  const peak = Math.max(1, ...lines.flatMap((line) => line.values)), grid = gridStep(peak), ceiling = Math.ceil(peak / grid) * grid;
  const x = (index) => left + ((room - steps + index) / room) * (width - left);
  const y = (value) => height - bottom - (value / ceiling) * (height - bottom - top);

  const picture = svg("svg", { viewBox: `0 0 ${width} ${height}`, height, role: "img", "aria-label": `${label}; peak ${text(peak)}` });
  for (let value = 0; value <= ceiling; value += grid) {
    picture.append(svg("line", { class: "grid", x1: left, x2: width, y1: y(value), y2: y(value) }),
      svg("text", { x: left - 8, y: y(value) + 4, "text-anchor": "end" }, text(value).replace(".0 ", " ")));
  }
  const { times, seconds } = roundTimes(end - room * step, end, (width - left) / 80);
  for (const time of times) {
    const along = x(steps - (end - time) / step);
    // Skip labels that would be clipped at either end.
    if (along > left + 16 && along < width - 24) picture.append(svg("text", { x: along, y: height - 4, "text-anchor": "middle" }, clock(time, seconds)));
  }
  for (const line of lines) {
    const drawn = path(line.values, x, y);
    picture.append(svg("path", { class: `area ${line.name}`, d: `${drawn}V${y(0)}H${x(0)}Z` }),
      svg("path", { class: `line ${line.name}`, d: drawn }));
  }
  const cursor = svg("line", { class: "cursor", y1: top, y2: height - bottom });
  picture.append(cursor);

  const when = el("span", { class: "hint" });
  const shown = lines.map((line) => el("b", {}));
  const legend = el("p", { class: "legend" }, lines.map((line, index) => el("span", {}, el("i", { class: line.name }), `${line.name} `, shown[index])), when);
  const point = (index) => {
    const inside = index !== null;
    lines.forEach((line, number) => { shown[number].textContent = inside ? text(line.values[index] ?? 0) : line.now; });
    when.textContent = inside ? `at ${clock(end - (steps - index) * step, step < 60000)}` : "now";
    for (const side of ["x1", "x2"]) cursor.setAttribute(side, inside ? x(index + 0.5) : -9);
  };
  picture.addEventListener("pointermove", (event) => {
    const box = picture.getBoundingClientRect(), unit = ((event.clientX - box.left) * (width / box.width) - left) / (width - left);
    const index = Math.floor(unit * room) - (room - steps);
    host.pointed = index >= 0 && index < steps ? index : null;
    point(host.pointed);
  });
  picture.addEventListener("pointerleave", () => { host.pointed = null; point(null); });
  host.replaceChildren(legend, picture);
  point(host.pointed < steps ? host.pointed ?? null : null);
}

// Draws a chunkserver's recent traffic in a table cell. All rows share the scale `peak`, so that they are comparable.
function sparkline(history, peak, label) {
  if (!history) return "–";
  const width = 132, height = 26, steps = history.read_bytes_per_second.length, room = Math.max(steps, 12);
  const picture = svg("svg", { class: "sparkline", viewBox: `0 0 ${width} ${height}`, width, height, role: "img", "aria-label": label });
  for (const [name, key] of TRAFFIC.slice(0, 2)) {
    const x = (index) => ((room - steps + index) / room) * width;
    picture.append(svg("path", { class: `line ${name}`, d: path(history[key], x, (value) => height - 2 - (value / peak) * (height - 4)) }));
  }
  return picture;
}
