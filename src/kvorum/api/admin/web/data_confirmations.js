"use strict";
/* Asks the user before an unsaved edit, or a change by another client, would be lost. */

// For the form of each editor: { view, hasInput }. `hasInput` returns whether the user has changed a field.
const editors = new WeakMap();

const quote = bytes => "text" in bytes ? JSON.stringify(bytes.text) : `(${displayText(bytes)})`;

/* Names a record for a heading or message. Equal keys are common in different tables. */
function recordName({ table, key, record }) {
  const sortKey = toBase64(record.sort_key) && ` with the sort key ${quote(record.sort_key)}`;
  return `${quote(key)}${sortKey} in table "${table.name}"`;
}

/* Shows a modal dialog, and returns whether the user has chosen `action`. Cancel is the default. */
async function confirmAction({ title, paragraphs, values = [], action }) {
  const dialog = element("dialog");
  dialog.setAttribute("aria-label", title);
  const buttons = Object.assign(element("form", "row"), { method: "dialog" });
  buttons.append(
    Object.assign(element("button", "", "Cancel"), { value: "no", autofocus: true }),
    Object.assign(element("button", "main", action), { value: "yes" }),
  );
  dialog.append(element("h2", "", title), ...paragraphs.map(text => element("p", "", text)));
  dialog.append(...values.map(text => element("pre", "", text)), buttons);
  document.body.appendChild(dialog).showModal();
  await new Promise(resolve => dialog.addEventListener("close", resolve));
  dialog.remove();
  return dialog.returnValue === "yes";
}

function unsavedEdits(area) {
  return [...area.querySelectorAll(".editor")].map(form => editors.get(form)).filter(editor => editor.hasInput());
}

/* Returns whether the editors within an element may be removed. */
async function mayDiscardEdits(area = document) {
  const unsaved = unsavedEdits(area);
  return !unsaved.length || confirmAction({
    title: "Discard your edit?",
    paragraphs: unsaved.map(({ view }) => `Your edit of ${recordName(view)} has not been saved.`),
    action: "Discard",
  });
}

/* Reads a record again just before a write, and warns if it is no longer the one that the user saw.
   Returns the state that the write is to be based on, or null if the user cancels.

   `read` returns a state like `seen`, and `identify` the part of a state that must be unchanged.
   `textsOf` returns its values, and `effect` says what the write does to a changed record.

   The record can change again while the warning is open, so it is read once more afterwards. The
   number of warnings is limited, because a busy record could otherwise never be written. */
async function confirmChanges(view, { seen, read, identify, textsOf, effect, action, warningsMax = 2 }) {
  for (let warnings = 0; ; warnings++) {
    let current;
    try {
      current = await read();
    } catch (error) {
      // A cluster can accept writes while it cannot serve reads.
      const paragraphs = [`It is unknown whether ${recordName(view)} has changed: ${withPeriod(error.message)}`];
      return await confirmAction({ title: "The record could not be read", paragraphs, action }) ? seen : null;
    }
    const isUnchanged = JSON.stringify(identify(current)) === JSON.stringify(identify(seen));
    if (isUnchanged || warnings === warningsMax) return current;

    const values = textsOf(current).map(text => text.length > VALUE_SHOWN_BYTES ? `${text.slice(0, VALUE_SHOWN_BYTES)}…` : text);
    const change = values.length ? "has been changed" : "has been deleted or has expired";
    const paragraphs = [`${recordName(view)} ${change} since you opened it. ${effect}`];
    if (warnings) paragraphs.push("The record keeps changing. You will not be warned of further changes.");
    if (values.length) paragraphs.push("It now contains:");
    if (!await confirmAction({ title: "The record has changed", paragraphs, values, action })) return null;
    seen = current;
  }
}

addEventListener("beforeunload", event => {
  if (unsavedEdits(document).length) event.preventDefault();
});
