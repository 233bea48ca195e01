// The quotas and the path policies on a claim's page.

import { h } from "../dom.js";
import { bytes, count } from "../format.js";
import { removePathPolicy, setPathPolicy } from "../forms/options.js";
import { directoryValues, ownerValues, quotaName, removeQuota, setQuota } from "../forms/quotas.js";
import { watch, watchIfServed } from "../store.js";
import { table } from "../table.js";
import { badge, card, usage } from "../widgets.js";

const isAdmin = () => watch("whoami").access === "admin";

export function quotas(claim) {
  if (!isAdmin())
    return card("Quotas", null, h("p.empty", "Only an admin can see quotas, because they name directories"));
  const page = watchIfServed(`quotas?volume=${encodeURIComponent(claim.volume)}`);
  if (page === null) return null;
  // The volume itself always has limits. They count as a quota only if somebody has set them.
  const isSet = (quota) => quota.ino !== 1 || quota.limit_inodes !== null || quota.limit_bytes < claim.requested_bytes;
  const ofDirectory = (quota) => ({
    values: directoryValues(quota),
    state: quota.state === "set" ? "ok" : quota.state,
    bytes: { used: quota.used_bytes, limit: quota.limit_bytes, soft_limit: null },
    inodes: { used: quota.inodes, limit: quota.limit_inodes, soft_limit: null },
  });
  const ofOwner = (quota) => ({
    values: ownerValues(quota),
    state: quota.state,
    bytes: quota.bytes,
    inodes: quota.inodes,
  });
  return card(
    "Quotas",
    setQuota(claim),
    table({
      name: "quotas",
      rows: page && [...page.quotas.filter(isSet).map(ofDirectory), ...page.owners.map(ofOwner)],
      key: (row) => quotaName(row.values),
      columns: [
        { title: "Applies to", cell: (row) => h("span.name", quotaName(row.values)) },
        { title: "State", cell: (row) => badge(row.state) },
        { title: "Size", kind: "text", cell: (row) => amount(row.bytes, bytes) },
        { title: "Files and directories", kind: "text", cell: (row) => amount(row.inodes, count) },
        {
          title: "Actions",
          kind: "buttons",
          cell: ({ values }) => [setQuota(claim, values), removeQuota(claim, values)],
        },
      ],
      blank: h("p.empty", "No quotas"),
    }),
  );
}

const amount = ({ used, limit, soft_limit }, show) => [
  limit === null ? show(used) : usage(used, limit, undefined, show),
  soft_limit !== null && h("small", `soft limit ${show(soft_limit)}`),
];

export function pathPolicies(claim, volumeOptions) {
  const rules = watch("admin", { type: "path-policies", volume: claim.volume })?.rules;
  const options = (rule) => Object.entries(rule).filter(([name, value]) => name !== "path" && value !== null);
  const tag = ([name, value]) => h("span.tag.plain", `${name.replaceAll("_", " ")}: ${value}`);
  return card(
    "Policies of directories and files",
    rules && setPathPolicy(claim, rules),
    table({
      name: "path policies",
      rows: rules,
      key: (rule) => rule.path,
      columns: [
        { title: "Path", cell: (rule) => h("span.name", rule.path) },
        { title: "Options", kind: "text", cell: (rule) => h(".tags", options(rule).map(tag)) },
        isAdmin() && {
          title: "Actions",
          kind: "buttons",
          cell: (rule) => removePathPolicy(claim, rule, rules, volumeOptions),
        },
      ],
      blank: h("p.empty", "All paths follow the volume's settings"),
    }),
  );
}
