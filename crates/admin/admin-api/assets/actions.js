// Buttons that change something. Each opens a dialog that explains the change and shows its command line.

import { change } from "./api.js";
import { cluster, lacksContext } from "./cluster.js";
import { h, render } from "./dom.js";
import { refresh, watch } from "./store.js";
import { command, commandLine, notice, prose, toast } from "./widgets.js";

const dialog = document.getElementById("dialog");

/** The state of the dialog that was opened last. */
let current;

/**
 * - `label`, `subject`: the button's text, and the rest of the dialog's title.
 * - `about`: what will happen.
 * - `words`: the arguments of the equivalent command. `line` gives the whole line of another program instead.
 * - `request`, `route`: what to send, by default to `/admin`. Without a request, the dialog only shows the command.
 *   It names its target, and has identifiers only in their exact forms.
 * - `confirm`: the name that the user must type, if the change cannot be undone.
 * - `field`: `{ label, value, pattern }` for a value to ask for. `words` and `request` are then functions of it.
 */
export function action(spec) {
  const props = { key: spec.label, class: spec.confirm && "danger", "aria-label": title(spec) };
  return h("button", { ...props, onclick: () => open(spec) }, spec.label);
}

export const closeDialog = () => dialog.close();

const title = ({ label, subject }) => `${label} ${subject}`;

function open(spec) {
  current = { spec, text: spec.field?.value ?? "", error: null, isBusy: false };
  dialog.replaceChildren();
  draw();
  dialog.showModal();
}

function draw(changes) {
  const { spec, text, error, isBusy } = Object.assign(current, changes);
  const filled = (value) => (spec.field ? value(text.trim()) : value);
  const canSend = Boolean(spec.request) && watch("whoami").access === "admin";
  const isReady = canSend && !isBusy && (!spec.confirm || text.trim() === spec.confirm);
  const prompt = spec.confirm ? ["Type ", h("code", spec.confirm), " to confirm"] : spec.field?.label;
  const onsubmit = (event) => {
    event.preventDefault();
    if (isReady) send(current, filled(spec.request));
  };
  const input = h("input", {
    value: text,
    pattern: spec.field?.pattern,
    required: true,
    autofocus: true,
    autocomplete: "off",
    spellcheck: "false",
    oninput: ({ target }) => draw({ text: target.value }),
  });
  render(
    dialog,
    h(
      "form.stack",
      { onsubmit },
      h("div", h("h2", { id: "dialog-title" }, title(spec)), h("small", cluster()?.name)),
      spec.confirm ? notice("bad", spec.about) : h("p", spec.about),
      canSend && prompt && h("label", h("span", prompt), input),
      h(
        "div",
        h("small", "On the command line", lacksContext() && ", with this cluster as the current context"),
        command(spec.line ?? commandLine(...filled(spec.words))),
      ),
      spec.request && !canSend && notice("plain", "You are signed in as a viewer. This change needs an admin."),
      error && h("div", { role: "alert" }, notice("bad", prose(error))),
      h(
        "footer.actions",
        h("button", { type: "button", autofocus: true, onclick: closeDialog }, "Close"),
        canSend &&
          h(
            "button.primary",
            { class: spec.confirm && "danger", "aria-disabled": !isReady },
            isBusy ? "Working…" : spec.label,
          ),
      ),
    ),
  );
}

async function send(state, request) {
  // The user may close the dialog, or open another one, before the answer arrives.
  const isShown = () => dialog.open && current === state;
  draw({ isBusy: true, error: null });
  try {
    const answer = await change(state.spec.route ?? "admin", request);
    if (isShown()) closeDialog();
    toast(answer.type === "job" ? `Job ${answer.id_exact}: ${answer.state}` : `Done: ${title(state.spec)}`);
  } catch (error) {
    if (isShown()) draw({ isBusy: false, error: error.message });
    else toast(`Failed: ${error.message}`);
  }
  refresh();
}
