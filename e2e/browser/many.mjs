// The list of 1,000 claims: what it costs to load, and that it can be searched and sorted.

import assert from "node:assert/strict";
import { once } from "node:events";
import { request } from "node:http";
import { test } from "node:test";
import { DATA, button } from "./dialogs.mjs";
import { openConsole, sees, visit } from "./harness.mjs";

test("1,000 claims are listed, searched and sorted", async (t) => {
  for (let n = 1; n <= 999; n++) {
    const change = { type: "create", bytes: n * 2 ** 30 };
    const body = { type: "volume", action: "change", name: `claim-${n}`, change, bypass_kubernetes: false };
    const call = request({ socketPath: `${DATA}/admin.sock`, path: "/api/v1/admin", method: "POST" });
    const [response] = await once(call.end(JSON.stringify(body)), "response");
    assert.equal(response.resume().statusCode, 200);
  }
  const { page } = await openConsole(t, DATA);
  await visit(page, "claims");
  await sees(page, "1–50 of 1,000");
  await button(page, "Requested").click();
  await sees(page.locator("tbody tr").first(), "claim-999");
  await button(page, "Next").click();
  await sees(page.locator("tbody tr").first(), "claim-949");
  await page.fill("input", "CLAIM-77");
  await sees(page, "11 shown");

  // From the start of a reload until the rows are painted. The time depends on the machine, so it is only reported.
  await page.addInitScript(() => {
    localStorage.isMeasuring = true;
    // A slow load would count the first refresh too.
    window.setInterval = () => {};
    window.listed = new Promise(function look(done) {
      if (document.querySelector("tbody tr")) setTimeout(() => done(Math.round(performance.now())));
      else requestAnimationFrame(() => look(done));
    });
  });
  const times = [];
  let cost;
  while (times.length < 5) {
    // Lets the server's cached overview expire.
    await page.waitForTimeout(2500);
    await page.reload();
    times.push(await page.evaluate(() => window.listed));
    await page.waitForLoadState("networkidle");
    const loads = await page.evaluate(() => performance.getEntriesByType("resource").map((one) => one.toJSON()));
    const calls = loads.map((one) => one.name.split("/api/v1/")[1]).filter(Boolean);
    cost = { requests: loads.length, bytes: loads.reduce((sum, one) => sum + one.encodedBodySize, 0) };
    assert.deepEqual(calls.sort(), ["causes", "overview", "whoami"]);
    assert.ok(cost.requests <= 50 && cost.bytes < 2e6, JSON.stringify(cost));
  }
  const median = times.toSorted((a, b) => a - b)[2];
  t.diagnostic(`1,000 claims listed in ${median} ms (the median of ${times.join(", ")}), with ${JSON.stringify(cost)}`);
});
