// Which cluster this is, and the flags that make a copied command act on it.

import { quote } from "./format.js";
import { peek } from "./store.js";

/** The subcommands that run on a node, or do not use a kubeconfig. */
const LOCAL = /^holdfast (up|agent|gateway|upgrade|sync|dump|metadata (serve|recover))\b|--data\b/;

export const platformName = () =>
  ({ standalone: "One machine", kubernetes: "Kubernetes" })[peek("whoami").platform] ?? "Several machines";

/** `{ name, detail }`, or `null` before the first answers. Every cluster has an ID, but people know its context. */
export function cluster() {
  const [user, overview] = [peek("whoami"), peek("overview")];
  if (!user) return null;
  const id = overview?.report && `Cluster ${overview.report.cluster.slice(0, 8)}`;
  const [name, ...others] = [user.context, id, overview?.namespace ?? platformName()].filter(Boolean);
  return { name, detail: others.join(" · ") };
}

/** Whether commands act on whichever cluster is current in the user's shell, as behind an Ingress. */
export const lacksContext = () => peek("whoami")?.platform === "kubernetes" && !peek("whoami").context;

/** Adds the kubeconfig and the context of `holdfast console` to a command of kubectl or Helm. */
export function inContext(line) {
  const user = peek("whoami");
  if (user?.platform !== "kubernetes") return line;
  // The metadata leader does not know that it is reached through the plugin.
  if (line.startsWith("holdfast ") && !LOCAL.test(line)) line = `kubectl ${line} ${user.flags}`.trim();
  const contextFlag = line.startsWith("kubectl ") ? "--context" : line.startsWith("helm ") && "--kube-context";
  if (!contextFlag) return line;
  const kubeconfig = user.kubeconfig && `--kubeconfig ${quote(user.kubeconfig)}`;
  return [line, kubeconfig, user.context && `${contextFlag} ${quote(user.context)}`].filter(Boolean).join(" ");
}
