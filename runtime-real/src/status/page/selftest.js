// With `#selftest` in the URL, the page exercises its own controls and appends the results.
async function selftest() {
  await loaded;
  const { state } = view, checks = {}, texts = (selector) => Array.from(document.querySelectorAll(selector), (found) => found.textContent);
  checks["headline is shown"] = $("health").textContent.toLowerCase().includes(state.headline.toLowerCase().slice(0, 20));
  checks["a row for each server"] = texts("#servers tbody tr").length === Math.min(50, state.servers.length);
  checks["a row for each disk"] = texts("#disks tbody tr").length === Math.min(50, state.servers.flatMap((server) => server.volumes).length);
  checks["rack names are rendered as text"] = state.servers.slice(0, 50).every((server) => !server.rack || texts("#servers td").includes(server.rack));
  checks["a row for each large directory"] = texts("#largest td.name").join() === (state.usage?.largest ?? []).map(directoryName).join();
  checks["a row for each nearly full quota"] = texts("#quotas tbody tr").length === (state.usage?.nearly_full.length ?? 0);
  checks["names do not inject elements"] = document.scripts.length === 2 && !document.querySelector("main script, main img");
  checks["charts have their lines"] = document.querySelectorAll("#traffic-chart path.line").length === 3 && document.querySelectorAll("#space-chart path.line").length === 2;
  checks["no invalid numbers"] = !/NaN|undefined|Infinity/.test(document.querySelector("main").innerHTML);
  const box = document.querySelector("#traffic-chart svg").getBoundingClientRect();
  const point = (name, x) => document.querySelector("#traffic-chart svg").dispatchEvent(new PointerEvent(name, { clientX: x, clientY: box.top + 9 }));
  point("pointermove", box.right - 2);
  checks["the legend follows the pointer"] = texts("#traffic-chart .legend")[0].includes("at ");
  point("pointerleave", 0);
  checks["the legend resets when the pointer leaves"] = texts("#traffic-chart .legend")[0].endsWith("now");
  await choose(180);
  checks["the time range can be changed"] = view.state.history.minutes === 180 && texts("#spans [aria-pressed=true]")[0] === "3 hours";
  await choose(15);
  checks["the page fits the window"] = document.documentElement.scrollWidth <= innerWidth;
  const failed = Object.keys(checks).filter((name) => !checks[name]), peak = Math.max(0, ...state.history.written_bytes_per_second);
  document.body.append(el("pre", { id: "selftest", "data-ok": String(!failed.length) }, JSON.stringify({ failed, servers: state.servers.length, written: peak > 0 })));
}
if (location.hash === "#selftest") selftest().catch((error) => document.body.append(el("pre", { id: "selftest", "data-ok": "false" }, String(error.stack || error))));
