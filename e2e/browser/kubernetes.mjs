// The pages and the requests of the console on Kubernetes, without Kubernetes.
//
// Holdfast's own answers come from the server in $SCRATCH, and this file adds those of the operator. The operator's unit
// tests and the lab's check `console` show what these requests do.

import assert from "node:assert/strict";
import { test } from "node:test";
import { DATA, MARKUP, act, ask, button, fill, json, submit } from "./dialogs.mjs";
import { alterAnswers, inspect, openConsole, sees, visit } from "./harness.mjs";

ask("volume create pvc-db --size 2GiB");
ask("snapshot create first pvc-db");
const { id } = json("volume create pvc-old --size 1GiB");
ask("volume delete pvc-old --yes");

const now = Math.floor(Date.now() / 1000);
const list = (...items) => ({ items, next: null });
const spec = { storage_class: "holdfast-shared", access_modes: ["ReadWriteMany"] };
const newClaim = { claim: "shop/db-copy", ...spec };
const gateway = { is_ready: true, message: null, address: "10.96.0.7:2049", pods: "1/1", claims: ["shop/db"] };
const OPERATOR = {
  "storage-classes": list(
    { name: "holdfast", is_default: true, options: {} },
    { name: "holdfast-shared", is_default: false, options: { consistency: "cached" } },
  ),
  "claim-specs/*": { ...spec, requested_bytes: 2 ** 31, attributes_class: "small", attributes: { compression: "lz4" } },
  "deleted-claims": list({ volume_id: id, claim: "wiki/old", ...spec }),
  gateways: list(
    { ...gateway, name: "office", protocol: "NFS" },
    { ...gateway, name: "uploads", protocol: "S3", is_ready: false, message: MARKUP, pods: "0/2" },
  ),
  backups: list({ name: "2027-01-05.meta", created: now - 900, bytes: 5e7, protection_id: 3, fault: null }),
};

/** Opens a page. `requests` collects the changes of claims, of which the first `refusals` fail. */
async function open(t, path, { refusals = 0, access = "admin" } = {}) {
  const { page } = await openConsole(t, DATA);
  const user = { platform: "kubernetes", command: "kubectl holdfast", flags: "", context: "west", access };
  await alterAnswers(page, (field, value) => {
    if (field === "" && "access" in value) return { ...value, ...user };
    if (field === "" && "totals" in value) return { ...value, platform: "kubernetes", namespace: "holdfast-system" };
    if (field === "metadata") return { ...value, backup_interval_seconds: 3600, backup_age_seconds: 900 };
    return value?.volume === "pvc-db" && "pods" in value ? { ...value, namespace: "shop", claim: "db" } : value;
  });
  for (const [route, json] of Object.entries(OPERATOR))
    await page.route(`**/api/v1/${route}`, (call) => call.fulfill({ json }));
  const requests = [];
  await page.route("**/api/v1/claims", (call) => {
    requests.push(call.request().postDataJSON());
    if (requests.length > refusals) return call.fulfill({ json: { type: "done" } });
    return call.fulfill({ status: 403, json: { error: `cannot create ${MARKUP}`, code: "forbidden" } });
  });
  await page.locator(".verdict").waitFor();
  await visit(page, path);
  return { page, requests };
}

test("a claim is created, expanded and cloned through its PersistentVolumeClaim", async (t) => {
  const { page, requests } = await open(t, "claims");
  await button(page, "Create a claim").click();
  await fill(page, {
    Namespace: "shop",
    Name: "db-copy",
    StorageClass: "holdfast-shared",
    Access: "ReadWriteMany",
    Size: "2Gi",
  });
  assert.match(
    await page.textContent("dialog .command"),
    /^echo '.*"storage": "2Gi".*' \| kubectl -n shop create .*--context west$/,
  );
  await inspect(page, "kubernetes-create");
  await submit(page);
  await visit(page, "claims?name=shop/db");
  await inspect(page, "kubernetes-claim");
  await act(page, /^Clone shop.db$/);
  await button(page, "Resize").click();
  await fill(page, { "New size": "1GiB" });
  await page.keyboard.press("Enter");
  await sees(page, "A claim can only grow");
  await fill(page, { "New size": "3GiB" });
  await submit(page);
  const create = { action: "create", ...newClaim, bytes_exact: String(2 ** 31) };
  const expand = { action: "expand", claim: "shop/db", bytes_exact: String(3 * 2 ** 30) };
  assert.deepEqual(requests, [create, { ...create, source: "shop/db" }, expand]);
  assert.deepEqual([json("volume list").length, json("volume describe pvc-db").requested_bytes], [2, 2 ** 31]);
});

test("an option that the claim's class sets cannot be changed", async (t) => {
  const { page } = await open(t, "claims?name=shop/db");
  await button(page, "Change the settings").click();
  assert.deepEqual(
    [await page.getByLabel("Compression").isDisabled(), await page.getByLabel("Tier").isDisabled()],
    [true, false],
  );
});

test("a clone of a snapshot gets a claim, also at the second attempt", async (t) => {
  const { page, requests } = await open(t, "snapshots", { refusals: 1 });
  await button(page, "Clone shop/db@first").click();
  await page.click("dialog .primary");
  for (const text of [MARKUP, "exists now, but has no claim"]) await sees(page.locator("dialog [role=alert]"), text);
  await inspect(page, "kubernetes-clone");
  await submit(page);
  const clones = json("volume list").filter((volume) => volume.source === "pvc-db@first");
  assert.deepEqual(
    requests.slice(1),
    clones.map((clone) => ({ action: "bind", ...newClaim, volume_id: clone.id })),
  );
});

test("a deleted claim returns with its name, class and access modes", async (t) => {
  const { page, requests } = await open(t, "trash");
  await act(page, "Recover wiki/old");
  assert.deepEqual(requests, [{ action: "bind", ...spec, claim: "wiki/old", volume_id: id }]);
  assert.equal(json("volume describe pvc-old").details.id, id);
});

test("a viewer gets the commands, and cannot send them", async (t) => {
  const { page } = await open(t, "claims?name=shop/db", { access: "viewer" });
  await sees(page, "Only an admin can see quotas");
  await button(page, "Resize").click();
  await sees(page, "This change needs an admin");
  assert.equal(await page.locator("dialog .primary").count(), 0);
});

test("gateways, backups and certificates are shown", async (t) => {
  const { page } = await open(t, "gateways");
  await sees(page, MARKUP);
  await inspect(page, "kubernetes-gateways");
  await visit(page, "backups");
  await sees(page, "2027-01-05.meta");
  await inspect(page, "kubernetes-backups");
  const valid = { expires: now + 86400 * 20, ca_expires: now + 3e8, warnings: [], handshake_failures: [] };
  const members = [
    { node: "node-1", role: "metadata", automatic: true, certificate: valid },
    {
      node: "node-2",
      role: "agent",
      automatic: false,
      certificate: { ...valid, expires: now - 600, warnings: [MARKUP] },
    },
    { node: "node-3", role: "client", automatic: true, certificate: null },
  ];
  await page.route("**/api/v1/admin", (call) =>
    call.fulfill({ json: { phase: "renew", authorities: ["5f".repeat(32)], members } }),
  );
  await visit(page, "cluster");
  for (const text of [MARKUP, "Expired", "phase 2 of 3"]) await sees(page, text);
  await inspect(page, "kubernetes-cluster");
});
