// Numbers, times and command lines as text.

/** Stands for a value that is absent or unknown. */
export const NONE = "–";

const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];

/** A number with about three significant digits. */
const short = (value) => String(Number(value.toFixed(value < 10 ? 2 : value < 100 ? 1 : 0)));

export const count = (value) => String(Math.round(value)).replace(/\B(?=(\d{3})+$)/g, ",");
export const plural = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
export const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);
export const share = (part, whole) => (whole > 0 ? Math.min(1, part / whole) : 0);
export const percent = (part, whole) => `${Math.floor(100 * share(part, whole))}%`;
export const sum = (items, value) => items.reduce((total, item) => total + value(item), 0);

/** All digits of an integer field. From 2^53 on, the field itself is rounded. */
export const digits = (row, field) => (`${field}_exact` in row ? row[`${field}_exact`] : String(row[field]));

export function bytes(value) {
  if (value === null) return NONE;
  const unit = Math.floor(Math.log2(Math.max(1, value)) / 10);
  return `${short(value / 1024 ** unit)} ${BYTE_UNITS[unit]}`;
}

export const rate = (value) => `${bytes(value)}/s`;

export function latency(microseconds) {
  if (microseconds < 1e3) return `${short(microseconds)} µs`;
  return microseconds < 1e6 ? `${short(microseconds / 1e3)} ms` : `${short(microseconds / 1e6)} s`;
}

/** The waits of all requests in one second. */
export const waiting = (microseconds) => `${latency(microseconds)}/s`;

/** A field that older releases do not send, or that is left out if it is empty. */
export const newer = (row, field, absent = 0) => (field in row ? row[field] : absent);

export function duration(seconds) {
  if (seconds < 90) return `${Math.max(0, Math.round(seconds))} s`;
  if (seconds < 90 * 60) return `${Math.round(seconds / 60)} min`;
  return seconds < 48 * 3600 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86400)} days`;
}

/** A time in seconds since 1970, as `2026-01-31 14:05:09` in the browser's time zone. */
export function dateTime(at) {
  const offset = new Date(at * 1000).getTimezoneOffset() * 60;
  return new Date((at - offset) * 1000).toISOString().slice(0, 19).replace("T", " ");
}

export const clock = (at) => dateTime(at).slice(11);

/** Quotes a word for a POSIX shell. */
export const quote = (word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);
