// Fields, checks and requests that several forms share.

import { read } from "../api.js";
import { parseSize } from "../parse.js";
import { findClaim } from "../store.js";

/** Reads a list that a server of release 0.2 does not have. */
export const readIfServed = (route) =>
  read(route).catch((error) => (error.status === 404 ? null : Promise.reject(error)));

/** The time in UTC as `20270105-140359`, for names. */
export const stamp = () => new Date().toISOString().slice(0, 19).replace(/[-:]/g, "").replace("T", "-");

export const checkName = (text) =>
  !/^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/.test(text) && "Use up to 63 lowercase letters, digits and inner hyphens.";

export const checkSize = (text) => !parseSize(text) && "Enter a size with its unit, such as 500MiB or 10GiB.";

/** The name of a new volume. */
export const volumeName = (value) => ({
  name: "name",
  label: "Name",
  value,
  check: (text) => checkName(text) || (findClaim(text) && "A volume has this name already."),
});

/** A request of `holdfast volume`. */
export const changeVolume = (name, change) => ({
  type: "volume",
  action: "change",
  name,
  change,
  bypass_kubernetes: false,
});
