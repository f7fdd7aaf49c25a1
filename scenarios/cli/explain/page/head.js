// The top of the page: the invariant, the violation, and a summary of the events that led to it.
const WITHOUT_ROW = {
  panic: "A state machine never reaches a state that its own assertions exclude. If it does, it panics with the offending values.",
  start: "A new cluster serves requests soon after it starts.",
};

function goTo(id) { select(id, true); $("timeline").scrollIntoView({ block: "center" }); }
function eventLink(id, label) {
  return el("button", { class: "link", type: "button", "data-event": id, onclick: () => goTo(id) }, label);
}

function renderHead() {
  const first = data.broken[0];
  const odd = data.story.find((step) => step.tone === "odd");
  $("head").append(
    el("div", { class: "eyebrow" }, `Cairn · a simulated run, explained · commit ${data.head.commit}`),
    el("h1", {}, first ? `Seed ${data.head.seed} violated an invariant` : `Seed ${data.head.seed}: all invariants held`));
  const verdict = [];
  if (first) {
    verdict.push(el("div", { class: "card bad", id: "violation" },
      el("span", { class: "label" }, first.number ? `Invariant ${first.number}, ${first.when}` : "Invariant"),
      el("p", { class: "promise" }, first.promise || WITHOUT_ROW[first.checker] || "The invariant that this checker verifies."),
      el("span", { class: "label" }, `Violation detected${first.id >= 0 ? ` at ${seconds(times[first.id])}` : ""}, by checker “${first.checker}”`),
      el("p", { class: "found mono" }, first.text),
      odd ? el("span", { class: "label" }, "Most likely cause") : null,
      odd ? el("p", { class: "found" }, eventLink(odd.id, `${seconds(times[odd.id])}: ${odd.text}`)) : null,
      first.id >= 0 ? el("p", { class: "small" }, eventLink(first.id, "Show the moment of detection")) : null,
      data.broken.length > 1 ? el("p", { class: "small" }, `Also violated: ${data.broken.slice(1).map((b) => `${b.checker}: ${b.text}`).join(" · ")}`) : null));
  } else {
    verdict.push(el("div", { class: "card good", id: "violation" },
      el("p", { class: "promise" }, "No checker reported a violation. The events of the run follow, starting with the most troubled chunk.")));
  }
  const facts = el("dl", { class: "facts" }, data.head.facts.flatMap(([name, value]) => [el("dt", {}, name), el("dd", {}, value)]));
  const commands = data.head.commands.flatMap(([what, command]) => [
    el("div", { class: "small" }, what),
    el("div", { class: "command" }, el("code", {}, command), el("button", { type: "button", onclick: (e) => copy(command, e.target) }, "Copy")),
  ]);
  verdict.push(el("div", { class: "pair" },
    el("div", { class: "card" }, el("h2", {}, "Run details"), facts),
    el("div", { class: "card" }, el("h2", {}, "Reproduce"), commands)));
  $("verdict").append(...verdict);
}

function copy(text, button) {
  const done = () => { button.textContent = "Copied"; setTimeout(() => (button.textContent = "Copy"), 1500); };
  const byHand = () => {
    const range = document.createRange();
    range.selectNodeContents(button.previousSibling);
    getSelection().removeAllRanges();
    getSelection().addRange(range);
    button.textContent = "Selected";
  };
  if (navigator.clipboard) navigator.clipboard.writeText(text).then(done, byHand);
  else byHand();
}

const TAGS = { fault: "fault", odd: "look here", broken: "violation" };
function renderSummary() {
  const chunk = data.focus[1], file = data.focus[2];
  const subject = chunk >= 0 ? `What happened to chunk ${chunk}` : "Preceding requests and responses";
  const of = chunk >= 0 && file >= 0 ? `A chunk is a piece of a file; this one belongs to ${data.files[file]}. ` : "";
  const steps = data.story.map((step) => el("li", { class: step.tone, "data-step": step.id },
    el("time", { class: "mono" }, seconds(times[step.id], 4)),
    el("div", { class: "what" },
      TAGS[step.tone] ? el("span", { class: `tag ${step.tone}` }, TAGS[step.tone]) : null,
      eventLink(step.id, step.text),
      step.holds ? el("span", { class: "holds" }, step.holds) : null)));
  $("story").append(el("h2", { id: "story-title" }, subject),
    el("p", { class: "hint" }, `${of}Read from the top; each step links to the timeline below. Steps marked “look here” are incorrect in themselves.`),
    steps.length ? el("ol", { class: "steps" }, steps) : el("p", {}, "No chunk is involved; see the timeline."));
}

const GLOSSARY = [
  ["master", "Holds the metadata of all names, files and chunks, and records changes in a log on its disk."],
  ["chunkserver (cs0, cs1, …)", "Stores replicas of chunks as files on its disks."],
  ["client", "Reads and writes on behalf of users."],
  ["chunk, replica", "A file is split into chunks. Each chunk is stored on several chunkservers, and each copy is a replica."],
  ["grant, version", "The master's permission to write one version of a chunk to a list of replicas. A later version supersedes it."],
  ["primary", "The first replica of a grant. It acknowledges a record to the writer once a quorum of replicas has stored it."],
  ["staged, ready, committed", "A replica receives data (staged) and then acknowledges that it has stored it (ready). Once a quorum is ready, the data is acknowledged to the writer (committed)."],
  ["fence, vote", "When a write fails, the master tells the replicas to accept no more data for that version (fence). Each reports its length (vote)."],
  ["seal", "The master determines the chunk's final length from the votes. It must include all committed data."],
  ["copy, drop", "Missing replicas are copied from good ones; stale, corrupt or excess ones are dropped."],
  ["on disk", "Bytes that would survive a power loss: written and synced."],
];
function renderGlossary() {
  $("words").append(el("h2", { id: "words-title" }, "Glossary"),
    el("dl", {}, GLOSSARY.flatMap(([word, meaning]) => [el("dt", {}, word), el("dd", {}, meaning)])));
}
