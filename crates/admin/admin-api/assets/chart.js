// Graphs of the last hour. The pointer or the arrow keys select a sample in all graphs at once.

import { h, redraw } from "./dom.js";
import { NONE, bytes, clock, count, latency, newer, rate, waiting } from "./format.js";
import { watch } from "./store.js";
import { card } from "./widgets.js";

/** Samples that are further apart are not connected. */
const GAP_SECONDS = 35;

/** The time of the selected sample. */
let selected = null;

function select(sample) {
  if (selected === sample?.at) return;
  selected = sample?.at;
  redraw();
}

const binaryCeiling = (value) => 2 ** Math.ceil(Math.log2(Math.max(value, 1024)));

function decimalCeiling(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 10)));
  return power * [1, 2, 4, 6, 10].find((step) => step * power >= value);
}

export const THROUGHPUT = {
  title: "Throughput",
  format: rate,
  ceiling: binaryCeiling,
  series: { Read: (at) => at.read_bytes_per_second, Write: (at) => at.written_bytes_per_second },
};
export const OPERATIONS = {
  title: "Operations",
  format: count,
  ceiling: decimalCeiling,
  series: { "Per second": (at) => at.operations_per_second },
};
export const LATENCY = {
  title: "Latency",
  format: latency,
  ceiling: decimalCeiling,
  series: { Mean: (at) => at.latency_microseconds },
};
export const SPACE = {
  title: "Space",
  format: bytes,
  ceiling: binaryCeiling,
  series: { Files: (at) => at.used_bytes, "On disks": (at) => at.capacity_bytes - at.free_bytes },
};

export const CACHE = {
  title: "Read cache",
  format: rate,
  ceiling: binaryCeiling,
  series: {
    Hits: (at) => newer(at, "cache_hit_bytes_per_second"),
    Misses: (at) => newer(at, "cache_miss_bytes_per_second"),
  },
};
export const WAITS = {
  title: "Waits on clients",
  format: waiting,
  ceiling: decimalCeiling,
  series: {
    Throttled: (at) => newer(at, "throttled_microseconds_per_second"),
    Queued: (at) => newer(at, "queued_microseconds_per_second"),
  },
};

/** The graphs of the cache and of waits, once either shows more than a byte or a millisecond. */
export function cacheAndWaits(samples = []) {
  const reaches = ({ series }, least) => samples.some((at) => Object.values(series).some((of) => of(at) >= least));
  return (reaches(CACHE, 1) || reaches(WAITS, 1000)) && [CACHE, WAITS].map((kind) => chart(kind, samples));
}

/** Draws one of the graphs above from the answer of `/history`. */
export function chart({ title, format, ceiling, series }, samples = []) {
  const [now, last] = [watch("overview").at, samples.at(-1)];
  const isCurrent = last && now - last.at <= GAP_SECONDS;
  const end = isCurrent ? last.at : now;
  const start = Math.min(samples[0]?.at ?? end, end - 120);
  const values = Object.values(series);
  const top = ceiling(Math.max(...values.flatMap((value) => samples.map(value))));
  const x = (sample) => (100 * (sample.at - start)) / (end - start);
  const picked = samples.find((sample) => sample.at === selected);
  const current = picked ?? (isCurrent && last);

  const legend = Object.entries(series).map(([label, value], index) =>
    h(`span.legend.series-${index}`, label, h("b", current ? format(value(current)) : NONE)),
  );
  const curves = values.map((value, index) =>
    h(
      `g.series-${index}`,
      runs(samples).map((run) => curve(run, x, (sample) => 100 - (100 * value(sample)) / top)),
    ),
  );
  return card(
    title,
    legend,
    h(
      ".chart",
      h(
        ".y-axis",
        [top, top / 2, 0].map((value) => h("span", value && format(value))),
      ),
      h(
        ".plot",
        { tabindex: 0, role: "img", "aria-label": `Graph: ${title}`, ...cursor(samples, picked, x) },
        h(
          "svg",
          { viewBox: "0 0 100 100", preserveAspectRatio: "none" },
          h("path.rules", { d: "M0 0H100M0 50H100M0 100H100" }),
          curves,
        ),
        samples.length < 2 && h("p", "Waiting for samples"),
        picked && h(".cursor", { style: { left: `${x(picked)}%` } }, h("span", clock(picked.at))),
      ),
      h(
        ".x-axis",
        [start, (start + end) / 2, end].map((at) => h("span", clock(at).slice(0, 5))),
      ),
    ),
  );
}

/** Splits the samples at their gaps. */
function runs(samples) {
  const all = [];
  samples.forEach((sample, index) => {
    if (index === 0 || sample.at - samples[index - 1].at > GAP_SECONDS) all.push([]);
    all.at(-1).push(sample);
  });
  return all;
}

function curve(run, x, y) {
  const line = `M${run.map((sample) => `${x(sample).toFixed(2)} ${y(sample).toFixed(2)}`).join("L")}`;
  return [h("path.area", { d: `${line}V100H${x(run[0])}z` }), h("path.line", { d: line })];
}

/** The handlers that select a sample. */
function cursor(samples, picked, x) {
  return {
    onpointermove({ clientX, currentTarget }) {
      const { left, width } = currentTarget.getBoundingClientRect();
      const distance = (sample) => Math.abs(x(sample) - (100 * (clientX - left)) / width);
      select(samples.reduce((best, one) => (distance(one) < distance(best) ? one : best), samples[0]));
    },
    onkeydown({ key }) {
      const step = { ArrowLeft: -1, ArrowRight: 1 }[key];
      if (step) select(picked ? (samples[samples.indexOf(picked) + step] ?? picked) : samples.at(-1));
    },
    onpointerleave: () => select(),
    onblur: () => select(),
  };
}
