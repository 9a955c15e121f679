"use strict";
/* Shows the result of an action where the user is looking, and keeps the keyboard focus there. */

// This element moves to the control whose action has failed.
const errorMessage = $("error");

/* Runs an action that the user has started with `control`, and shows its error beside that control.
   If the control is gone by then, the error appears above the records. */
async function runAction(control, action) {
  showNotice("");
  setText(errorMessage, "");
  $("records-error").append(errorMessage);
  try {
    await action();
  } catch (error) {
    const place = control?.isConnected ? control.closest("form, td, li, .row") : null;
    (place ?? $("records-error")).append(errorMessage);
    setText(errorMessage, error.message);
    errorMessage.scrollIntoView({ block: "nearest", inline: "nearest" });
  }
}

const actionButton = (text, action, className) => button(text, event => runAction(event.currentTarget, action), className);

function onEvent(control, type, action) {
  control.addEventListener(type, event => {
    event.preventDefault();
    runAction(control, action);
  });
}

/* Reports a success at the bottom of the window, until the next action. */
const showNotice = text => setText($("notice"), text);

/* Gives `target` the focus if the focused element has been removed. A user who has moved on to
   another control during a request is not disturbed. */
function recoverFocus(target) {
  if (document.activeElement === document.body) target?.focus();
}

/* In a narrow window the records are below the keys, so the page also has to scroll to them. */
function focusRecordsTitle() {
  const title = $("records-title");
  const { top } = title.getBoundingClientRect();
  title.focus({ preventScroll: true });
  if (top < 0 || top > innerHeight / 2) title.closest("section").scrollIntoView();
}
