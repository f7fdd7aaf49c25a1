// @ts-check
// Uses the pages of runs as a visitor would: one that passes, one that fails, and one with five masters.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { REPAIR_PLAN, explain, explainEdited, launch } from "./browser.js";

/** @typedef {import("playwright-core").Page} Page */

const MARKUP = `"><img src=x onerror=alert(1)>`;

const [passing, failing, fiveMasters, generated] = await Promise.all([
  explain("passing", "--plan", REPAIR_PLAN),
  // Wiping every disk violates an invariant without needing a bug.
  explainEdited("failing", "scenarios/regressions/ack-before-data-sync.json", (plan) => {
    plan.chaos_ms = 2000;
    plan.strikes = [0, 1, 2].map((server) => ({ at_ms: 900, for_ms: 100, fault: { wipe: { target: { server }, volume: 0 } } }));
  }),
  explainEdited("five-masters", REPAIR_PLAN, (plan) => {
    Object.assign(plan.shape, { masters: 5, users: 1, disk_slow_factor: 1 });
    plan.shape.servers[0].rack = MARKUP;
    plan.users = [plan.users[0].slice(0, 2)];
    plan.users[0][1].operation.put.path = `/user0/${MARKUP}`;
    plan.strikes = [
      { at_ms: 1000, for_ms: 4000, fault: { isolate: { target: "master" } } },
      { at_ms: 5500, for_ms: 1000, fault: { outage: { rack: MARKUP, power: true } } },
    ];
  }),
  explain("generated", "--seed", "2", "--profile", "short"),
]);
const browser = await launch();
after(() => browser.close());

/**
 * Declares a test on a newly opened page, which must neither report an error nor load anything.
 * @param {string} name
 * @param {string} url
 * @param {(page: Page) => Promise<void>} body
 */
function pageTest(name, url, body) {
  test(name, async () => {
    const page = await browser.newPage({ viewport: { width: 1280, height: 1000 } });
    page.setDefaultTimeout(120_000);
    /** @type {string[]} */
    const problems = [];
    page.on("pageerror", (error) => problems.push(String(error.stack)));
    page.on("request", (request) => request.isNavigationRequest() || problems.push(`loads ${request.url()}`));
    await page.clock.install({ time: 0 });
    await page.goto(url);
    // From here on, the page's time passes only when a test advances it.
    await page.clock.pauseAt(3_600_000);
    await body(page);
    assert.deepEqual(problems, []);
    await page.close();
  });
}

/** @param {Page} page */
const secondsOf = async (page) => Number(await page.locator("#player").getAttribute("data-time")) / 1e9;
/** @param {Page} page */
const sentenceOf = (page) => page.locator("#sentence").innerText();
/** @type {(page: Page, name: string) => Promise<void>} */
const click = (page, name) => page.locator("#player").getByRole("button", { name }).click();
/** @type {(page: Page, name: string) => import("playwright-core").Locator} */
const nodeOf = (page, name) => page.locator(`[data-node="${name}"]`);

/**
 * Moves the scrubber forward.
 * @param {Page} page
 * @param {number} seconds
 */
async function skip(page, seconds) {
  const end = Number((await page.locator("#clock").innerText()).match(/of ([\d.]+)/)?.[1]);
  await page.locator("#scrubber").fill(String(Math.round((1000 * (await secondsOf(page) + seconds)) / end)));
}

for (const [name, url] of Object.entries({ passing, failing, fiveMasters, generated })) {
  pageTest(`the timeline's self-test passes: ${name}`, `${url}#selftest`, async (page) => {
    assert.deepEqual(JSON.parse(await page.locator("#selftest").innerText()).failed, []);
  });
}

pageTest("the page opens at the first fault, and shows the crashed server in its rack", passing, async (page) => {
  assert.match(await page.locator("h1").innerText(), /all invariants held/);
  assert.match(await sentenceOf(page), /^cs2 crashes and never returns; \d+ chunks have too few replicas\.$/);
  assert.deepEqual(await page.getByRole("group", { name: "rack1" }).locator("b").allInnerTexts(), ["cs2", "cs3"]);
  assert.deepEqual(await page.getByRole("group", { name: "Clients" }).locator("b").allInnerTexts(), ["client0", "client1"]);
  assert.match(await nodeOf(page, "cs2").innerText(), /down/);
  assert.equal(await page.locator("#to-violation").isVisible(), false);
});

pageTest("the grid follows the repair in symbols and numbers", passing, async (page) => {
  const chunk = page.locator(`[data-chunk="${await page.locator(".lacking").first().getAttribute("data-chunk")}"]`);
  const symbols = async () => (await chunk.locator(".cell").allInnerTexts()).sort().join("");
  assert.equal(await symbols(), "?■■");
  assert.match(await chunk.innerText(), /2\/3/);
  const fault = await secondsOf(page);
  while (await secondsOf(page) < fault + 5 && !(await symbols()).includes("↓")) await skip(page, 0.1);
  assert.match(await sentenceOf(page), /^cs2 is down; .* is copying chunk \d+\.$/);
  await skip(page, 3.5);
  assert.equal(await symbols(), "?■■■");
  assert.match(await chunk.innerText(), /3\/3/);
  assert.equal(await page.locator(".lacking").count(), 0);
});

pageTest("playing advances at the chosen speed, moves messages, and pauses", passing, async (page) => {
  /** @param {string} speed */
  const playHalfASecond = async (speed) => {
    const start = await secondsOf(page);
    await page.getByLabel("Speed").selectOption(speed);
    await click(page, "Play");
    await page.clock.runFor(500);
    await click(page, "Pause");
    return await secondsOf(page) - start;
  };
  const traffic = await page.locator("#traffic").innerHTML();
  assert.ok(Math.abs(await playHalfASecond("1") - 0.5) < 0.05);
  assert.ok(await page.locator("#traffic .flight").count() > 0);
  assert.notEqual(await page.locator("#traffic").innerHTML(), traffic);
  assert.ok(Math.abs(await playHalfASecond("0.01") - 0.005) < 0.0005);
  const paused = await secondsOf(page);
  await page.clock.runFor(500);
  assert.equal(await secondsOf(page), paused);
});

pageTest("a step shows the next message, and a step back returns", passing, async (page) => {
  await skip(page, 1);
  await click(page, "Step forward");
  const first = { seconds: await secondsOf(page), sentence: await sentenceOf(page) };
  const name = first.sentence.match(/ sends (\w+)/)?.[1];
  assert.ok(name && (await page.locator("#traffic").textContent())?.includes(name), first.sentence);
  await click(page, "Step forward");
  assert.ok(await secondsOf(page) > first.seconds);
  await click(page, "Step back");
  assert.deepEqual({ seconds: await secondsOf(page), sentence: await sentenceOf(page) }, first);
});

pageTest("selecting a node or a chunk filters the timeline, and selecting it again does not", passing, async (page) => {
  /** @returns {Promise<string[][]>} */
  const rows = () => page.locator("#events tbody tr:not(.world)").evaluateAll((all) => all.map((row) => [...row.children].map((cell) => cell.textContent ?? "")));
  /** @param {string[]} row */
  const concernsServer = (row) => row[1] === "cs3" || row[3] === "cs3";
  const seconds = await secondsOf(page);
  await nodeOf(page, "cs3").click();
  assert.equal(await nodeOf(page, "cs3").getAttribute("aria-pressed"), "true");
  assert.ok((await rows()).length > 0 && (await rows()).every(concernsServer));
  await nodeOf(page, "cs3").click();
  assert.ok(!(await rows()).every(concernsServer));
  await page.locator('[data-chunk="2"]').click();
  assert.equal(await page.locator("#filters [name=chunk]").inputValue(), "2");
  assert.deepEqual(new Set((await rows()).flatMap((row) => row[4].match(/chunk=\d+/) ?? [])), new Set(["chunk=2"]));
  assert.equal(await secondsOf(page), seconds);
  const row = page.locator("#events tbody tr").first();
  const time = await row.locator("td").first().innerText();
  await row.click();
  assert.ok((await page.locator("#clock").innerText()).startsWith(time), "the player follows the timeline");
});

pageTest("the keyboard reaches every control", passing, async (page) => {
  const fault = await secondsOf(page);
  await page.keyboard.press("Home");
  assert.equal(await secondsOf(page), 0);
  await page.keyboard.press("]");
  assert.equal(await secondsOf(page), fault);
  await page.keyboard.press("ArrowLeft");
  assert.ok(await secondsOf(page) < fault);
  await page.keyboard.press("ArrowRight");
  assert.equal(await secondsOf(page), fault);
  await page.keyboard.press("+");
  assert.equal(await page.getByLabel("Speed").inputValue(), "1");
  /** @param {string} selector */
  const tabTo = async (selector) => {
    for (let presses = 0; !await page.locator(`${selector}:focus`).count(); presses++) {
      assert.ok(presses < 20, `Tab does not reach ${selector}`);
      await page.keyboard.press("Tab");
    }
  };
  await tabTo("#scrubber");
  await page.keyboard.press("PageUp");
  assert.ok(await secondsOf(page) > fault + 0.5);
  await page.keyboard.press("[");
  for (const label of [/Pause/, /Play/]) {
    await page.keyboard.press("Space");
    assert.match(await page.locator("#play").innerText(), label);
  }
  await tabTo('[data-node="master2"]');
  await page.keyboard.press("Space");
  assert.match(await page.locator("#selection-text").innerText(), /only master2\./);
  await tabTo('[data-chunk="1"]');
  await page.keyboard.press("ArrowRight");
  await page.keyboard.press("Enter");
  assert.match(await page.locator("#selection-text").innerText(), /only chunk 2\./);
  assert.equal(await secondsOf(page), fault);
});

pageTest("a failing run opens at its violation, and both the button and playing lead back there", failing, async (page) => {
  assert.match(await page.locator("#violation").innerText(), /report the true state of servers/);
  assert.match(await sentenceOf(page), /^The checker “health” reports a violation/);
  const violation = await secondsOf(page);
  await page.locator("#marks .fault").last().click();
  assert.match(await sentenceOf(page), /has a volume erased/);
  await click(page, "Go to the violation");
  assert.equal(await secondsOf(page), violation);
  assert.match(await page.locator("#selected").innerText(), /invariant violated/);
  await skip(page, -1);
  await page.getByLabel("Speed").selectOption("4");
  await click(page, "Play");
  await page.clock.runFor(500);
  assert.equal(await secondsOf(page), violation);
  assert.match(await page.locator("#play").innerText(), /Play/);
});

pageTest("five masters show their roles while the leader is cut off and replaced", fiveMasters, async (page) => {
  const roles = () => page.getByRole("group", { name: "Masters" }).locator(".status").allInnerTexts();
  assert.deepEqual(await roles(), ["★ leader", "follower", "follower", "follower", "follower"]);
  assert.deepEqual(await page.locator(".node", { hasText: "partition" }).locator("b").allInnerTexts(), ["master"]);
  assert.equal(await page.locator("#traffic .cut").count(), 4 + 6 + 2);
  await skip(page, 3.5);
  assert.deepEqual((await roles()).slice(1).sort(), ["follower", "follower", "follower", "★ leader"]);
  assert.notEqual((await roles())[0], "★ leader");
  await click(page, "Next fault");
  assert.equal(await page.locator("#traffic .cut").count(), 0);
  await click(page, "Previous fault");
  assert.match(await sentenceOf(page), /^master is cut off from all other nodes for 4000 ms; /);
});

pageTest("names from the plan stay text", fiveMasters, async (page) => {
  await page.locator('[data-chunk="1"]').click();
  await click(page, "Next fault");
  assert.ok((await sentenceOf(page)).startsWith(`Every server in ${MARKUP} loses power`));
  assert.ok((await page.locator("#rack-row").innerText()).includes(MARKUP));
  assert.ok((await page.locator('[data-chunk="1"]').getAttribute("title"))?.includes(MARKUP));
  assert.equal(await page.locator("img").count(), 0);
});

pageTest("a narrow screen has room for every control and node", fiveMasters, async (page) => {
  await page.setViewportSize({ width: 320, height: 700 });
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 320);
  const boxes = await page.locator("#controls > :visible, .node").evaluateAll((all) => all.map((element) => element.getBoundingClientRect().toJSON()));
  for (const box of boxes) {
    const overlapping = boxes.filter((other) => other.left < box.right && box.left < other.right && other.top < box.bottom && box.top < other.bottom);
    assert.ok(box.left >= 0 && box.right <= 320 && overlapping.length === 1, JSON.stringify(box));
  }
});
