// Line icons on a grid of 20 by 20.

import { h } from "./dom.js";

const CIRCLE = "M2.5 10a7.5 7.5 0 1 0 15 0a7.5 7.5 0 1 0-15 0";
const SHIELD = "M10 2l6.5 2.5v5c0 4-2.5 7-6.5 8.5c-4-1.5-6.5-4.5-6.5-8.5v-5z";

const PATHS = {
  overview: "M2 11h3.5L8 4l4 12l2.5-5H18",
  claims: "M10 2l7 4v8l-7 4l-7-4V6zM3 6l7 4l7-4M10 10v8",
  nodes: "M3 3h14v5.5H3zM3 11.5h14V17H3zM6 5.75h1M6 14.25h1",
  jobs: "M3 6h14l-3-3M17 14H3l3 3M7 10h6",
  snapshots: "M2.5 6H6l1.5-2.5h5L14 6h3.5v10h-15zM7.5 10.5a2.5 2.5 0 1 0 5 0a2.5 2.5 0 1 0-5 0",
  sites: `${CIRCLE}M2.5 10h15M10 2.5q-6 7.5 0 15q6-7.5 0-15`,
  sessions: "M7.5 2v4M12.5 2v4M5 6h10v3a5 5 0 0 1-10 0zM10 14v4",
  gateways: "M3 17h14M5 17V8a5 5 0 0 1 10 0v9M10 9v8",
  backups: "M2.5 3.5h15v4h-15zM4 7.5v9h12v-9M8 11h4",
  cluster: "M7.5 2.5h5v4h-5zM2 13.5h5v4H2zM13 13.5h5v4h-5zM10 6.5V10M4.5 13.5V10h11v3.5",
  lock: "M4 9h12v8H4zM7 9V6a3 3 0 0 1 6 0v3",
  good: `${SHIELD}M7 10l2 2l4-4`,
  warn: "M10 3l8 14H2zM10 8.5v3M10 14.2v.1",
  bad: `${CIRCLE}M7.5 7.5l5 5M12.5 7.5l-5 5`,
  hint: `${CIRCLE}M10 9.5v4.5M10 6.4v.2`,
  plain: `${CIRCLE}M8 8a2 2 0 1 1 3 1.7q-1 .5-1 1.5M10 14v.1`,
  power: "M10 2.5v7M6 5.2a6.5 6.5 0 1 0 8 0",
  search: "M3 9a6 6 0 1 0 12 0A6 6 0 1 0 3 9M13.5 13.5l4 4",
  copy: "M7 7h10v10H7zM13 4V3H3v10h1",
  theme: `${CIRCLE}M10 2.5v15M10 8l4-4M10 12.5l6.5-6.5M10 17l7.5-7.5`,
  leave: "M8 3H3v14h5M8 10h9M14 7l3 3l-3 3",
};

export const icon = (name) =>
  h("svg.icon", { viewBox: "0 0 20 20", "aria-hidden": true }, h("path", { d: PATHS[name] }));
