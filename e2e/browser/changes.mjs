// The daily work in the console. Each change is checked with the command, or on a mount.
//
// e2e/src/system/console.rs has prepared the volume `notes` with its snapshot `first`, and `old` in the trash. Afterwards
// it mounts the volumes that these tests leave, and compares their files.

import assert from "node:assert/strict";
import { mkdirSync, statfsSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { DATA, MARKUP, SCRATCH, act, ask, button, closed, fill, json, submit } from "./dialogs.mjs";
import { chooseByKeyboard, inspect, openConsole, sees, visit } from "./harness.mjs";

const MIB = 2 ** 20;
const volume = (name) => json("volume list").find((one) => one.name === name);
const policy = (name) => json(`volume describe ${name}`).policy;

async function open(t, path) {
  const { page } = await openConsole(t, DATA);
  await visit(page, path);
  return page;
}

/** Types the texts, with Tab between them. */
async function typeIn({ keyboard }, ...texts) {
  for (const [index, text] of texts.entries()) {
    if (index > 0) await keyboard.press("Tab");
    await keyboard.type(text);
  }
}

test("the keyboard alone creates a volume, and mistakes are explained", async (t) => {
  const page = await open(t, "claims");
  const { keyboard } = page;
  await chooseByKeyboard(page, button(page, "Create a volume"));
  await page.locator("#field-name:focus").waitFor();
  await typeIn(page, "notes", "10\n");
  for (const text of ["A volume has this name already", "Enter a size with its unit"]) await sees(page, text);
  await keyboard.press("Control+A");
  // Enter unfolds the options.
  await typeIn(page, "photos", "1.5GiB", "\n", "replica:7");
  await page.getByLabel("Compression").press("z");
  await page.getByLabel("Dedupe").press("Space");
  await keyboard.press("Enter");
  await sees(page.locator("dialog [role=alert]"), "needs 7 disks");
  await inspect(page, "create");
  assert.equal(volume("photos"), undefined);
  await fill(page, { Redundancy: "" });
  await submit(page);
  await sees(page.locator("h1"), "photos");
  assert.equal(volume("photos").size_bytes, 1536 * MIB);
  assert.deepEqual([policy("photos").compression, policy("photos").dedupe], ["zstd", true]);
});

test("a volume is resized", async (t) => {
  const page = await open(t, "claims?name=notes");
  await act(page, "Resize notes", { "New size": "3GiB" });
  assert.equal(volume("notes").size_bytes, 3072 * MIB);
  await sees(page.locator(".tile").first(), "3 GiB");
});

test("a dialog spares a new volume with the same name", async (t) => {
  ask("volume create reused --size 1GiB");
  const page = await open(t, "claims?name=reused");
  await button(page, "Resize reused").click();
  await fill(page, { "New size": "2GiB" });
  const remove = () => ["delete", "purge"].forEach((verb) => ask(`volume ${verb} reused --yes`));
  remove();
  ask("volume create reused --size 5GiB");
  await sees(page.locator(".tile").first(), "5 GiB");
  await page.keyboard.press("Enter");
  await sees(page.locator("dialog [role=alert]"), "was replaced");
  assert.equal(volume("reused").size_bytes, 5120 * MIB);
  remove();
});

test("only the edited settings are sent, and a single copy needs the name", async (t) => {
  const page = await open(t, "claims?name=photos");
  const sent = page.waitForRequest((call) => call.postData()?.includes("modify-volume"));
  await act(page, "Change the settings", { Compression: "lz4", Dedupe: false, "Trash retention": "7d" });
  assert.deepEqual((await sent).postDataJSON().changes, { compression: "lz4", dedupe: "false", trashRetention: "7d" });
  assert.deepEqual([policy("photos").compression, policy("photos").dedupe], ["lz4", false]);
  assert.equal(volume("photos").trash_retention_seconds, 7 * 86400);

  await button(page, "Change the settings").click();
  await fill(page, { Redundancy: "replica:1" });
  await page.keyboard.press("Enter");
  await sees(page, "the loss of one disk loses data");
  await inspect(page, "settings");
  assert.equal(policy("photos").redundancy, "replica:2");
  await submit(page);
  assert.equal(policy("photos").redundancy, "replica:1");
});

test("ending the cold redundancy needs the name if that leaves a single copy", async (t) => {
  ask("policy set photos --redundancy replica:1 --cold-redundancy replica:2 --wait");
  const page = await open(t, "claims?name=photos");
  await button(page, "Change the settings").click();
  await fill(page, { "Cold redundancy": "none" });
  for (const text of ["the loss of one disk loses data", "Type photos to confirm"]) await sees(page, text);
  ask("policy set photos --cold-redundancy none");
});

test("removing a policy needs the name if that leaves a single copy", async (t) => {
  mkdirSync(`${SCRATCH}/mnt/single/kept`, { recursive: true });
  const rules = Object.entries({ "/single": "replica:1", "/single/kept": "replica:2" });
  for (const [path, scheme] of rules) ask(`policy set default --path ${path} --redundancy ${scheme} --wait`);
  const page = await open(t, "claims?name=default");
  await button(page, "Remove the policy of /single/kept").click();
  for (const text of ["the loss of one disk loses data", "Type default to confirm"]) await sees(page, text);
  for (const [path] of rules) ask(`policy unset default --path ${path} --wait`);
});

test("a schedule is set", async (t) => {
  const page = await open(t, "claims?name=photos");
  await act(page, "Set the schedule", { "Snapshot schedule": "1h:24,1d:7" });
  assert.equal(volume("photos").snapshot_schedule, "1h:24,1d:7");
});

test("a volume and a snapshot are cloned, and the volume is rolled back", async (t) => {
  const page = await open(t, "claims?name=notes");
  await act(page, /^Clone notes$/, { Name: "of-present" });
  await visit(page, "snapshots");
  await act(page, "Clone notes@first", { Name: "of-first", "Read-only": true });
  assert.deepEqual([volume("of-first").source, volume("of-first").read_only], ["notes@first", true]);
  await visit(page, "claims?name=notes");
  await button(page, "Roll back to notes@first").click();
  // Without a field, Enter must not confirm by accident.
  await page.locator("dialog button:focus", { hasText: "Close" }).waitFor();
  await inspect(page, "rollback");
  await submit(page);
  assert.match(ask("snapshot list notes"), /before-rollback-/);

  ask("snapshot create mounted default");
  await visit(page, "claims?name=default");
  await button(page, "Roll back to default@mounted").click();
  await sees(page, "Unmount it first");
  assert.equal(await page.getAttribute("dialog .primary", "aria-disabled"), "true");
});

test("a volume is recovered under another name", async (t) => {
  const page = await open(t, "claims");
  await page.getByRole("link", { name: "Trash" }).click();
  await sees(page, "old~");
  await inspect(page, "trash");
  await act(page, "Recover old", { Name: "recovered" });
  assert.deepEqual([json("volume list --deleted"), volume("recovered").name], [[], "recovered"]);
});

test("quotas and path policies are set and removed, and their paths stay text", async (t) => {
  const [path, dir] = [`/${MARKUP}`, `${SCRATCH}/mnt/${MARKUP}`];
  mkdirSync(dir);
  const limit = () => statfsSync(dir).blocks * statfsSync(dir).bsize;
  const page = await open(t, "claims?name=default");
  await act(page, "Set a quota", { Directory: path, "Size limit": "1MiB" });
  await sees(page.locator("tr", { hasText: MARKUP }), "OK");
  assert.throws(() => writeFileSync(`${dir}/large`, Buffer.alloc(2 * MIB), { flush: true }), { errno: -122 });
  await act(page, `Edit the quota of ${path}`, { "Size limit": "8MiB", "Limit on files": "100" });
  assert.equal(limit(), 8 * MIB);
  await act(page, "Set a quota", {
    "Applies to": "user",
    "Numeric ID": "1234",
    "Size limit": "2GiB",
    "Soft size": "1GiB",
  });
  assert.equal(json("quota get / --in default --user 1234").bytes.soft_limit, 1024 * MIB);
  await act(page, "Set a policy", { "Directory or file": path, Compression: "zstd" });
  assert.match(ask("policy get default"), /onerror.*zstd/);

  await sees(page, "compression: zstd");
  await inspect(page, "limits");
  assert.equal(await page.locator("main img").count(), 0);
  await button(page, "Edit the quota of user 1234").click();
  await fill(page, { "Size limit": "" });
  await inspect(page, "quota");
  await submit(page);
  assert.equal(json("quota get / --in default --user 1234").bytes.limit, null);

  await button(page, "Set a quota").click();
  await fill(page, { Directory: "/", "Size limit": "1PiB" });
  await page.keyboard.press("Enter");
  await sees(page.locator("dialog [role=alert]"), "resize the volume first");
  await page.keyboard.press("Escape");
  await closed(page);

  for (const what of [`quota of ${path}`, "quota of user 1234", `policy of ${path}`])
    await act(page, `Remove the ${what}`);
  await sees(page, "No quotas");
  assert.doesNotMatch(ask("quota list / --in default") + ask("policy get default"), /onerror|1234/);
});
