// Runs commands on the server in $SCRATCH, and fills in the console's dialogs.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { holdfast } from "./harness.mjs";

export const { SCRATCH } = process.env;
export const DATA = `${SCRATCH}/data`;
export const MARKUP = `"><img src=x onerror=alert(1)>&amp;`;

export const ask = (line) => holdfast(...line.split(" "), "--data", DATA);
export const json = (line) => JSON.parse(ask(`${line} --json`));
export const button = (page, name) => page.getByRole("button", { name }).first();
export const closed = (page) => page.locator("dialog").waitFor({ state: "hidden" });

/** Fills in fields by the first words of their labels. */
export async function fill(page, values) {
  for (const [label, value] of Object.entries(values)) {
    const field = page.locator("dialog").getByLabel(new RegExp(`^${label}\\b`));
    if (typeof value === "boolean") await field.setChecked(value);
    else if (await field.evaluate((element) => element.tagName === "SELECT")) await field.selectOption(value);
    else await field.fill(value);
  }
}

/** Confirms the open dialog, which must succeed. Checks that a `holdfast` command in it is no usage error. */
export async function submit(page) {
  const line = (await page.innerText("dialog .command")).replace(DATA, `${SCRATCH}/absent`);
  if (line.startsWith("holdfast ")) {
    assert.equal(spawnSync("sh", ["-c", line.replace(/^holdfast/, '"$HOLDFAST_BINARY"')]).status, 1, line);
  }
  for (const name of await page.locator("dialog label code").allInnerTexts()) await fill(page, { Type: name });
  await page.click("dialog .primary");
  await page.locator("dialog:not([open]), dialog:has([role=alert], .invalid)").waitFor({ state: "attached" });
  assert.deepEqual(await page.locator("dialog :is([role=alert], .invalid)").allInnerTexts(), []);
}

/** Carries out the action of a button. */
export async function act(page, name, values = {}) {
  await button(page, name).click();
  await fill(page, values);
  await submit(page);
}
