"use strict";
/* The listing: the records of the selected key that have been loaded so far.

   Every change of the listed records goes through this file, so that the list, its heading, the
   button "Load more" and the list of keys agree with each other.

   Each listed record has a `view`: { table, key, listing, record, item, panel }. `item` is its list
   item or its row of the grid, and `panel` is the area for its editor or its replicas. */

function newListing(table, key, { start, end } = {}) {
  return {
    table,
    key,
    // The range and order stay the same for all pages, whatever the user enters in the form later.
    start,
    end,
    isDescending: $("order").value === "descending",
    views: [],
    // The last sort key that was loaded, and whether further records follow it.
    cursor: null,
    hasMore: false,
  };
}

const recordNoun = table => table.isDynamoDb ? "item" : "record";
const emptyRecord = sortKey => ({ sort_key: sortKey, values: [], attributes: [] });
const exists = record => record.values.length > 0;
const isOnScreen = view => view.listing === state.listing && view.listing.views.includes(view);
const hasAllRecords = listing => !listing.start && !listing.end && !listing.hasMore;
const findView = (listing, sortKey) => listing.views.find(view => sameBytes(view.record.sort_key, sortKey));

/* Returns whether a sort key is listed after another one. DynamoDB orders numbers by value and not
   by their bytes, but the page adds no items, so items simply stay in the order of their arrival. */
function isListedAfter({ table, isDescending }, sortKey, other) {
  if (table.isDynamoDb) return false;
  return isDescending ? toBinary(sortKey) < toBinary(other) : toBinary(sortKey) > toBinary(other);
}

/* Sets the listing, or clears it for null. The previous records disappear at once, because the
   user could take them for the new ones while those are loading, or if they fail to load. */
function showListing(listing) {
  state.listing = listing;
  for (const id of ["records", "item-grid", "item-editor"]) $(id).replaceChildren();
  for (const id of ["items", "more"]) $(id).hidden = true;
  setText($("records-title"), listing ? displayText(listing.key) : "Records");
  setText($("records-table"), listing ? `in table "${listing.table.name}"` : "");
  setText($("records-status"), listing ? "" : "Select a key.");
}

/* Loads the next page of the listing. Returns the views of the records that were not listed yet. */
async function loadRecords(listing) {
  const { table, key, isDescending, cursor } = listing;
  const start = cursor && !isDescending ? nextSortKey(cursor) : listing.start;
  const end = cursor && isDescending ? cursor : listing.end;
  const query = { table: table.name, key: toBase64(key), encoding: "base64", reverse: Number(isDescending) };
  if (start) query.start = toBase64(start);
  if (end) query.end = toBase64(end);
  const { records, more } = await request("api/records", { query });
  // After a double click, the same page arrives twice.
  if (listing !== state.listing || cursor !== listing.cursor) return [];

  Object.assign(listing, { cursor: records.at(-1)?.sort_key ?? cursor, hasMore: more });
  const added = records.filter(record => !findView(listing, record.sort_key)).map(record => addView(listing, record));
  renderListing(listing);
  return added;
}

/* Lists a record at the place of its sort key, and returns its view. */
function addView(listing, record) {
  const { table, key, views } = listing;
  const view = { table, key, listing, record, item: element(table.isDynamoDb ? "tr" : "li"), panel: element("div") };
  const index = views.findLastIndex(other => !isListedAfter(listing, other.record.sort_key, record.sort_key)) + 1;
  if (!table.isDynamoDb) {
    renderRecord(view);
    $("records").insertBefore(view.item, views[index]?.item ?? null);
  }
  views.splice(index, 0, view);
  return view;
}

function removeView(view) {
  view.listing.views = view.listing.views.filter(other => other !== view);
  view.item.remove();
  view.panel.remove();
}

/* Shows the new state of a record. A record without values leaves the list, unless it is being edited. */
function updateRecord(view, record) {
  const { listing } = view;
  const difference = exists(record) - exists(view.record);
  view.record = record;
  if (difference) updateListedKey(listing, difference);
  if (!isOnScreen(view)) return;

  const index = listing.views.indexOf(view);
  if (!exists(record) && !unsavedEdits(view.panel).length) removeView(view);
  else if (!view.table.isDynamoDb) renderRecord(view);
  renderListing(listing);
  recoverFocus(focusTarget(listing.views[index] ?? listing.views.at(-1)));
}

const focusTarget = view => view?.item.querySelector("button") ?? $("records-title");

/* Returns the current state of a record. */
async function readRecord({ table, key, record }) {
  const query = { table: table.name, key: toBase64(key), encoding: "base64", start: toBase64(record.sort_key), limit: 1 };
  const { records } = await request("api/records", { query });
  return records.find(found => sameBytes(found.sort_key, record.sort_key)) ?? emptyRecord(record.sort_key);
}

function renderListing(listing) {
  const { table, views, hasMore } = listing;
  // A key without records gets an empty one, which has the button that adds a value.
  if (!views.length && hasAllRecords(listing) && !table.readOnly) addView(listing, emptyRecord({ text: "" }));
  if (table.isDynamoDb) renderItems(views);
  setText($("records-status"), describeListing(listing));
  $("items").hidden = !table.isDynamoDb || !views.length;
  $("more").hidden = !hasMore;
  if (views.length > 1) $("range").hidden = false;
}

function describeListing(listing) {
  const { table, views, start, end, cursor, hasMore } = listing;
  const records = views.map(view => view.record).filter(exists);
  const noun = recordNoun(table);
  const where = start || end ? " in this range" : "";
  if (!hasMore) return records.length ? `${plural(records.length, noun)}${where}` : `No ${noun}s found${where}.`;
  // The user can add a record beyond the pages that have been loaded.
  const later = records.filter(record => isListedAfter(listing, record.sort_key, cursor)).length;
  return `First ${plural(records.length - later, noun)}${where}${later ? `, and ${plural(later, "later one")}` : ""}`;
}
