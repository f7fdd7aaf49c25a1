// @ts-check
// Records the README's animation: the player, from just before a server dies until its chunks are repaired.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import UPNG from "upng-js";
import { REPAIR_PLAN, explain, launch } from "./browser.js";

const OUTPUT = "docs/images/player.png";
const MAX_BYTES = 500 * 1024;
const COLORS = 64;
const SPEED = 0.25;
const FRAME_MS = 100;
const LAST_FRAME_MS = 2500;
const MAX_FRAMES = 300;
const SECONDS_BEFORE_FAULT = 0.4;

const url = await explain("repair", "--plan", REPAIR_PLAN);
const browser = await launch();
const page = await browser.newPage({ viewport: { width: 880, height: 1000 } });
await page.clock.install({ time: 0 });
await page.goto(url);
await page.clock.pauseAt(3_600_000);
await page.evaluate(`seek(player.time - ${SECONDS_BEFORE_FAULT * 1e9})`);
await page.locator("#clear-selection").click();
await page.getByLabel("Speed").selectOption(String(SPEED));
await page.locator("#play").click();
const top = await page.locator("#sentence").boundingBox();
const bottom = await page.locator("#grid-key").boundingBox();
assert.ok(top && bottom);
const clip = { x: top.x - 12, y: Math.floor(top.y), width: top.width + 24, height: Math.ceil(bottom.y + bottom.height - top.y) + 8 };

/** @type {ArrayBuffer[]} */
const frames = [];
while (true) {
  frames.push(...UPNG.toRGBA8(UPNG.decode(new Uint8Array(await page.screenshot({ clip })).buffer)));
  if ((await page.locator("#sentence").innerText()).includes("every chunk has enough replicas")) break;
  assert.ok(frames.length < MAX_FRAMES, `the repair in ${REPAIR_PLAN} does not finish`);
  await page.clock.runFor(FRAME_MS);
}
await browser.close();

const delays = frames.map((_, index) => (index === frames.length - 1 ? LAST_FRAME_MS : FRAME_MS));
const animation = new Uint8Array(UPNG.encode(frames, clip.width, clip.height, COLORS, delays));
assert.ok(animation.length < MAX_BYTES, `the animation has ${animation.length} bytes: use fewer frames or colors`);
writeFileSync(OUTPUT, animation);
console.log(`${OUTPUT}: ${frames.length} frames, ${animation.length >> 10} KiB`);
