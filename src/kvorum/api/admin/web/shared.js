"use strict";
/* DOM, HTTP and formatting functions for both pages.

   There is no build step, and all scripts of a page share one global scope. Text from users (keys,
   values and names) must only be inserted with textContent, never as HTML. */

const $ = id => document.getElementById(id);

function element(tag, className, text) {
  const created = document.createElement(tag);
  if (className) created.className = className;
  if (text !== undefined) created.textContent = text;
  return created;
}

function button(text, onClick, className) {
  const created = element("button", className, text);
  created.type = "button";
  created.addEventListener("click", onClick);
  return created;
}

/* Unchanged text is left alone, so that polling keeps the user's selection and causes no layout. */
function setText(target, text) {
  if (target.textContent !== text) target.textContent = text;
}

/* A failed API request. `responded` is false if no complete response arrived, in which case a write
   may or may not have been applied. `code` is the error code from the response, or "timeout". */
class RequestError extends Error {
  constructor(message, { responded, code }) {
    super(message);
    this.responded = responded;
    this.code = code;
  }
}

/* Calls the admin API and returns the parsed response. A request with a body is a POST. */
async function request(path, { query, body, timeoutMs = 12000 } = {}) {
  // The base URL is rebuilt because fetch rejects URLs that contain a user name and password.
  const url = new URL(path, location.origin + location.pathname);
  url.search = new URLSearchParams(query);
  const options = { signal: AbortSignal.timeout(timeoutMs) };
  if (body) {
    options.method = "POST";
    options.headers = { "Content-Type": "application/json" };
    options.body = JSON.stringify(body);
  }

  let response;
  try {
    response = await fetch(url, options);
    if (response.ok) return await response.json();
  } catch (error) {
    if (error.name === "TimeoutError") {
      throw new RequestError("the request timed out", { responded: false, code: "timeout" });
    }
    throw new RequestError("the connection failed", { responded: false });
  }
  // An error from a proxy may not be JSON.
  const problem = await response.json().catch(() => ({}));
  const message = problem.detail || `HTTP status ${response.status}`;
  throw new RequestError(message, { responded: true, code: problem.code });
}

const formatCount = number => number.toLocaleString("en");
const plural = (number, one, many = `${one}s`) => `${formatCount(number)} ${number === 1 ? one : many}`;

function formatBytes(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  while (bytes >= 1000 && units.length > 1) {
    bytes /= 1024;
    units.shift();
  }
  return `${bytes < 10 && bytes % 1 ? bytes.toFixed(1) : Math.round(bytes)} ${units[0]}`;
}

/* Returns the largest unit of a duration, and the next one unless it is zero. */
function formatDuration(seconds) {
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  const rest = (count, unit) => count ? ` ${count} ${unit}` : "";
  if (!minutes) return `${Math.floor(seconds)} s`;
  if (!hours) return `${minutes} min${rest(Math.floor(seconds % 60), "s")}`;
  if (hours < 48) return `${hours} h${rest(minutes % 60, "min")}`;
  return `${plural(Math.floor(hours / 24), "day")}${rest(hours % 24, "h")}`;
}

/* Turns a message from the API into a sentence. */
const withPeriod = text => /[.!?]$/.test(text) ? text : `${text}.`;

/* A DynamoDB table is stored in atomic tables with internal names: one for its items and one for
   each index. The API also lists the table of items under the public name, dynamodb.NAME. This
   pattern must match the one in model/dynamodb_names.py. */
const STORAGE_TABLE_NAME = /^(dynamodb\..{3,95})\.[0-9a-f]{12}(\.[0-9]+)?$/;

const isStorageTable = table =>
  table.resolution === "atomic" && (table.name === "dynamodb" || STORAGE_TABLE_NAME.test(table.name));

/* Returns the tables that users know, without storage tables. Each gets `storageName`, under which
   the nodes count its requests, `isDynamoDb`, and the number of its `indexes`. */
function publicTables(tables) {
  const storageTables = tables.filter(isStorageTable);
  const storageNames = new Map(storageTables.map(table => [table.id, table.name]));
  return tables.filter(table => !isStorageTable(table)).map(table => {
    const isDynamoDb = storageNames.has(table.id);
    const storageName = storageNames.get(table.id) ?? table.name;
    const indexes = isDynamoDb ? storageTables.filter(other => other.name.startsWith(`${storageName}.`)) : [];
    return { ...table, isDynamoDb, storageName, indexes: indexes.length };
  });
}

function setUpThemeButton() {
  const root = document.documentElement;
  root.dataset.theme = sessionStorage.theme || "";
  $("theme").addEventListener("click", () => {
    const prefersDark = matchMedia("(prefers-color-scheme: dark)").matches;
    const isDark = root.dataset.theme ? root.dataset.theme === "dark" : prefersDark;
    root.dataset.theme = sessionStorage.theme = isDark ? "light" : "dark";
  });
}
setUpThemeButton();
