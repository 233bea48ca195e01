// The processes, the browser and the checks that the browser tests share.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { after } from "node:test";

// Unlike `import`, `require` searches NODE_PATH.
const require = createRequire(import.meta.url);
const { chromium } = require("playwright-core");
const axe = require("axe-core");

const { HOLDFAST_BINARY, SCREENSHOTS } = process.env;
const WIDE = { width: 1360, height: 860 };
const NARROW = { width: 375, height: 760 };

/** The fields that the API may leave out, and the names that JavaScript itself looks up. */
const OPTIONAL = `backup_error backup_interval_seconds backup_protection bucket class contended device level_blockers
  location metadata node_name placement progress replicas replication scrub silent_seconds then volume_backups warning`.split(/\s+/);

/** The exceptions in all pages, including those of `reportFaults`. */
const faults = new Set();

const browser = await chromium.launch({
  executablePath: "/usr/bin/chromium",
  args: [
    "--disable-background-networking",
    "--disable-gpu",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
  ],
});

after(async () => {
  await browser.close();
  assert.deepEqual([...faults], [], "a page has thrown, violated its policy or read a missing field");
});

export const holdfast = (...words) => execFileSync(HOLDFAST_BINARY, words, { encoding: "utf8" });

/** Starts a process that ends with the test `t`, and waits until it prints a line that matches `ready`. */
export async function start(t, ready, words, program = HOLDFAST_BINARY) {
  const child = spawn(program, words);
  t.after(() => child.kill("SIGKILL"));
  let log = "";
  child.stderr.on("data", (text) => (log += text));
  for await (const line of createInterface(child.stdout)) if (ready.test(line)) return { child, line };
  throw new Error(`${words.join(" ")} has ended: ${log}`);
}

/** Opens a page without any stored state. */
export async function newPage(t) {
  const page = await browser.newPage({ viewport: WIDE });
  page.setDefaultTimeout(60_000);
  page.on("pageerror", (error) => faults.add(error.stack));
  await page.addInitScript(reportFaults, OPTIONAL);
  t.after(async () => {
    await page.unrouteAll({ behavior: "ignoreErrors" });
    await page.close();
  });
  return page;
}

/** Runs in the page. Reports violations of the content security policy, and reads of fields that the API lacks. */
function reportFaults(optional) {
  addEventListener("securitypolicyviolation", (event) => reportError(new Error(event.violatedDirective)));
  const get = (object, name) => {
    const isMissing = typeof name === "string" && !(name in object) && !optional.includes(name);
    if (isMissing) reportError(new Error(`the API sent no field "${name}"`));
    return object[name];
  };
  Response.prototype.json = async function () {
    const text = await this.text();
    if (localStorage.isMeasuring) return JSON.parse(text);
    return JSON.parse(text, (_, value) => (value?.constructor === Object ? new Proxy(value, { get }) : value));
  };
}

/** Starts `holdfast console` and opens its link. */
export async function openConsole(t, data) {
  const { child, line: link } = await start(t, /^http:/, ["console", "--data", data]);
  const page = await newPage(t);
  await page.goto(link);
  await page.locator(".verdict").waitFor();
  return { page, link, child };
}

export const sees = (page, text) => page.getByText(text).first().waitFor();

/** Goes to a page and waits for its data. */
export async function visit(page, path) {
  await page.evaluate(
    (hash) =>
      location.hash === hash ||
      new Promise((done) => {
        addEventListener("hashchange", () => setTimeout(done), { once: true });
        location.hash = hash;
      }),
    `#/${path}`,
  );
  await page.locator("main:not(:has([aria-busy]))").waitFor();
}

/** Passes every value in the server's answers through `change(field, value)`, and reloads the page. */
export async function alterAnswers(page, change) {
  await page.route("**/api/v1/**", async (route) => {
    const response = await route.fetch();
    await route.fulfill({ response, json: JSON.parse(await response.text(), change) });
  });
  await page.reload();
}

/** Checks the page with axe, and for overflow and broken values, in both themes and widths. Saves screenshots. */
export async function inspect(page, name) {
  assert.doesNotMatch(await page.innerText("body"), /undefined|NaN|Infinity|\bnull\b|\[object/);
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  const fullPage = !(await page.isVisible("dialog"));
  for (const [width, viewport] of Object.entries({ narrow: NARROW, wide: WIDE })) {
    await page.setViewportSize(viewport);
    for (const colorScheme of ["dark", "light"]) {
      const look = `${name}-${width}-${colorScheme}`;
      await page.emulateMedia({ colorScheme });
      await page.screenshot({ path: `${SCREENSHOTS}/${look}.png`, fullPage, caret: "initial" });
      const overflow = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
      assert.ok(overflow <= 0, `${look} is ${overflow} pixels too wide`);
      // Two runs of axe cover both themes and both widths.
      if ((width === "narrow") !== (colorScheme === "dark")) continue;
      const violations = await page.evaluate(async () => {
        const { violations } = await axe.run({ resultTypes: ["violations"], preload: false });
        return violations.map(({ id, nodes: [node] }) => `${id}: ${node.html} ${node.failureSummary}`);
      });
      assert.ok(violations.length === 0, `${look}: ${violations.join("\n")}`);
    }
  }
}

/** Presses Tab until the element has the focus, which must be visible, and then Enter. */
export async function chooseByKeyboard(page, locator, key = "Tab") {
  const hasFocus = (element) => element === document.activeElement && getComputedStyle(element).outlineStyle !== "none";
  for (let presses = 0; !(await locator.evaluate(hasFocus)); presses++) {
    assert.ok(presses < 60, `the keyboard does not reach ${locator}`);
    await page.keyboard.press(key);
  }
  await page.keyboard.press("Enter");
}
