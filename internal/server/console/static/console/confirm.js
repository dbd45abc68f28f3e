// Runs an action after the operator has confirmed its consequence.

import { ApiError } from "./api.js";
import { visible } from "./bytes.js";
import { byId, h, patch } from "./dom.js";
import { count } from "./format.js";
import { banner, hint, labelled } from "./widgets.js";

/** Drawing after every request would take CPU time from the requests. */
const progressMs = 250;

/**
 * @param {Action} action
 * @param {boolean} disabled
 * @returns {HTMLElement}
 */
export function actionButton(action, disabled = false) {
  const button = h("button", { type: "button", disabled, "aria-haspopup": "dialog" }, action.label);
  button.onclick = () => {
    openDialog(action);
  };
  return button;
}

/** @param {Action} action */
function openDialog(action) {
  const input = h("input", { value: action.input?.value, autocomplete: "off", spellcheck: "false" });
  const failure = h("div", { role: "alert" });
  const cancel = h("button", { type: "button", autofocus: true }, "Cancel");
  const confirm = h("button", { class: action.destructive ? "destructive" : "primary" }, action.label);
  const form = h("form", {},
    h("h2", { id: "dialog-title" }, `${action.label}?`), labelled("facts", action.subject),
    h("p", { id: "consequence" }, action.consequence),
    action.input && h("label", {}, action.input.label, input), action.input && hint(action.input.hint),
    failure, h("div", { class: "actions" }, cancel, confirm));
  const dialog = h("dialog", { "aria-labelledby": "dialog-title", "aria-describedby": "consequence" }, form);

  input.oninput = () => {
    const warning = action.input?.warn?.(input.value);
    patch(failure, [warning && banner("warning", warning)]);
  };
  cancel.onclick = () => {
    dialog.close();
  };
  dialog.onclose = () => {
    dialog.remove();
  };
  form.onsubmit = async (event) => {
    event.preventDefault();
    confirm.disabled = true;
    cancel.disabled = !action.total; // a request that is sent cannot be taken back, but later ones can
    if (action.total) cancel.focus();
    const job = { cancelled: () => !dialog.open, progress: showProgress(failure, action.total) };
    const { level, content, final } = await attempt(action, input.value, job);
    confirm.disabled = cancel.disabled = false;
    if (final || !dialog.open) {
      dialog.close();
      byId("notice").replaceChildren(banner(level, ...content));
      byId("notice").focus();
    } else {
      failure.replaceChildren(banner(level, ...content));
      cancel.focus();
    }
    dispatchEvent(new Event("console:changed"));
  };
  document.body.append(dialog);
  dialog.showModal();
}

/**
 * @param {HTMLElement} parent
 * @param {number | undefined} total
 * @returns {Job["progress"]}
 */
function showProgress(parent, total) {
  const bar = h("progress", { max: total, value: 0, "aria-label": "Progress" });
  const text = h("p", { class: "hint", "aria-live": "off" }, "Sending…");
  parent.replaceChildren(...(total ? [bar, text] : [text]));
  let latest = 0;
  const draw = () => {
    bar.value = latest;
    text.textContent = `${count(latest)} of ${count(total ?? 0)} sent. Keep this tab open.`;
  };
  return (finished) => {
    if (latest === bar.value) setTimeout(draw, progressMs); // otherwise a redraw is pending
    latest = finished;
  };
}

/**
 * @param {Action} action
 * @param {string} input
 * @param {Job} job
 * @returns {Promise<Outcome & {final: boolean}>} `final` is false if the operator can correct the
 *   input or try again.
 */
async function attempt(action, input, job) {
  try {
    const result = await action.run(input, job);
    return { ...(action.done ? { level: "ok", content: [action.done] } : /** @type {Outcome} */ (result)), final: true };
  } catch (error) {
    let detail = visible(error instanceof Error ? error.message : String(error));
    if (error instanceof ApiError && error.outcome !== "unknown") {
      const changed = error.code === "VERSION_CHANGED";
      if (changed) detail = "the message has changed since you opened it; review it again";
      return { level: "critical", content: [`${action.label} was rejected: ${detail}.`], final: changed || error.status === 409 };
    }
    const text = `The outcome of "${action.label}" is unknown (${detail}). It may have taken effect, or may still do so. ` +
      "Check the current state before you try again.";
    return { level: "warning", content: [text], final: true };
  }
}
