"use strict";
/* Formatting and table rendering for the sections of the cluster page. */

const NO_VALUE = "–";

const formatTime = (ms, options = {}) => new Date(ms).toLocaleTimeString("en-GB", options);

function formatRate(rate) {
  if (rate === undefined) return NO_VALUE;
  return rate >= 10 || !rate ? formatCount(Math.round(rate)) : rate.toFixed(1);
}

/* The API reports an unknown replication lag as -1. */
function formatLag(lagUs) {
  if (lagUs < 0) return "unknown";
  return lagUs < 10e6 ? `${(lagUs / 1e6).toFixed(1)} s` : formatDuration(lagUs / 1e6);
}

/* Returns "a", "a and b", "a, b and c", or "a, b, c and 7 more". */
function formatNames(names) {
  const parts = names.length > 4 ? [...names.slice(0, 3), `${names.length - 3} more`] : names;
  return parts.length < 2 ? parts.join("") : `${parts.slice(0, -1).join(", ")} and ${parts.at(-1)}`;
}

/* Returns the beginning of a sentence, such as "Node a is" or "Nodes a and b are". */
function subject(noun, names) {
  return names.length === 1 ? `${noun} ${names[0]} is` : `${noun}s ${formatNames(names)} are`;
}

/* Returns a list of [key, the items that have this key]. */
function groupBy(items, keyOf) {
  return [...new Set(items.map(keyOf))].map(key => [key, items.filter(item => keyOf(item) === key)]);
}

/* Lets the browser handle input and paint before the caller continues. */
const yieldToBrowser = () => new Promise(resolve => setTimeout(resolve, 0));

/* Updates the rows of a table body in place. Each row is a list of cells, and each cell is
   { text, className, label }. The first cell is the row header. In a narrow window, the label
   replaces the column header. A cell without text keeps its content. */
function updateRows(body, rows) {
  while (body.children.length > rows.length) body.lastChild.remove();
  rows.forEach((cells, rowIndex) => {
    const row = body.children[rowIndex] ?? body.appendChild(element("tr"));
    cells.forEach(({ text, className = "", label }, column) => {
      let cell = row.children[column];
      if (!cell) {
        cell = row.appendChild(element(column ? "td" : "th"));
        if (label) cell.dataset.label = label;
        if (!column) cell.scope = "row";
      }
      if (cell.className !== className) cell.className = className;
      if (text !== undefined) setText(cell, text);
    });
  });
}

const numberCell = (text, label, severity = "") => ({ text, label, className: `number ${severity}`.trim() });

/* Updates the items of a list in place, from a list of texts. */
function updateList(list, texts) {
  while (list.children.length > texts.length) list.lastChild.remove();
  texts.forEach((text, index) => setText(list.children[index] ?? list.appendChild(element("li")), text));
}
