// Node.js loads this file into every process of `kvorum dynamodb run` and `kvorum dynamodb check`.
//
// With redirection.cjs, it sends all DynamoDB requests to the gateway, and names their test worker.
// In a check, it also names the lines that made each call, and records which members of a response
// are read. It judges nothing: calls.py and verdicts.py interpret its observations.
"use strict";

const { AsyncLocalStorage } = require("async_hooks");
const childProcess = require("child_process");
const fs = require("fs");
const http = require("http");
const Module = require("module");
const path = require("path");
const { fileURLToPath } = require("url");
const { inspect } = require("util");
const { WORKER_HEADER, header, install, redirectClient, requestGateway } = require("./redirection.cjs");

// See the class Settings and the function _environment in process.py.
const encodedSettings = process.env.KVORUM_TEST_COMMAND;
const settings = JSON.parse(encodedSettings || "null");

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
const PACKAGE = /.*\/node_modules\/((?:@[^/]+\/)?[^/]+)\//;
const SDK_PACKAGE = /^(@aws-sdk\/|@smithy\/|aws-sdk$|jmespath$)/;
const PAGINATOR = /\/node_modules\/@(aws-sdk|smithy)\/.*\/pagination\/|\bmakePaged(Client)?Request\b/;
// Names the node of a dynalite server, for the process that runs it and for its children.
const DYNALITE_VARIABLE = "KVORUM_TEST_DYNALITE";
// The main scripts of processes that run tests themselves.
const TEST_SCRIPT = /\/node_modules\/(\.bin\/)?(jest-worker|_?mocha|ava|tape?|jasmine)\b|[._-](test|spec)\.[cm]?[jt]s$/;
// The launcher's shell may drop variables with names such as INPUT_TABLE-NAME. This one has them as JSON.
const SAVED_VARIABLES = "KVORUM_TEST_SAVED";
const SHELL_NAME = /^[A-Za-z_]\w*$/;

// Test suites replace these with mocks, so keep the originals.
const { appendFileSync, existsSync, unlinkSync, writeFileSync } = fs;
const { spawnSync } = childProcess;

// ---- Child processes

// The launcher of process.py must come first, also after a package manager has changed PATH.
function withLauncher(folders) {
  const others = folders.split(path.delimiter).filter((one) => one !== settings.launcher_folder);
  return [settings.launcher_folder, ...others].join(path.delimiter);
}

// Returns the variables of a child process, as pairs of name and value.
// Tools such as yarn and cross-env may replace NODE_OPTIONS and start Node.js without the launcher.
function withPreload(pairs) {
  const variables = new Map(pairs);
  // Leave an environment alone that was built from scratch, or is that of another command.
  if (variables.get("KVORUM_TEST_COMMAND") !== encodedSettings) return pairs;
  const nodeOptions = variables.get("NODE_OPTIONS") || "";
  if (!nodeOptions.includes(path.basename(__filename))) {
    variables.set("NODE_OPTIONS", `${settings.preload_option} ${nodeOptions}`);
  }
  if (settings.launcher_folder && variables.get("PATH")) {
    variables.set("PATH", withLauncher(variables.get("PATH")));
    const saved = pairs.filter(([name]) => !SHELL_NAME.test(name));
    if (saved.length) variables.set(SAVED_VARIABLES, JSON.stringify(Object.fromEntries(saved)));
  }
  if (process.env[DYNALITE_VARIABLE]) variables.set(DYNALITE_VARIABLE, process.env[DYNALITE_VARIABLE]);
  return [...variables];
}

function restoreVariables() {
  if (settings.launcher_folder && process.env.PATH) process.env.PATH = withLauncher(process.env.PATH);
  const saved = JSON.parse(process.env[SAVED_VARIABLES] || "{}");
  delete process.env[SAVED_VARIABLES];
  for (const name of Object.keys(saved)) process.env[name] ??= saved[name];
}

function keepPreloadInChildren() {
  const { spawn } = childProcess.ChildProcess.prototype;
  childProcess.ChildProcess.prototype.spawn = function (options) {
    if (!options?.envPairs) return spawn.call(this, options);
    const pairs = withPreload(options.envPairs.map((pair) => pair.split(/(?<=.)=(.*)/s, 2)));
    return spawn.call(this, { ...options, envPairs: pairs.map((pair) => pair.join("=")) });
  };
  // The blocking functions do not create a ChildProcess.
  for (const name of ["spawnSync", "execSync", "execFileSync"]) {
    const run = childProcess[name];
    childProcess[name] = function (command, ...rest) {
      const given = rest.filter((one) => one !== undefined && one !== null);
      const options = typeof given.at(-1) === "object" && !Array.isArray(given.at(-1)) ? given.pop() : {};
      const variables = options.env || process.env;
      const pairs = [];
      for (const key in variables) if (variables[key] !== undefined) pairs.push([key, `${variables[key]}`]);
      return run.call(this, command, ...given, { ...options, env: Object.fromEntries(withPreload(pairs)) });
    };
  }
}

// ---- Workers

function workerId() {
  // jest and vitest set their variables only after this file was loaded.
  const { [DYNALITE_VARIABLE]: dynalite, VITEST_POOL_ID, JEST_WORKER_ID } = process.env;
  return (settings.isolates_workers && (dynalite || VITEST_POOL_ID || JEST_WORKER_ID)) || "";
}

// Blocks until the worker's node is running. Otherwise, its start would count toward the time limit
// of the first test. Node.js has no blocking HTTP client, so a child process makes the request.
function waitForNode() {
  const worker = workerId();
  const marker = path.join(settings.folder, `ready-${encodeURIComponent(worker)}`);
  if (!worker || existsSync(marker)) return;
  const options = JSON.stringify({ headers: { [WORKER_HEADER]: worker }, agent: false });
  const script = `http.get(${JSON.stringify(settings.endpoint)}, ${options}, (one) => one.resume())`;
  spawnSync(process.execPath, ["-e", script], { env: {} });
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

// ---- dynalite

// A dynalite server has tables of its own, and forgets them when it closes, which jest-dynalite does
// after each test file. A process therefore borrows a node for its servers, and returns it empty.
// The id of its worker would not do, because the packages of a monorepo use the same ids at once.
function replaceDynalite() {
  const listening = new Set();
  const inheritedWorker = workerId();
  let lock = null; // The file that reserves the borrowed node.

  function borrowNode() {
    if (!settings.isolates_workers) ifRunning(() => writeFileSync(path.join(settings.folder, "shared-dynalite"), ""));
    // A globalSetup or a script creates its tables for other processes, so they must reach those nodes.
    const runsTests = workerId() !== inheritedWorker || process.env.NODE_TEST_CONTEXT || TEST_SCRIPT.test(process.argv[1]);
    if (!settings.isolates_workers || !runsTests) return;
    for (let number = 1; !lock && existsSync(settings.folder); number++) {
      const file = path.join(settings.folder, `dynalite-${number}`);
      try {
        writeFileSync(file, "", { flag: "wx" });
        lock = file;
        process.env[DYNALITE_VARIABLE] = path.basename(file);
        waitForNode();
      } catch (error) {
        if (error.code !== "EEXIST") throw error;
      }
    }
  }

  function returnNode(done) {
    const options = { method: "POST", headers: { [WORKER_HEADER]: workerId() } };
    const file = lock;
    lock = null;
    delete process.env[DYNALITE_VARIABLE];
    const request = requestGateway("/kvorum/reset", options, (response) => {
      if (response.statusCode === 200) ifRunning(() => unlinkSync(file));
      response.resume().on("end", done);
    });
    request.on("error", done).end(); // The node then stays reserved, so no test gets its tables.
  }

  const { createServer } = http;
  http.createServer = function (...parameters) {
    const server = createServer.apply(this, parameters);
    if (callStack().packages[0] !== "dynalite") return server;
    borrowNode(); // Do it now, because `listen` may be called within the time limit of a test.
    const { listen, close } = server;
    server.listen = (...options) => (borrowNode(), listening.add(server), listen.apply(server, options));
    server.close = (callback) => {
      if (!listening.delete(server) || listening.size || !lock) return close.call(server, callback);
      returnNode(() => close.call(server, callback));
      return server;
    };
    return server;
  };
}

// ---- Calls and their responses

const currentCall = new AsyncLocalStorage();
// Distinguishes this thread from all others, also from those of an earlier process with this pid.
const threadName = `${process.pid}-${process.hrtime.bigint()}`;
let callCount = 0;

// Returns the `frames` of the project, each with an id of its function and a `line` for calls.py.
// `packages` are those of the frames that the project has called, with the innermost first.
//
// Node.js and the test runners apply source maps only when they format a stack, but jest then also
// replaces the names of functions. The stack is therefore taken twice: as text, and from V8.
function callStack() {
  if (Object.isFrozen(Error)) return { frames: [], packages: [], isPaginated: false }; // With --frozen-intrinsics.
  const { stackTraceLimit, prepareStackTrace } = Error;
  Error.stackTraceLimit = CAPTURED_FRAMES_MAX;
  const texts = String(new Error().stack).split("\n").slice(1);
  Error.prepareStackTrace = (error, sites) => sites;
  const sites = new Error().stack;
  Object.assign(Error, { stackTraceLimit, prepareStackTrace });
  const frames = [];
  const packages = [];
  for (const [index, text] of texts.entries()) {
    const [, location, number] = FRAME.exec(text) || [];
    if (!location || path.dirname(location) === __dirname) continue;
    const [, name] = PACKAGE.exec(location) || [];
    if (name && !frames.length) packages.push(name);
    if (location.includes("/node_modules/")) continue;
    const file = location.startsWith("file:") ? fileURLToPath(location) : location;
    const site = texts.length === sites.length ? sites[index] : undefined;
    frames.push({
      id: [file, site?.getEnclosingLineNumber?.(), site?.getEnclosingColumnNumber?.()].join(),
      line: [file, Number(number), site?.getFunctionName?.() || "<anonymous>"],
    });
  }
  const isPaginated = texts.some((text) => PAGINATOR.test(text));
  return { frames: frames.slice(0, SENT_FRAMES_MAX), packages, isPaginated };
}

function stackHeader(frames) {
  return { [STACK_HEADER]: encodeURIComponent(JSON.stringify(frames.map((frame) => frame.line))) };
}

// Without a check, only LenientTables needs to know whether a test has made a call.
function needsLines(operation) {
  return settings.is_check || String(operation).includes("CreateTable");
}

// A call without an id is not watched.
function newCall(operation) {
  if (!needsLines(operation) || Object.isFrozen(Error)) return {};
  const id = `${threadName}-${++callCount}`;
  const { frames, packages, isPaginated } = callStack();
  if (isPaginated) record({ call: id, kind: "paginated" });
  return { id, frames, packages, operation: "", headers: { ...stackHeader(frames), [CALL_HEADER]: id } };
}

// Events are written at once, because test runners kill their workers without notice.
function record(event, prefix = "events") {
  const file = path.join(settings.folder, `${prefix}-${threadName}.jsonl`);
  ifRunning(() => appendFileSync(file, `${JSON.stringify(event)}\n`));
}

const proxies = new WeakSet();

// Returns a copy of the unprocessed items that reports when a table is read.
// It is no proxy, because a program may clone it as a part of its next request, or post it to a thread.
function watchedTables(unprocessed, onRead) {
  const tables = Object.create(Object.getPrototypeOf(unprocessed));
  Object.defineProperty(tables, inspect.custom, { value: () => unprocessed }); // A log shows no getters.
  for (const table of Object.keys(unprocessed)) {
    const get = () => (onRead(), unprocessed[table]);
    const set = (value) => (unprocessed[table] = value);
    Object.defineProperty(tables, table, { get, set, enumerable: true, configurable: true });
  }
  return tables;
}

// Only a proxy can notice a read of an absent member without making that member appear.
//
// It records that the result is "read", that the member with the rest is "asked" for, that the
// unprocessed items are "opened" by the project, and that the whole response is "copied" or logged,
// or that a promise is "resolved" with it.
function watched(response, call) {
  const rest = REST[call.operation];
  if (!settings.is_check || !rest || typeof response !== "object" || response === null) return response;
  const recorded = new Set();
  const note = (kind) => {
    if (recorded.has(kind)) return;
    const { frames: [frame], packages: [name = ""] } = callStack();
    if (kind === "opened" && name) return;
    const library = SDK_PACKAGE.test(name) ? "" : name;
    // The library that has made the call may look for the rest in its copy.
    if (kind === "copied" && library && call.packages.includes(library)) kind = "asked";
    // After a library, the project may still ask.
    const key = kind === "asked" ? kind + library : kind;
    if (recorded.has(key)) return;
    recorded.add(key);
    // Within the function that has made the call, the line of the call stands for all others.
    const line = frame && (call.frames.find(({ id }) => id === frame.id) || frame).line;
    record({ call: call.id, kind, library, line });
  };
  const noteMember = (member) => (member === rest ? note("asked") : RESULTS.has(member) && note("read"));
  // A copy first lists the members, and then reads each of them once.
  let uncopied = new Set();
  const unprocessed = rest.startsWith("Unprocessed") && response[rest];
  const watchedUnprocessed = unprocessed && watchedTables(unprocessed, () => note("opened"));
  const proxy = new Proxy(response, {
    get(target, member) {
      const value = target[member];
      if (uncopied.delete(member)) return value;
      if (member === "then" && !recorded.has(member)) {
        recorded.add(member);
        record({ call: call.id, kind: "resolved" });
      }
      noteMember(member);
      // A proxy must return the very members of a frozen object.
      return unprocessed && value === unprocessed && !Object.isFrozen(target) ? watchedUnprocessed : value;
    },
    has: (target, member) => (uncopied.has(member) || noteMember(member), member in target),
    getOwnPropertyDescriptor(target, member) {
      if (!uncopied.has(member)) noteMember(member);
      return Reflect.getOwnPropertyDescriptor(target, member);
    },
    ownKeys(target) {
      note("copied");
      uncopied = new Set(Reflect.ownKeys(target));
      return [...uncopied];
    },
  });
  proxies.add(proxy);
  return proxy;
}

// structuredClone refuses proxies.
function allowClones() {
  const { structuredClone } = globalThis;
  if (!structuredClone) return;
  globalThis.structuredClone = (...values) =>
    structuredClone(...values.map((value) => (proxies.has(value) ? { ...value } : value)));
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
    redirectClient(this);
    const [command, options] = parameters;
    const call = { ...newCall(command?.constructor?.name), abortSignal: options?.abortSignal };
    const watching = (callback) => (error, response) => callback(error, watched(response, call));
    const changed = parameters.map((one) => (typeof one === "function" ? watching(one) : one));
    const promise = currentCall.run(call, () => send.apply(this, changed));
    return promise?.then((response) => watched(response, call));
  });
}

function watchVersion2(service) {
  wrapOnce(service.prototype, "addAllRequestListeners", (addListeners) => function (request) {
    const operation = request.operation[0].toUpperCase() + request.operation.slice(1);
    const call = { ...newCall(operation), operation };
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
  service ? watchVersion2(service) : watchVersion3(client);
}

function watchModules() {
  const load = Module.prototype.load;
  Module.prototype.load = function (file) {
    const result = load.call(this, file);
    onModule(file, this.exports);
    // jest loads the modules of each test file anew, with a loader of its own.
    if (file.endsWith("/jest-runtime/build/index.js")) watchJest(this.exports.default || this.exports);
    // This preset would wait forever for DynamoDB Local to respond at a port of its own.
    if (/\/@shelf\/jest-dynamodb\/(lib\/(utils\/)?)?wait-for-localhost\.js$/.test(file)) {
      this.exports = Object.assign(async () => {}, { default: async () => {} });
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

// ---- The hooks of redirection.cjs

function labels(headers, operation) {
  if (!needsLines(operation) || header(headers, STACK_HEADER)) return {};
  const call = currentCall.getStore();
  // The response of an unknown client cannot be watched.
  if (!call?.id) return stackHeader(callStack().frames);
  call.operation = operation;
  return call.headers;
}

// See missed_calls.py.
function onMissed(headers, operation, peer, wasSent) {
  const [line] = JSON.parse(decodeURIComponent(header(headers, STACK_HEADER) ?? "[]"));
  record({ operation, peer, was_sent: wasSent, line: line ?? callStack().frames[0]?.line }, "missed");
}

if (settings) {
  restoreVariables();
  keepPreloadInChildren();
  replaceDynalite();
  const abortSignal = () => currentCall.getStore()?.abortSignal;
  install(settings.endpoint, { threadName, workerId, labels, abortSignal, onMissed });
  Module.syncBuiltinESMExports();
  watchModules();
  process.setSourceMapsEnabled?.(true);
  if (settings.is_check) allowClones();
}
