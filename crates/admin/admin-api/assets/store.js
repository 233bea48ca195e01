// The answers that the current page shows. A page calls `watch` while it is drawn, and is drawn again when an answer
// arrives. Each route loads by itself, so a slow or failing one does not hold up the others.

import { read } from "./api.js";
import { redraw } from "./dom.js";

let watched = new Map();
let previous = new Map();

/** Runs `draw`, and forgets the routes that it no longer watches. */
export function track(draw) {
  [previous, watched] = [watched, new Map()];
  draw();
}

/** The latest answer of a route, or `undefined` before the first. `body` is for reads that are a POST. */
export const watch = (route, body, isOptional) => follow(JSON.stringify([route, body]), { route, body, isOptional });

/** Like `watch`, for a route that is costly. Once it has answered, it is loaded again only when `version` changes. */
export const watchOnce = (route, version) => follow(`${route} ${version}`, { route, isCostly: true });

function follow(key, wanted) {
  let source = watched.get(key) ?? previous.get(key);
  if (!source) load((source = wanted));
  watched.set(key, source);
  return source.value;
}

/** Like `watch`, for a route that a server of release 0.2 does not have. The answer is then `null`. */
export const watchIfServed = (route) => watch(route, undefined, true);

/** The findings, with one for each cause. A server of release 0.3 does not group them. */
export function watchFindings() {
  const causes = watchIfServed("causes");
  return causes === null ? watch("findings") : causes;
}

/** The latest answer of a route that is watched already. It never starts a call. */
export const peek = (route) => watched.get(JSON.stringify([route, undefined]))?.value;

const load = (source) => (source.loading ??= fetchInto(source));

async function fetchInto(source) {
  try {
    source.value = await read(source.route, source.body);
    source.error = null;
  } catch (error) {
    if (source.isOptional && error.status === 404) source.value = source.error = null;
    else source.error = error.message;
  }
  source.loading = null;
  redraw();
}

export const refresh = () => watched.forEach((source) => (source.isCostly && source.value) || load(source));

/** Refreshes after a change, and promises the new overview. A call that began before the change does not count. */
export function reload() {
  const again = (source) => Promise.resolve(source.loading).then(() => load(source));
  const calls = [...watched.values()].map((source) => [source.route, again(source)]);
  return new Map(calls).get("overview");
}

/** Why the latest calls failed: those of one route, or of all. */
export function errors(route) {
  const failed = [...watched.values()].filter((one) => one.error && (!route || one.route === route));
  return failed.map((one) => one.error);
}

/** Whether the overview on the screen is out of date. */
export const isStale = () => errors("overview").length > 0;

export const isKubernetes = () => watch("whoami")?.platform === "kubernetes";

/** What users call a volume here. */
export const claimNoun = () => (isKubernetes() ? "claim" : "volume");

/** `namespace/claim`, or the name of a volume without a claim. */
export const titleOf = (claim) => (claim.claim ? `${claim.namespace}/${claim.claim}` : claim.volume);

let index = {};

/** Finds a claim by its title or by the name of its volume. */
export function findClaim(name) {
  const { claims } = watch("overview");
  if (index.claims !== claims) {
    index = { claims, byName: new Map() };
    for (const claim of claims) index.byName.set(claim.volume, claim).set(titleOf(claim), claim);
  }
  return index.byName.get(name);
}

/** The title of a volume, which may have been deleted. */
export function volumeTitle(volume) {
  const claim = findClaim(volume);
  return claim ? titleOf(claim) : volume;
}

/** A server of release 0.2 has no block volumes, and no such field. */
export const isBlock = (claim) => Boolean(claim?.details && "block" in claim.details && claim.details.block);
