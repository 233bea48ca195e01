// Sizes, counts and durations as users type them, with the spellings of the command. Results are BigInts, or `null`.

const SIZE = /^(\d+)(?:\.(\d{1,9}))? *(?:b|([kmgtp])(i?)b?)$/i;
const SECONDS = { s: 1, min: 60, h: 3600, d: 86400, w: 604800, mo: 2592000 };

/** The value that lifts a limit. */
export const UNLIMITED = 2n ** 64n - 1n;

const inRange = (value) => (value < 2n ** 63n ? value : null);

/** Unlike the command, this needs a unit: whoever types 10 into a form does not mean bytes. */
export function parseSize(text) {
  const [, whole, fraction = "", prefix, binary] = text.match(SIZE) ?? [];
  // A single lowercase letter could mean 1000 or 1024.
  if (!whole || /[kmgtp]$/.test(text)) return null;
  const scale = (binary ? 1024n : 1000n) ** BigInt(prefix ? "kmgtp".indexOf(prefix.toLowerCase()) + 1 : 0);
  return inRange((BigInt(whole + fraction) * scale) / 10n ** BigInt(fraction.length));
}

export const parseCount = (text) => (/^\d+$/.test(text) ? inRange(BigInt(text)) : null);

/** A bare `m` could mean minutes or months. */
export function parseSeconds(text) {
  const [, number, unit] = text.match(/^(\d+) *(s|min|h|d|w|mo)$/) ?? [];
  return number ? inRange(BigInt(number) * BigInt(SECONDS[unit])) : null;
}

/** Bytes as a Kubernetes quantity, in the largest unit that is exact. */
export function quantity(bytes) {
  let [number, unit] = [BigInt(bytes), 0];
  for (; unit < 5 && number > 0n && number % 1024n === 0n; unit++) number /= 1024n;
  return `${number}${["", "Ki", "Mi", "Gi", "Ti", "Pi"][unit]}`;
}

/** A size that `parseSize` reads back exactly. */
export const sizeText = (bytes) => `${quantity(bytes)}B`;

export function secondsText(seconds) {
  const unit = ["d", "h", "min", "s"].find((unit) => seconds % SECONDS[unit] === 0);
  return `${seconds / SECONDS[unit]}${unit}`;
}
