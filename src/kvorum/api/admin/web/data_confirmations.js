"use strict";
/* Asks the user before an unsaved edit, or a change by another client, would be lost. */

// The number of warnings is limited, because a busy record could otherwise never be written.
const WARNINGS_MAX = 2;

// For the form of each editor: { view, hasInput }. `hasInput` returns whether the user has changed a field.
const editors = new WeakMap();

const quote = bytes => "text" in bytes ? JSON.stringify(bytes.text) : `(${displayText(bytes)})`;

/* Names a record for a heading or message. Equal keys are common in different tables. */
function recordName({ table, key, record }) {
  const sortKey = toBase64(record.sort_key) && ` with the sort key ${quote(record.sort_key)}`;
  return `${quote(key)}${sortKey} in table "${table.name}"`;
}

/* Shows a modal dialog, and returns whether the user has chosen `action`. Cancel is the default.
   `content` is a list of elements, and of texts that become paragraphs. */
async function confirmAction({ title, content, action }) {
  const dialog = element("dialog");
  dialog.setAttribute("aria-label", title);
  const buttons = Object.assign(element("form", "row"), { method: "dialog" });
  buttons.append(
    Object.assign(element("button", "", "Cancel"), { value: "no", autofocus: true }),
    Object.assign(element("button", "main", action), { value: "yes" }),
  );
  const parts = content.map(part => typeof part === "string" ? element("p", "", part) : part);
  dialog.append(element("h2", "", title), ...parts, buttons);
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
    content: unsaved.map(({ view }) => `Your edit of ${recordName(view)} has not been saved.`),
    action: "Discard",
  });
}

/* Reads a record again just before a write, and warns if it is no longer the one that the user saw.
   Returns the state that the write is to be based on, or null if the user cancels. The state has
   `isUnchecked` if the user wants to write although the record cannot be read.

   `read` returns a state like `seen`, and `identify` the part of a state that must be unchanged.
   `explain` returns the content of the warning for a state: what it is, and what the write makes of it.

   The record can change again while the warning is open, so it is read once more afterwards. That is
   unnecessary if the write `isDifference`, because such a write keeps later changes. */
async function confirmChanges(view, { seen, read, identify, explain, action, isDifference }) {
  for (let warnings = 0; ; warnings++) {
    let current;
    try {
      current = await read();
    } catch (error) {
      // A cluster can accept writes while it cannot serve reads.
      const content = [`It is unknown whether ${recordName(view)} has changed: ${withPeriod(error.message)}`];
      return await confirmAction({ title: "The record could not be read", content, action }) ? { ...seen, isUnchecked: true } : null;
    }
    const isUnchanged = JSON.stringify(identify(current)) === JSON.stringify(identify(seen));
    if (isUnchanged || warnings === WARNINGS_MAX) return current;

    const change = (current.exists ?? exists(current)) ? "has been changed" : "has been deleted or has expired";
    const content = [`${recordName(view)} ${change} since you opened it.`, ...explain(current)];
    if (warnings) content.push("The record keeps changing. You will not be warned of further changes.");
    if (!await confirmAction({ title: "The record has changed", content, action })) return null;
    if (isDifference) return current;
    seen = current;
  }
}

addEventListener("beforeunload", event => {
  if (unsavedEdits(document).length) event.preventDefault();
});
