// Buttons that change something. Each opens a dialog that explains the change and shows its command line.

import { change } from "./api.js";
import { cluster, lacksContext } from "./cluster.js";
import { h, render } from "./dom.js";
import { checkFields, fieldList } from "./fields.js";
import { findClaim, reload, titleOf, watch } from "./store.js";
import { command, commandLine, notice, prose, toast } from "./widgets.js";

const dialog = document.getElementById("dialog");

/** The state of the dialog that was opened last. */
let current;

/**
 * - `label`, `subject`: the button's text, and the rest of the dialog's title. `submit` labels the dialog's button.
 * - `about`: what will happen.
 * - `words`: the arguments of the equivalent command. `lines` gives whole lines or pipelines instead.
 * - `request`, `route`: what to send, by default to `/admin`. Without a request, the dialog only shows the command.
 *   It names its target, and has identifiers only in their exact forms.
 * - `claim`: the claim or volume that the request names. The request is not sent if another one has taken its name.
 * - `first`: `{ request, adds(answer), remains }` for a request to `/admin` that must succeed before, the fields that its
 *   answer adds to `request`, and a sentence about what remains if `request` then fails.
 * - `done`, `open`: the message afterwards, and the volume whose page then opens.
 * - `obstacle`: why the request cannot be sent.
 *
 * The confirmation follows the danger:
 * - `warning`: a consequence to read first, for a change that can be undone.
 * - `confirm`: the name that the user must type, for a change that cannot be undone or puts data at risk.
 *
 * A form has:
 * - `load()`: returns, or promises, the data that it needs.
 * - `fields(data, edits)`: its fields (fields.js).
 * - `filled(values, data)`: returns those of the above that depend on the values, which may be invalid.
 */
export function action(spec) {
  const kind = spec.confirm ? "danger" : spec.isMain && "primary";
  return h(
    "button",
    { key: spec.label, class: kind, "aria-label": title(spec), onclick: () => open(spec) },
    spec.label,
  );
}

export const closeDialog = () => dialog.close();

const title = ({ label, subject }) => [label, subject].filter(Boolean).join(" ");

/** The user may close the dialog, or open another one, before an answer arrives. */
const isShown = (state) => dialog.open && current === state;

async function open(base) {
  const state = (current = { base, edits: {}, typed: "", isLoaded: !base.load });
  dialog.replaceChildren();
  draw();
  dialog.showModal();
  try {
    if (base.load) Object.assign(state, { data: await base.load(), isLoaded: true });
  } catch (error) {
    state.error = error;
  }
  if (!isShown(state)) return;
  draw();
  // Enter in a field submits the form. Without a field, it closes the dialog.
  const first = dialog.querySelector(":is(input, select):enabled") ?? dialog.querySelector("footer button");
  first.focus();
  first.select?.();
}

/** The fields, what is wrong with their values, and the action for these values. */
function evaluate({ base, data, edits, isLoaded }) {
  if (!isLoaded) return { fields: [], problems: {}, spec: { label: base.label } };
  const fields = base.fields?.(data, edits).filter(Boolean) ?? [];
  const values = Object.fromEntries(fields.map(({ name, value }) => [name, (edits[name] ?? value ?? "").trim()]));
  return { fields, problems: checkFields(fields, values), spec: { ...base, ...base.filled?.(values, data) } };
}

function draw(changes) {
  const state = Object.assign(current, changes);
  const { fields, problems, spec } = evaluate(state);
  const isAdmin = watch("whoami").access === "admin";
  const canSend = Boolean(spec.request) && isAdmin;
  const isReady = canSend && !state.isBusy && !spec.obstacle && (!spec.confirm || state.typed.trim() === spec.confirm);
  const onsubmit = (event) => {
    event.preventDefault();
    const isValid = Object.keys(problems).length === 0;
    if (isValid && isReady) return send(state, spec);
    draw({ showsProblems: true });
    dialog.querySelector("[aria-invalid=true], footer input")?.focus();
  };
  const onedit = (name, text) => draw({ edits: { ...state.edits, [name]: text } });
  // A form does not complain before the user has submitted it.
  const obstacle = (fields.length === 0 || state.showsProblems) && spec.obstacle;
  const risk = spec.warning ?? (spec.confirm && spec.about);
  render(
    dialog,
    h(
      "form.stack",
      { onsubmit },
      h("div", h("h2", { id: "dialog-title" }, title(state.base)), h("small", cluster()?.name)),
      !state.isLoaded && !state.error && h("p.muted", { "aria-busy": true }, "Loading…"),
      spec.about && spec.about !== risk && h("p", prose(spec.about)),
      fieldList(fields, state.edits, state.showsProblems ? problems : {}, onedit),
      state.isLoaded && commands(spec),
      spec.request && !isAdmin && notice("plain", "You are signed in as a viewer. This change needs an admin."),
      h(
        "footer",
        h(
          ".notices",
          { "aria-live": "polite" },
          risk && notice(spec.confirm ? "bad" : "warn", prose(risk)),
          obstacle && notice("plain", prose(obstacle)),
        ),
        canSend && spec.confirm && confirmation(spec.confirm, state.typed),
        state.error && failure(state),
        h(
          ".actions",
          h("button", { type: "button", onclick: closeDialog }, "Close"),
          canSend &&
            h(
              "button.primary",
              { class: risk && "danger", "aria-disabled": !isReady },
              state.isBusy ? "Working…" : (spec.submit ?? spec.label),
            ),
        ),
      ),
    ),
  );
}

const confirmation = (name, typed) =>
  h(
    "label",
    h("span", "Type ", h("code", name), " to confirm"),
    h("input", {
      value: typed,
      autocomplete: "off",
      spellcheck: "false",
      oninput: ({ target }) => draw({ typed: target.value }),
    }),
  );

const commands = ({ lines, words }) =>
  h(
    "div",
    { key: "commands" },
    h("small", "On the command line", lacksContext() && ", with this cluster as the current context"),
    (lines ?? [commandLine(...words)]).map(command),
  );

const failure = ({ error, finished, isLoaded }) =>
  h(
    "div",
    { role: "alert" },
    notice(
      "bad",
      h("p", prose(error.message)),
      finished && h("p", finished.remains),
      isLoaded && error.code === "unavailable" && h("p", "The change may have been made. Check before you repeat it."),
    ),
  );

/** A dialog can stay open while its volume is deleted and created again. The server refuses a name that is gone. */
async function checkNotReplaced(claim) {
  await reload();
  const present = findClaim(titleOf(claim))?.details;
  if (present && present.id_exact !== claim.details.id_exact) {
    throw new Error(`${titleOf(claim)} was replaced after this dialog was opened; close it, and check the new one`);
  }
}

async function send(state, spec) {
  draw({ isBusy: true, error: null });
  try {
    if (spec.claim?.details && !state.finished) await checkNotReplaced(spec.claim);
    // A second attempt does not repeat the part that has succeeded.
    if (spec.first && !state.finished) {
      const { request, adds, remains } = spec.first;
      state.finished = { fields: adds(await change("admin", request)), remains };
    }
    const answer = await change(spec.route ?? "admin", { ...spec.request, ...state.finished?.fields });
    const shown = reload();
    if (spec.open) await shown;
    if (isShown(state)) {
      closeDialog();
      if (spec.open) location.hash = `#/claims?${new URLSearchParams({ name: spec.open })}`;
    }
    const isJob = "type" in answer && answer.type === "job";
    toast(isJob ? `Job ${answer.id_exact}: ${answer.state}` : (spec.done ?? `Done: ${title(spec)}`));
  } catch (error) {
    if (isShown(state)) draw({ isBusy: false, error });
    else toast(`Failed: ${error.message}`);
    reload();
  }
}
