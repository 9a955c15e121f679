"use strict";
/* Conversions of keys and values for the data page.

   The API returns bytes as { text } if they are valid UTF-8, and otherwise as { base64 }. The page
   always sends keys in base64, because one encoding applies to all keys of a request. */

const bytesToBase64 = bytes => btoa(String.fromCharCode(...bytes));
const toBase64 = bytes => "text" in bytes ? bytesToBase64(new TextEncoder().encode(bytes.text)) : bytes.base64;
const displayText = bytes => "text" in bytes ? bytes.text : `base64: ${bytes.base64}`;

/* Returns the bytes that the user typed in the encoding "text", "hex" or "base64". */
function parseBytes(input, encoding) {
  if (encoding !== "hex") return { [encoding]: input };
  const pairs = input.match(/[0-9a-f]{2}/gi) ?? [];
  return { base64: bytesToBase64(pairs.map(pair => parseInt(pair, 16))) };
}

/* Returns the smallest sort key that is greater than the given one, in base64. */
const nextSortKey = sortKey => btoa(`${atob(toBase64(sortKey))}\0`);

/* Indents JSON objects and arrays, whatever their content type is. Other values stay unchanged. */
function formatValue(value) {
  const text = displayText(value);
  if (!/^\s*[{[]/.test(text)) return text;
  // Where the browser supports it, numbers keep their digits instead of being rounded to doubles.
  const keepDigits = (_, parsed, context) =>
    typeof parsed === "number" && context ? JSON.rawJSON(context.source) : parsed;
  try {
    return JSON.stringify(JSON.parse(text, keepDigits), null, 2);
  } catch {
    return text;
  }
}

/* The ways in which an editor can show a value. A text area turns every CR and CRLF into LF, so
   text with a carriage return needs an encoding of its own. `show` converts a value from the API
   for the text area, and `read` converts it back into the API's encoding `sentAs`. */
const unchanged = text => text;
const VALUE_ENCODINGS = {
  "text": { sentAs: "text", show: unchanged, read: unchanged },
  "text with CRLF line ends": { sentAs: "text", show: unchanged, read: text => text.replaceAll("\n", "\r\n") },
  "text with \\r and \\\\ escaped": {
    sentAs: "text",
    show: text => text.replace(/[\\\r]/g, found => found === "\r" ? "\\r" : "\\\\"),
    read: text => text.replace(/\\[\\r]/g, found => found === "\\r" ? "\r" : "\\"),
  },
  "hex": { sentAs: "hex", show: unchanged, read: unchanged },
  "base64": { sentAs: "base64", show: unchanged, read: unchanged },
};

/* Returns the name of the first encoding in which a value passes through a text area unchanged. */
function losslessEncoding(value) {
  if (!("text" in value)) return "base64";
  const survives = ({ show, read }) => read(show(value.text).replace(/\r\n?/g, "\n")) === value.text;
  return Object.keys(VALUE_ENCODINGS).find(name => survives(VALUE_ENCODINGS[name]));
}

/* Return the seconds from now until a Unix time or a time from the API, and at least 1. */
const secondsUntilUnixMs = time => Math.max(1, Math.round((time - Date.now()) / 1000));
const secondsUntil = time => secondsUntilUnixMs(Date.parse(time.replace(" ", "T")));
