"use strict";
/* Conversions of keys and values for the data page.

   The API returns bytes as { text } if they are valid UTF-8, and otherwise as { base64 }. The page
   uses the same form, and always sends base64, because one encoding applies to all keys of a request. */

/* A binary string has one character for each byte. Such strings compare in the order of sort keys. */
function toBinary(bytes) {
  if (!("text" in bytes)) return atob(bytes.base64);
  return Array.from(new TextEncoder().encode(bytes.text), byte => String.fromCharCode(byte)).join("");
}

function fromBinary(binary) {
  const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
  try {
    return { text: decoder.decode(Uint8Array.from(binary, character => character.charCodeAt(0))) };
  } catch {
    return { base64: btoa(binary) };
  }
}

const toBase64 = bytes => btoa(toBinary(bytes));
const toHex = bytes => Array.from(toBinary(bytes), byte => byte.charCodeAt(0).toString(16).padStart(2, "0")).join("");
const sameBytes = (one, other) => one.text === other.text && one.base64 === other.base64;
const isEmpty = bytes => bytes.text === "";
const displayText = bytes => "text" in bytes ? bytes.text : `base64: ${bytes.base64}`;

/* Returns the bytes that the user typed in the encoding "text", "hex" or "base64". `name` says
   what they are, for the error message. */
function parseBytes(input, encoding, name) {
  if (encoding === "text") return { text: input };
  const digits = input.replace(/\s/g, "");
  if (encoding === "hex") {
    if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) {
      throw new Error(`The ${name} is not valid hex. Enter two of the digits 0-9 and a-f for each byte.`);
    }
    return fromBinary(digits.replace(/../g, pair => String.fromCharCode(parseInt(pair, 16))));
  }
  if (digits.length % 4 || !/^[A-Za-z0-9+/]*={0,2}$/.test(digits)) throw new Error(`The ${name} is not valid base64.`);
  return fromBinary(atob(digits));
}

/* Returns the smallest sort key that is greater than the given one. */
const nextSortKey = sortKey => fromBinary(`${toBinary(sortKey)}\0`);

/* Indents JSON objects and arrays, whatever their content type is. Other values stay unchanged. */
function formatValue(value) {
  const tokens = structuredJsonTokens(value.text);
  // Escapes such as \u00e9 are shown as the characters that they stand for.
  const readable = token => token.startsWith('"') ? JSON.stringify(JSON.parse(token)) : token;
  return tokens ? indentJson(tokens.map(readable)) : displayText(value);
}

/* Shows JSON that is stored on one line as indented text. `space` follows each stored comma and colon. */
function indentedJsonEncoding(space) {
  const oneLine = tokens => tokens?.map(token => token === "," || token === ":" ? token + space : token).join("");
  return {
    show: ({ text }) => {
      const tokens = structuredJsonTokens(text);
      return tokens ? indentJson(tokens) : undefined;
    },
    read: text => ({ text: oneLine(structuredJsonTokens(text)) ?? text }),
  };
}

/* The ways in which an editor can show a value. `show` returns the text for a value, or undefined if
   there is none, and `read` converts the text back. A text area turns every CR and CRLF into LF, so
   text with a carriage return needs an encoding of its own. */
const VALUE_ENCODINGS = {
  "JSON, stored without spaces": indentedJsonEncoding(""),
  "JSON, stored on one line": indentedJsonEncoding(" "),
  "text": { show: ({ text }) => text, read: text => ({ text }) },
  "text with CRLF line ends": { show: ({ text }) => text, read: text => ({ text: text.replaceAll("\n", "\r\n") }) },
  "text with \\r and \\\\ escaped": {
    show: ({ text }) => text?.replace(/[\\\r]/g, found => found === "\r" ? "\\r" : "\\\\"),
    read: text => ({ text: text.replace(/\\[\\r]/g, found => found === "\\r" ? "\r" : "\\") }),
  },
  "base64": { show: toBase64, read: text => parseBytes(text, "base64", "value") },
  "hex": { show: toHex, read: text => parseBytes(text, "hex", "value") },
};

/* Returns whether a value passes through a text area unchanged in an encoding. */
function isLossless(value, encoding) {
  const { show, read } = VALUE_ENCODINGS[encoding];
  const text = show(value);
  return text !== undefined && sameBytes(read(text.replace(/\r\n?/g, "\n")), value);
}

const losslessEncoding = value => Object.keys(VALUE_ENCODINGS).find(encoding => isLossless(value, encoding));

/* Return the seconds from now until a Unix time or a time from the API, and at least 1. */
const secondsUntilUnixMs = time => Math.max(1, Math.round((time - Date.now()) / 1000));
const secondsUntil = time => secondsUntilUnixMs(Date.parse(time.replace(" ", "T")));
