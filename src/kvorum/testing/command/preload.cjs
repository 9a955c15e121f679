// Node.js loads this file into every process of `kvorum dynamodb run` and `kvorum dynamodb check`.
//
// It sends all DynamoDB requests to the gateway, whatever endpoint their client has, and names their
// test worker. In a check, it also names the lines that made each call, and records which members
// of a response are read. It judges nothing: calls.py and verdicts.py interpret its observations.
"use strict";

const { AsyncLocalStorage } = require("async_hooks");
const fs = require("fs");
const http = require("http");
const https = require("https");
const Module = require("module");
const path = require("path");
const { fileURLToPath } = require("url");

// See the class Settings in process.py.
const settings = JSON.parse(process.env.KVORUM_TEST_COMMAND || "null");
const gateway = settings && new URL(settings.endpoint);

const WORKER_HEADER = "x-kvorum-worker";
const STACK_HEADER = "x-kvorum-stack";
const CALL_HEADER = "x-kvorum-call";
// For each operation, the member of its response that shows whether the response is partial.
const REST = {
  Query: "LastEvaluatedKey",
  Scan: "LastEvaluatedKey",
  BatchGetItem: "UnprocessedKeys",
  BatchWriteItem: "UnprocessedItems",
};
const RESULTS = new Set(["Items", "Count", "Responses"]);
const CLIENTS = ["DynamoDBClient", "DynamoDBDocumentClient", "DynamoDBStreamsClient"];
const CAPTURED_FRAMES_MAX = 60;
const SENT_FRAMES_MAX = 10;
const FRAME = /^\s*at (?:async )?(?:[^/]*? \()?((?:file:\/\/)?\/.*):(\d+):\d+\)?$/;

// Test suites replace these with mocks, so keep the originals.
const { appendFileSync, existsSync, writeFileSync } = fs;
const plainRequest = http.request;

// ---- Workers

function workerId() {
  // jest and vitest set these variables only after this file was loaded.
  const { VITEST_POOL_ID, JEST_WORKER_ID } = process.env;
  return (settings.isolates_workers && (VITEST_POOL_ID || JEST_WORKER_ID)) || "";
}

// Blocks until the worker's node is running. Otherwise, its start would count toward the time limit
// of the first test. Node.js has no blocking HTTP client, so a child process makes the request.
function waitForNode() {
  const worker = workerId();
  const marker = path.join(settings.folder, `ready-${encodeURIComponent(worker)}`);
  if (!worker || existsSync(marker)) return;
  const options = JSON.stringify({ headers: { [WORKER_HEADER]: worker }, agent: false });
  const script = `http.get(${JSON.stringify(settings.endpoint)}, ${options}, (one) => one.resume())`;
  require("child_process").spawnSync(process.execPath, ["-e", script], { env: {} });
  ifRunning(() => writeFileSync(marker, ""));
}

// A process may outlive the command, whose folder is then gone.
function ifRunning(write) {
  try {
    write();
  } catch (error) {
    if (error.code !== "ENOENT") throw error;
  }
}

// ---- Calls and their responses

const currentCall = new AsyncLocalStorage();
// Distinguishes this thread from all others, also from those of an earlier process with this pid.
const threadName = `${process.pid}-${process.hrtime.bigint()}`;
let callCount = 0;

// Returns the frames of the project. Each has an id of its function, and a `line` for calls.py.
//
// Node.js and the test runners apply source maps only when they format a stack, but jest then also
// replaces the names of functions. The stack is therefore taken twice: as text, and from V8.
function projectFrames() {
  const { stackTraceLimit, prepareStackTrace } = Error;
  Error.stackTraceLimit = CAPTURED_FRAMES_MAX;
  const texts = String(new Error().stack).split("\n").slice(1);
  Error.prepareStackTrace = (error, sites) => sites;
  const sites = new Error().stack;
  Object.assign(Error, { stackTraceLimit, prepareStackTrace });
  const frames = [];
  for (const [index, text] of texts.entries()) {
    const [, location, number] = FRAME.exec(text) || [];
    if (!location || location.includes("/node_modules/") || location === __filename) continue;
    const file = location.startsWith("file:") ? fileURLToPath(location) : location;
    const site = texts.length === sites.length ? sites[index] : undefined;
    frames.push({
      id: [file, site?.getEnclosingLineNumber?.(), site?.getEnclosingColumnNumber?.()].join(),
      line: [file, Number(number), site?.getFunctionName?.() || "<anonymous>"],
    });
  }
  return frames.slice(0, SENT_FRAMES_MAX);
}

function stackHeader(frames) {
  return { [STACK_HEADER]: encodeURIComponent(JSON.stringify(frames.map((frame) => frame.line))) };
}

function newCall() {
  const id = `${threadName}-${++callCount}`;
  const frames = projectFrames();
  return { id, frames, operation: "", headers: { ...stackHeader(frames), [CALL_HEADER]: id } };
}

// Returns the line that reads a response or, if its function has made the call, that of the call.
function readerOf(call) {
  const readers = projectFrames().slice(0, 1);
  return readers.map((reader) => (call.frames.find(({ id }) => id === reader.id) || reader).line);
}

// Events are written at once, because test runners kill their workers without notice.
function record(event) {
  const file = path.join(settings.folder, `events-${threadName}.jsonl`);
  ifRunning(() => appendFileSync(file, `${JSON.stringify(event)}\n`));
}

// Only a proxy can notice a read of an absent member without making that member appear.
function watched(response, call) {
  const rest = REST[call.operation];
  if (!rest || typeof response !== "object" || response === null) return response;
  let isAsked = false;
  let isRead = false;
  const note = (member) => {
    if (member === rest && !isAsked) {
      isAsked = true;
      record({ call: call.id, is_asked: true });
    } else if (RESULTS.has(member) && !isRead) {
      isRead = true;
      record({ call: call.id, reader: readerOf(call) });
    }
  };
  const noting = (trap) => (target, member) => (note(member), trap(target, member));
  return new Proxy(response, {
    get: noting(Reflect.get),
    has: noting(Reflect.has),
    getOwnPropertyDescriptor: noting(Reflect.getOwnPropertyDescriptor),
    // A copy of the response cannot be followed, so it gets the benefit of the doubt.
    ownKeys: (target) => (note(rest), Reflect.ownKeys(target)),
  });
}

// ---- The AWS SDKs

const patched = new WeakSet();

function wrapOnce(owner, name, wrap) {
  if (typeof owner?.[name] === "function" && !patched.has(owner)) {
    patched.add(owner);
    Object.defineProperty(owner, name, { value: wrap(owner[name]), configurable: true, writable: true });
  }
}

// Patches the base class of all clients, because mocking libraries replace `send` in the subclasses.
function watchVersion3(client) {
  wrapOnce(Object.getPrototypeOf(client.prototype), "send", (send) => function (...parameters) {
    if (!String(this.config?.serviceId).startsWith("DynamoDB")) return send.apply(this, parameters);
    const call = newCall();
    const watching = (callback) => (error, response) => callback(error, watched(response, call));
    const changed = parameters.map((one) => (typeof one === "function" ? watching(one) : one));
    const promise = currentCall.run(call, () => send.apply(this, changed));
    return promise?.then((response) => watched(response, call));
  });
}

function watchVersion2(service) {
  wrapOnce(service.prototype, "addAllRequestListeners", (addListeners) => function (request) {
    const call = newCall();
    call.operation = request.operation[0].toUpperCase() + request.operation.slice(1);
    addListeners.call(this, request);
    request.on("afterBuild", () => Object.assign(request.httpRequest.headers, call.headers));
    request.on("success", (response) => (response.data = watched(response.data, call)));
  });
}

// Receives the exports of every module, with its file or the name by which it was required.
function onModule(name, exports) {
  if (typeof name !== "string" || !name.includes("aws-sdk") || !exports) return;
  // Within an import cycle, Node.js would warn about a read of an absent export.
  const own = (owner, key) => (owner && {}.hasOwnProperty.call(owner, key) ? owner[key] : undefined);
  const client = CLIENTS.map((key) => own(exports, key)).find(Boolean);
  const services = [exports, own(exports, "DynamoDB")];
  const service = services.find((one) => own(one, "serviceIdentifier") === "dynamodb");
  if (!client?.prototype && !service) return;
  waitForNode();
  if (settings.is_check) service ? watchVersion2(service) : watchVersion3(client);
}

function watchModules() {
  const load = Module.prototype.load;
  Module.prototype.load = function (file) {
    const result = load.call(this, file);
    onModule(file, this.exports);
    // jest loads the modules of each test file anew, with a loader of its own.
    if (file.endsWith("/jest-runtime/build/index.js")) watchJest(this.exports.default || this.exports);
    // This preset would wait forever for DynamoDB Local to respond at a port of its own.
    if (file.endsWith("/@shelf/jest-dynamodb/lib/utils/wait-for-localhost.js")) {
      this.exports.default = async () => {};
    }
    return result;
  };
}

function watchJest(runtime) {
  wrapOnce(runtime.prototype, "requireModuleOrMock", (requireModule) => function (from, name, ...rest) {
    const exports = requireModule.call(this, from, name, ...rest);
    onModule(name, exports);
    return exports;
  });
}

// ---- HTTP

function header(headers, wanted) {
  return headers[Object.keys(headers).find((name) => name.toLowerCase() === wanted)];
}

function labels(headers, operation) {
  if (!settings.is_check || header(headers, STACK_HEADER)) return {};
  const call = currentCall.getStore();
  // The response of an unknown client cannot be watched.
  if (!call) return stackHeader(projectFrames());
  call.operation = operation;
  return call.headers;
}

function redirect(module) {
  const request = module.request;
  module.request = function (...parameters) {
    const hasUrl = typeof parameters[0] === "string" || parameters[0] instanceof URL;
    const [options, callback] = parameters.slice(hasUrl ? 1 : 0);
    const headers = options?.headers || {};
    const [service, operation] = String(header(headers, "x-amz-target")).split(".");
    const isControl = String(options?.port) === gateway.port && options.path?.startsWith("/kvorum/");
    if (!service.startsWith("DynamoDB") && !isControl) return request.apply(this, parameters);
    const kept = Object.entries(headers).filter(([name]) => name.toLowerCase() !== "host");
    const added = { [WORKER_HEADER]: workerId(), ...(isControl ? {} : labels(headers, operation)) };
    const redirected = {
      ...options,
      protocol: "http:",
      host: gateway.hostname,
      hostname: gateway.hostname,
      port: gateway.port,
      path: isControl ? options.path : "/",
      headers: { ...Object.fromEntries(kept), ...added },
      // An agent for TLS, or for a proxy, cannot reach the gateway.
      agent: options.agent?.constructor === http.Agent ? options.agent : undefined,
    };
    return plainRequest.call(http, redirected, callback);
  };
}

// Tests use fetch to control their node, for example to reset it.
function nameWorkerInFetch() {
  const { fetch } = globalThis;
  if (!fetch) return;
  globalThis.fetch = function (resource, options) {
    if (!`${resource?.url ?? resource}/`.startsWith(`${settings.endpoint}/`)) {
      return fetch.call(this, resource, options);
    }
    const headers = new Headers(options?.headers ?? resource.headers);
    headers.set(WORKER_HEADER, workerId());
    return fetch.call(this, resource, { ...options, headers });
  };
}

if (settings) {
  redirect(http);
  redirect(https);
  Module.syncBuiltinESMExports();
  nameWorkerInFetch();
  watchModules();
  if (settings.is_check) process.setSourceMapsEnabled?.(true);
}
