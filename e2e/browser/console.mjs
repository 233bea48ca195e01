// The web console in Chromium, through `holdfast console`. e2e/src/system/console.rs starts the server in $SCRATCH.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { test } from "node:test";
import { DATA, MARKUP, SCRATCH, act, ask, button, closed } from "./dialogs.mjs";
import {
  alterAnswers,
  chooseByKeyboard,
  holdfast,
  inspect,
  newPage,
  openConsole,
  sees,
  start,
  visit,
} from "./harness.mjs";

const PAGES = ["overview", "claims", "claims?name=default", "nodes", "jobs", "snapshots", "sessions"];

/** Holds a lock on a file whose name is markup. */
const holdLock = (t) =>
  start(t, /locked/, ["--no-fork", `${SCRATCH}/mnt/${MARKUP}`, "sh", "-c", "echo locked; read _"], "flock");

writeFileSync(`${SCRATCH}/mnt/file`, randomBytes(32 << 20), { flush: true });
ask("snapshot create first default");
ask("volume clone default@first copy");
ask("volume create old --size 1GiB");
ask("volume delete old --yes");
ask("policy set default --compression lz4");

test("every page is accessible and shows the server's data", async (t) => {
  await holdLock(t);
  const { page } = await openConsole(t, DATA);
  const expected = ["2 of 2", "not mounted", "replica:2", "<b>disk-1", "Reduction", "read by 1 clone", MARKUP];
  for (const [index, path] of PAGES.entries()) {
    await visit(page, path);
    await sees(page, expected[index]);
    await inspect(page, path.replace("s?name=default", ""));
    assert.equal(await page.innerText(".problems"), "");
  }
  ask(`metadata backup ${SCRATCH}/saved.meta`);
  const others = { gateways: "No gateway is running", backups: "saved.meta", cluster: "needs no certificates" };
  for (const [path, text] of Object.entries(others)) {
    await visit(page, path);
    await sees(page, text);
    await inspect(page, path);
    assert.equal(await page.innerText(".problems"), "");
  }
});

test("the sites page shows every state, and another site's message stays text", async (t) => {
  const { page } = await openConsole(t, DATA);
  await visit(page, "sites");
  await sees(page, "No other sites");
  const quiet = { message: null, bandwidth_limit: null, paused: false, conflicts: 0, transferred_bytes: 0 };
  const link = { ...quiet, connected: true, last_contact: Date.now() / 1000, sent_bytes: 7e11, received_bytes: 4e9 };
  const usual = { ...quiet, site: "west", volumes: ["default"], role: "primary", rpo_seconds: 300, rpo_met: true };
  const diverged = { state: "split-brain", rpo_met: false, message: "both sites are primaries" };
  const replication = {
    replicator: "node-1",
    sites: [
      { ...link, name: "north", address: "10.8.0.1:7402", connected: false, last_contact: null, message: MARKUP },
      { ...link, name: "west", address: "west.example:7402", bandwidth_limit: 10 << 20 },
    ],
    replications: [
      { ...usual, name: "archive", site: "north", role: "secondary", state: "stalled", lag_seconds: null },
      { ...usual, name: "home", role: "arbiter", state: "idle", lag_seconds: 40, conflicts: 2 },
      { ...usual, name: "shop", state: "syncing", lag_seconds: 130, transferred_bytes: 3e8 },
      { ...usual, name: "wiki", lag_seconds: 7200, ...diverged },
    ],
  };
  await alterAnswers(page, (field, value) => (field === "report" ? { ...value, replication } : value));
  for (const text of [MARKUP, "2 conflicts", "No recovery point yet", "Resync"]) await sees(page, text);
  await inspect(page, "sites");
});

test("volume backups are planned, taken and restored, and a bucket is not listed at each refresh", async (t) => {
  const { page } = await openConsole(t, DATA);
  await visit(page, "backups");
  await sees(page, "No volume is backed up");
  await visit(page, "claims");
  await sees(page, "No plan");

  // This server has no bucket, so its answers get the state, and it refuses each request after parsing it.
  const now = Math.floor(Date.now() / 1000);
  const target = { state: "ready", message: null, problems: [], read_only: false, last_verified: now - 9000 };
  const vault = { name: "vault", store: { bucket: "s3://vault/east" }, lock_seconds: 14 * 86400 };
  const times = { schedule: "1h:24", at: null, time_zone: null };
  const plan = { ...times, target: "vault", state: "idle", overdue: false, at_risk: null, message: null };
  const progress = { done_bytes: 3e8, total_bytes: 1e9 };
  const restore = { backup: "3f9a1c07b2d4e6f8-1", message: null, damaged: 0, owner: null, started: now - 60, progress };
  const volume_backups = {
    worker: "node-1",
    targets: [{ ...target, ...vault, warnings: [], stored_bytes: 4e9 }],
    plans: [
      { ...plan, name: "hourly", volumes: ["default"], last_complete: { taken: now - 600 } },
      { ...plan, name: "late", volumes: ["db"], last_complete: null, state: "failing", overdue: true, message: MARKUP },
    ],
    restores: [{ ...restore, name: "drill", state: "running" }],
  };
  await alterAnswers(page, (field, value) => (field === "report" ? { ...value, volume_backups } : value));
  const volumes = [{ name: "default", claim: null, used_bytes: 1e9 }];
  const backup = { target: "vault", plan: MARKUP, taken: now - 600, uploaded: now - 590, manual: true, unflushed: false, volumes };
  const items = ["complete", "damaged"].map((state, n) => ({ ...backup, state, id: `3f9a1c07b2d4e6f8-${2 - n}` }));
  let listings = 0;
  await page.route(
    "**/api/v1/volume-backups?*",
    (route) => (listings++, route.fulfill({ json: { items, next: null } })),
  );
  const send = async (name) => {
    await button(page, name).click();
    const line = (await page.innerText("dialog .command")).replace(DATA, `${SCRATCH}/absent`);
    assert.equal(spawnSync("sh", ["-c", line.replace(/^holdfast/, '"$HOLDFAST_BINARY"')]).status, 1, line);
    const answered = page.waitForResponse((answer) => answer.request().postData()?.includes("volume-backup"));
    await page.click("dialog .primary");
    const answer = await answered;
    assert.ok([200, 409].includes(answer.status()), await answer.text());
    await page.keyboard.press("Escape");
    await closed(page);
    return answer.request().postDataJSON();
  };

  await visit(page, "backups");
  for (const text of [MARKUP, "Overdue", "No plan covers", "14 days"]) await sees(page, text);
  await inspect(page, "volume-backups");
  assert.equal((await send("Back up now with plan hourly")).change.type, "now");
  assert.equal((await send("Cancel the restore of drill")).name, "drill");
  await visit(page, "backups?name=vault");
  await sees(page, MARKUP);
  await inspect(page, "target");
  for (let turn = 0; turn < 2; turn++) await page.waitForResponse("**/overview");
  assert.equal(listings, 1);
  const { name, volume, partial } = await send(`Restore backup ${items[1].id}`);
  assert.deepEqual([name, volume, partial], ["default-restored", "default", true]);
  await visit(page, "claims?name=default");
  await sees(page, items[0].id);
  await inspect(page, "claim-backups");
  await visit(page, "claims?name=copy");
  await sees(page, "No backup plan covers this volume");
  assert.deepEqual((await send("Create a plan for copy")).spec.volumes, ["copy"]);
});

test("the page of a volume has only its own plans and backups, whatever their names", async (t) => {
  const { page } = await openConsole(t, DATA);
  const { cluster } = JSON.parse(ask("status --json"));
  const ids = Object.fromEntries(JSON.parse(ask("volume list --json")).map(({ name, id }) => [name, id]));
  const plan = { schedule: "none", at: null, time_zone: null, target: "vault", overdue: false, at_risk: null };
  const quiet = { ...plan, message: null, last_complete: null };
  const volume_backups = {
    worker: "node-1",
    targets: [{ name: "vault", read_only: false }],
    plans: [
      { ...quiet, name: "both", volumes: ["other", "default"], state: "idle" },
      { ...quiet, name: "copy", volumes: ["copy"], state: "stopped" },
    ],
    restores: [],
  };
  await alterAnswers(page, (field, value) => {
    if (field === "report") return { ...value, volume_backups };
    if (field !== "details" || value?.id !== ids.default) return value;
    return { ...value, backups: { ...value.backups, plans: ["both"] } };
  });
  // `default` was once called `copy`. Another cluster has a volume with its present name and its ID.
  const saved = (name, volume_id, of = cluster) => ({
    name,
    claim: null,
    used_bytes: 1e9,
    origin: { cluster: of, volume_id },
  });
  const backup = { target: "vault", state: "complete", taken: 1e9, uploaded: 1e9, manual: true, unflushed: false };
  const all = [
    { ...backup, id: "3f9a1c07b2d4e6f8-1", plan: "both", volumes: [saved("other", 999), saved("copy", ids.default)] },
    { ...backup, id: "00000000000000aa-1", plan: "foreign", volumes: [saved("default", ids.default, "other")] },
  ];
  await page.route("**/api/v1/volume-backups?*", (route) => {
    const asked = new URL(route.request().url()).searchParams;
    const matches = (one) => one.plan === asked.get("plan") || one.volumes.some((v) => v.name === asked.get("volume"));
    return route.fulfill({ json: { items: all.filter(matches), next: null } });
  });

  await visit(page, "claims?name=default");
  await sees(page, all[0].id);
  assert.equal(await page.getByText(all[1].id).count(), 0);
  await button(page, `Restore backup ${all[0].id}`).click();
  assert.deepEqual(await page.locator("dialog option").allTextContents(), ["copy"]);
  await page.keyboard.press("Escape");
  await closed(page);

  await visit(page, "claims?name=copy");
  for (const text of ["No backup plan covers this volume", "No backups"]) await sees(page, text);
  await button(page, "Create a plan for copy").click();
  assert.equal(await page.inputValue("#field-name"), "copy-2");
});

test("markup stays text, also in the names that Kubernetes adds", async (t) => {
  await holdLock(t);
  const { page } = await openConsole(t, DATA);
  const texts = ["by", "cause", "claim", "command", "message", "name", "namespace", "node", "summary", "why"];
  const altered = { platform: "kubernetes", pods: [MARKUP], ...Object.fromEntries(texts.map((key) => [key, MARKUP])) };
  await alterAnswers(page, (field, value) => altered[field] ?? value);
  for (const path of [...PAGES, `claims?name=${encodeURIComponent(MARKUP)}`]) {
    await visit(page, path);
    await sees(page, MARKUP);
    assert.equal(await page.locator("main img").count(), 0, path);
  }
});

test("every page names the cluster, and every command keeps its context", async (t) => {
  const { page } = await openConsole(t, DATA);
  const user = { platform: "kubernetes", command: "kubectl holdfast", flags: "--namespace storage" };
  const found = { check: "space", severity: "warning", cause: "", claims: [] };
  const findings = [
    { ...found, summary: "logs is 94% full", advice: "run `kubectl delete node a`", command: "helm upgrade holdfast" },
    { ...found, summary: "a is away", advice: "run `holdfast fsck`", command: "ssh a true" },
  ];
  const reached = { ...user, kubeconfig: "/my config", context: "west's" };
  await alterAnswers(page, (field, value) => (field === "" && "access" in value ? { ...value, ...reached } : value));
  // As a server of release 0.3, which does not group its findings.
  await page.route("**/api/v1/causes", (route) => route.fulfill({ status: 404, json: { error: "no such route" } }));
  await page.route("**/api/v1/findings", (route) => route.fulfill({ json: { items: findings, next: null } }));
  await page.reload();
  const flags = `--kubeconfig '/my config' --context 'west'\\''s'`;
  await sees(page, "94% full");
  assert.deepEqual(await page.locator(".finding h3").allTextContents(), ["logs is 94% full", "a is away"]);
  assert.deepEqual(await page.locator(".finding code").allTextContents(), [
    `kubectl delete node a ${flags}`,
    `helm upgrade holdfast ${flags.replace("--context", "--kube-context")}`,
    `kubectl holdfast fsck --namespace storage ${flags}`,
    "ssh a true",
  ]);
  await inspect(page, "context");
  for (const path of [...PAGES, "sites", "jobs"]) {
    await visit(page, path);
    assert.equal(await page.innerText(".cluster strong"), "west's");
    assert.match(await page.title(), /west's/);
  }
  await button(page, "Pause the scrub").click();
  assert.equal(await page.textContent("dialog code"), `kubectl holdfast scrub pause --namespace storage ${flags}`);
});

test("a disk that is away shows its device, and is not shown as full", async (t) => {
  const { page } = await openConsole(t, DATA);
  const away = { state: "away", free_bytes: 0, path: "", device: "/dev/disk/by-id/wwn-0x5000c500a1b2c3d4" };
  const alter = ([first, ...others]) => (first?.uuid ? [{ ...first, ...away }, ...others] : [first, ...others]);
  await alterAnswers(page, (field, value) => (field === "disks" && value.length ? alter(value) : value));
  await visit(page, "nodes");
  const row = page.locator("tr", { hasText: away.device });
  assert.equal(await row.locator("[data-label=Used]").textContent(), "–");
  await inspect(page, "away");
});

test("a disk that is being removed says so, and its undrain names the job that it cancels", async (t) => {
  const { page } = await openConsole(t, DATA);
  const [{ uuid }] = JSON.parse(ask("disk list --json"));
  const progress = { done_bytes: 0, total_bytes: 1e9, remaining_seconds: null, message: null, history: [] };
  const jobs = [{ ...progress, id: 7, id_exact: "7", kind: "remove", target: uuid, state: "running" }];
  const isReport = (field, value) => field === "placement" && value?.draining_disks;
  await alterAnswers(page, (field, value) =>
    isReport(field, value) ? { ...value, jobs, draining_disks: [uuid] } : value,
  );
  await visit(page, "nodes");
  await sees(page.getByRole("table", { name: "disks" }), "Removing");
  await button(page, `Undrain disk ${uuid.slice(0, 8)}`).click();
  await sees(page, "This cancels its removal, job 7.");
});

test("the pages say where data is, and set the class of a disk", async (t) => {
  const { page } = await openConsole(t, DATA);
  const [{ uuid }] = JSON.parse(ask("disk list --json"));
  await visit(page, "nodes");
  await act(page, `Set class of disk ${uuid.slice(0, 8)}`, { Device: "nvme" });
  assert.equal(JSON.parse(ask(`disk show ${uuid} --json`)).class, "nvme");

  const nodes = [MARKUP, "node-2"].map((node, n) => ({ node, class: n ? null : "ssd", bytes: 2e9 - n * 1e9 }));
  const location = { nodes, stored_bytes: 4e9, wrong_class_bytes: 1e9, remote_bytes: 0, is_moving: true };
  const alter = {
    stored: (stored) => ({ ...stored, location }),
    disks: (disks) => disks.map((disk, n) => (disk.uuid ? { ...disk, class: n ? "hdd" : "ssd" } : disk)),
  };
  await alterAnswers(page, (field, value) => (Object.hasOwn(alter, field) ? alter[field](value) : value));
  await sees(page, "Free in class hdd");
  await inspect(page, "classes");
  await visit(page, "claims?name=copy");
  for (const text of [MARKUP, "The rest", "another class. A job is moving it", "this clone shares"])
    await sees(page, text);
  await inspect(page, "location");
});

test("the pages show caches and limits, and neither a full cache nor a full device looks like a fault", async (t) => {
  const { page } = await openConsole(t, DATA);
  const rates = {
    read_bytes_per_second: 20 << 20,
    cache_hit_bytes_per_second: 15 << 20,
    cache_miss_bytes_per_second: 5 << 20,
    throttled_microseconds_per_second: 9e5,
    queued_microseconds_per_second: 4e4,
  };
  const counters = { entries: 9, rejected_entries: 0, timeouts: 0, dropped_fills: 0 };
  const cache = { ...counters, dir: "/mnt/nvme", state: "full", error: null, size_bytes: 2e9, used_bytes: 2e9 };
  await alterAnswers(page, (field, value) => {
    if (field === "read_cache") return cache;
    if (value?.constructor !== Object) return value;
    if ("at_limits" in value) return { ...value, at_limits: ["maxIops"], cached_bytes: 2e9 };
    if ("read_bytes_per_second" in value) return { ...value, ...rates };
    if (value.volume !== "copy" || !value.details) return value;
    return { ...value, used_bytes: value.requested_bytes, details: { ...value.details, block: true } };
  });
  await sees(page, "Waits on clients");
  assert.doesNotMatch(await page.locator(".card", { hasText: "Fullest" }).innerText(), /copy/);
  await inspect(page, "overview-cache");
  const expected = {
    claims: ["at its limit", "75% hits", "100% allocated"],
    "claims?name=default": ["maxIops", "75%", "900 ms/s", "Queued on clients and servers: 40 ms/s"],
    nodes: ["/mnt/nvme"],
  };
  for (const [path, texts] of Object.entries(expected)) {
    await visit(page, path);
    for (const text of texts) await sees(page, text);
    assert.equal(await page.locator("main .bad").count(), 0, path);
    await inspect(page, `${path.replace("s?name=default", "")}-cache`);
  }
  Object.assign(cache, { state: "failed", error: MARKUP });
  await sees(page.getByRole("table", { name: "caches" }), MARKUP);
  assert.equal(await page.locator("main .bad").count(), 1);
});

test("a server of release 0.2 reports neither caches nor limits", async (t) => {
  const { page } = await openConsole(t, DATA);
  const isNew = (field) => /^(read_cache|at_limits|cached_bytes)$|^(cache|throttled|queued)_.*_per_second$/.test(field);
  await alterAnswers(page, (field, value) => (isNew(field) ? undefined : value));
  for (const path of PAGES.slice(0, 4)) {
    await visit(page, path);
    assert.doesNotMatch(await page.innerText("main"), /undefined|NaN|Read caches|Throttled/);
  }
});

test("files that lack a copy never look complete", async (t) => {
  const { page } = await openConsole(t, DATA);
  const data = { copies_now: 1, copies: 1, at_risk: true };
  await alterAnswers(page, (field, value) => (field === "data" ? { ...value, ...data } : value));
  await sees(page, "1; some files are at risk");
});

test("the named snapshot is deleted, although JavaScript rounds its number", async (t) => {
  const { page } = await openConsole(t, DATA);
  const items = ["monday", "tuesday", "wednesday"].map((name, index) => {
    const number = (1n << 58n) + BigInt(index);
    const [first] = JSON.parse(ask("snapshot list --json"));
    return { ...first, name, number: Number(number), number_exact: String(number) };
  });
  await page.route("**/api/v1/snapshots", (route) => route.fulfill({ json: { items, next: null } }));
  await visit(page, "snapshots");
  await button(page, "Delete snapshot default@tuesday").click();
  await page.fill("dialog input", "tuesday");
  const sent = page.waitForRequest((call) => call.postData()?.includes('"delete"'));
  await page.click("dialog .primary");
  const { number, number_exact, name } = (await sent).postDataJSON();
  assert.deepEqual([number, number_exact, name], [undefined, items[1].number_exact, "tuesday"]);
  await closed(page);
});

test("the keyboard alone takes and deletes a snapshot", async (t) => {
  const { page } = await openConsole(t, DATA);
  const { keyboard } = page;
  for (const name of ["Nodes", "Jobs", "Snapshots", "Sites", "Sessions", "Volumes"]) {
    await chooseByKeyboard(
      page,
      page.locator("nav").getByRole("link", { name }),
      name === "Nodes" ? "Tab" : "Shift+Tab",
    );
    await sees(page.locator("h1"), name);
  }
  await keyboard.type("/co");
  // A refresh keeps the text and the focus.
  await (await page.waitForResponse("**/overview")).finished();
  await keyboard.type("py");
  assert.equal(await page.inputValue("input"), "copy");
  await sees(page, "1 shown");
  await chooseByKeyboard(page, page.getByRole("link", { name: "copy" }));
  await chooseByKeyboard(page, button(page, "Take a snapshot"));
  await page.locator("dialog input:focus").waitFor();
  await keyboard.type("typed");
  await sees(page, "holdfast snapshot create typed copy --data");
  await keyboard.press("Enter");
  await closed(page);

  await chooseByKeyboard(page, button(page, "Delete snapshot copy@typed"));
  await keyboard.type("type\n");
  await inspect(page, "dialog");
  assert.match(ask("snapshot list"), /typed/, "a wrong name confirmed the deletion");
  await keyboard.press("Escape");
  await closed(page);
  await keyboard.type("\ntyped\n");
  await sees(page, "No snapshots");
  assert.doesNotMatch(ask("snapshot list"), /typed/);
});

test("a used link is refused, and the operator's pages ask for a token", async (t) => {
  const first = await openConsole(t, DATA);
  assert.doesNotMatch(first.page.url(), /code/);
  const page = await newPage(t);
  await page.goto(first.link);
  await sees(page, "This link has been used");

  // Without the realm, the console's 401 is like the operator's.
  await page.route("**/api/v1/**", async (route) => {
    const response = await route.fetch();
    const body = (await response.text()).replace('"access":"admin"', '"access":"viewer"');
    await route.fulfill({ status: response.status(), body });
  });
  await page.reload();
  await page.getByLabel("Token").fill("wrong");
  await button(page, "Sign in").click();
  await page.locator(".sign-in [role=alert]").waitFor();
  await inspect(page, "sign-in");
  await page.getByLabel("Token").fill(await first.page.evaluate(() => localStorage["holdfast-token"]));
  await button(page, "Sign in").click();
  await visit(page, "jobs");
  await button(page, "Pause the scrub").click();
  await sees(page, "This change needs an admin");
  assert.equal(await page.locator("dialog .primary").count(), 0);
  await button(page, "Close").click();
  await button(page, "Sign out").click();
  await page.getByLabel("Token").waitFor();
});

test("an empty cluster explains itself, and a dead API never looks healthy", async (t) => {
  const probe = createServer().listen(0, "127.0.0.1");
  await once(probe, "listening");
  const address = `127.0.0.1:${probe.address().port}`;
  probe.close();
  const [data, ca, certs] = ["empty", "ca", "certs"].map((name) => `${SCRATCH}/${name}`);
  holdfast("cert", "create-ca", ca);
  holdfast("cert", "create", certs, "--ca", ca, "--node", "node-1", "--role", "metadata");
  const serve = () => start(t, /ready/, ["metadata", "serve", "--data", data, "--certs", certs, "--listen", address]);
  const server = await serve();
  const { page, child } = await openConsole(t, data);
  const expected = [
    "Waiting for the first disk",
    "No volumes yet",
    "not found",
    "No disks yet",
    "No jobs",
    "No snapshots",
    "Nothing is mounted",
  ];
  for (const [index, path] of PAGES.entries()) {
    await visit(page, path);
    await sees(page, expected[index]);
    if (index < 2) await inspect(page, `empty-${path}`);
  }

  await visit(page, "cluster");
  await sees(page.getByRole("table", { name: "certificates" }), "Valid");
  await inspect(page, "certificates");
  await visit(page, "backups");
  assert.equal(await page.innerText(".problems"), "");

  await visit(page, "overview");
  server.child.kill("SIGKILL");
  await sees(page, "Holdfast does not answer");
  await sees(page, "The state of your data is unknown");
  await inspect(page, "dead");
  await page.reload();
  await sees(page, "Holdfast does not answer");
  await serve();
  await sees(page, expected[0]);
  child.kill();
  await sees(page, "check that the console's server is still running");
});

test("the actions take effect", async (t) => {
  const { page } = await openConsole(t, DATA);
  const disks = JSON.parse(ask("disk list --json")).map((disk) => `disk ${disk.uuid.slice(0, 8)}`);
  await visit(page, "jobs");
  for (const verb of ["Pause", "Resume"]) await act(page, `${verb} the scrub`);
  await visit(page, "nodes");
  for (const name of [`Drain ${disks[0]}`, `Undrain ${disks[0]}`, "Rebalance"]) await act(page, name);
  for (const name of [`Remove ${disks[0]}`, `Fail ${disks[1]}`]) {
    await act(page, name);
    await button(page, name).waitFor({ state: "detached" });
  }
  // Two copies need both remaining disks, so this job cannot finish.
  await act(page, `Drain ${disks[2]}`);
  const { id } = JSON.parse(ask("job list --json")).findLast((job) => job.kind === "drain");
  await visit(page, "jobs");
  for (const verb of ["Pause", "Resume", "Cancel"]) await act(page, `${verb} job ${id}`);
  assert.equal(JSON.parse(ask(`job show ${id} --json`)).state, "canceled");
});

test("a lock leads to the session that holds it", async (t) => {
  await holdLock(t);
  const { page } = await openConsole(t, DATA);
  const [{ session }] = JSON.parse(ask("lock list --json"));
  await visit(page, "sessions");
  await button(page.getByRole("table", { name: "locks" }), "Evict").click();
  assert.ok((await page.textContent("dialog .command")).includes(`session evict ${session} `));
});

// Late, because it ends the mount.
test("a session is evicted", async (t) => {
  const { page } = await openConsole(t, DATA);
  const [{ id }] = JSON.parse(ask("session list --json"));
  await visit(page, "sessions");
  await act(page, "Evict");
  assert.ok(JSON.parse(ask("session list --json")).every((session) => session.id !== id));
});
