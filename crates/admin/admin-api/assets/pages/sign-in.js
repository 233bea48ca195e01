// What a browser without a valid token sees. `holdfast console` wants a link, and the operator a Kubernetes token.

import { signInWithToken } from "../api.js";
import { h } from "../dom.js";
import { brand } from "../shell.js";
import { command, notice, prose } from "../widgets.js";

export const signInPage = ({ wantsLink, why }) =>
  h(
    "main.sign-in",
    h(
      ".card.stack",
      brand(),
      h("h1", "Sign in"),
      why && h("div", { role: "alert" }, notice("warn", prose(why))),
      wantsLink ? linkHelp() : tokenForm(),
    ),
  );

const linkHelp = () => [
  h("p", prose("Open the last link that `holdfast console` printed in your terminal.")),
  h("p.muted", "Each link works once. Opening the last one makes the command print a new one."),
];

function tokenForm() {
  const onsubmit = (event) => {
    event.preventDefault();
    // Terminals add line breaks to a long token.
    signInWithToken(event.target.elements.token.value.replace(/\s/g, ""));
  };
  return h(
    "form.stack",
    { onsubmit },
    h("p", prose("Create a token in Holdfast's namespace. To make changes, use `holdfast-admin` instead.")),
    command("kubectl -n holdfast-system create token holdfast-viewer --audience holdfast.io/api"),
    h(
      "label",
      "Token",
      h("input", {
        name: "token",
        type: "password",
        pattern: "[ -~]+",
        required: true,
        autofocus: true,
        autocomplete: "off",
      }),
    ),
    h("button.primary", "Sign in"),
  );
}
