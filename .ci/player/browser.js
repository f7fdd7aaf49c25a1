// @ts-check
// Writes pages with `cairn-sim explain`, and opens them in Chromium. `.ci/explain-page` sets the environment.
import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { promisify } from "node:util";
import { chromium } from "playwright-core";

export const REPAIR_PLAN = "scenarios/plans/repair.json";

const scratch = mkdtempSync(join(tmpdir(), "cairn-player-"));
process.on("exit", () => rmSync(scratch, { recursive: true }));

/** @param {string} name */
function setting(name) {
  const value = process.env[name];
  if (!value) throw new Error(`${name} is not set: run .ci/explain-page`);
  return value;
}

export function launch() {
  return chromium.launch({ executablePath: setting("CHROMIUM") });
}

/**
 * Returns the URL of a new page.
 * @param {string} name
 * @param {string[]} selection The arguments that select the run.
 */
export async function explain(name, ...selection) {
  const path = join(scratch, `${name}.html`);
  await promisify(execFile)(setting("CAIRN_SIM"), ["explain", ...selection, "-o", path]);
  return pathToFileURL(path).href;
}

/**
 * Returns the URL of the page for an edited copy of a plan, without its mutant.
 * @param {string} name
 * @param {string} path
 * @param {(plan: any) => void} edit
 */
export function explainEdited(name, path, edit) {
  const file = JSON.parse(readFileSync(path, "utf8"));
  edit(file.plan);
  const copy = join(scratch, `${name}.json`);
  writeFileSync(copy, JSON.stringify(file));
  return explain(name, "--plan", copy, "--defect", "none");
}
