// One node of three is off. e2e/src/system/console.rs has turned off $NODE, which had the metadata leader, a copy of
// `volume-1`, and the mount and the only copy of `local`. $DATA is the directory of the new leader.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { test } from "node:test";
import { inspect, openConsole, sees, visit } from "./harness.mjs";

const { DATA, HOLDFAST_BINARY, NODE } = process.env;
const CAUSE = new RegExp(`^node ${NODE} is down`);
const DESTRUCTIVE = /delete|purge|disk fail/;

test("the console shows one finding, whose first sentence names the node", async (t) => {
  const { page } = await openConsole(t, DATA);
  await sees(page, "local cannot reach some of its data");
  await sees(page, "volume-1 keeps working");
  await sees(page, "2 of 3 metadata replicas");
  const findings = await page.locator(".finding").allInnerTexts();
  assert.equal(findings.length, 1, findings.join("\n\n"));
  assert.match(findings[0], CAUSE);
  assert.match(await page.innerText(".verdict p"), CAUSE);
  assert.doesNotMatch(await page.innerText("main"), DESTRUCTIVE);
  await inspect(page, "outage");

  await visit(page, "nodes");
  await sees(page.getByRole("table", { name: "nodes" }).locator("tr", { hasText: NODE }), "Waiting for it now: local");
  await inspect(page, "outage-nodes");

  for (const [volume, working] of Object.entries({ local: 0, "volume-1": 2 })) {
    await visit(page, `claims?name=${volume}`);
    await sees(page.locator("h1"), volume);
    const shares = page.getByRole("table", { name: "shares" });
    await sees(shares.locator("tr", { hasText: NODE }), "Away");
    assert.equal(await shares.locator(".badge.good").count(), working);
  }
  await inspect(page, "outage-claim");
});

test("status and doctor begin with the same finding", () => {
  for (const [command, code] of Object.entries({ status: 0, doctor: 2 })) {
    const { status, stdout } = spawnSync(HOLDFAST_BINARY, [command, "--data", DATA], { encoding: "utf8" });
    const summaries = [...stdout.matchAll(/^(?:FAILURE|WARNING) \S+ (.*)/gm)].map((match) => match[1]);
    assert.deepEqual([status, summaries.length], [code, 1], stdout);
    assert.match(summaries[0], CAUSE);
    assert.doesNotMatch(stdout, DESTRUCTIVE);
    assert.doesNotMatch(stdout, /data is at risk|no response from the replica/);
  }
});
