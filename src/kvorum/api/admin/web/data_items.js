"use strict";
/* Shows DynamoDB items as a grid, with a row for each item and a column for each attribute. */

// Items can all have different attributes, and a grid with a column for each would be unreadable.
const ITEM_COLUMNS_MAX = 100;

/* Renders the whole grid, because a change of one item can add or remove a column. */
function renderItems(views) {
  // The API lists the key attributes first, so they become the first columns.
  const names = new Set(views.flatMap(view => view.record.attributes.map(attribute => attribute.name)));
  const columns = [...names].slice(0, ITEM_COLUMNS_MAX);

  const head = element("thead");
  head.insertRow().append(element("td"), ...columns.map(name => Object.assign(element("th", "", name), { scope: "col" })));
  const body = element("tbody");
  for (const view of views) {
    const { record, item: row } = view;
    const attributes = new Map(record.attributes.map(attribute => [attribute.name, attribute]));
    body.appendChild(row).replaceChildren();
    row.insertCell().append(actionButton("Edit", () => editItem(view)), actionButton("Delete…", () => deleteRecord(view)));
    row.append(...columns.map(name => createAttributeCell(attributes.get(name))));
    const omitted = record.attributes_left_out + attributes.size - columns.filter(name => attributes.has(name)).length;
    if (omitted) row.append(element("td", "soft", `and ${plural(omitted, "more attribute")}`));
  }
  $("item-grid").replaceChildren(head, body);
}

function createAttributeCell(attribute) {
  const cell = element("td");
  if (!attribute) return cell;
  cell.append(element("span", "value", attribute.value), element("span", "type", attribute.type));
  if (attribute.truncated) cell.append(element("span", "type", "truncated"));
  return cell;
}
