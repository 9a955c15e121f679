// Sends the DynamoDB requests of a Node.js process to the gateway. preload.cjs loads this file.
//
// A request keeps its own address until the test's mocks have seen it, because they match on that
// address. It is then redirected in one of two ways:
//
// - `http.request`, `https.request` and `fetch` are wrapped before any mock is loaded, so the mocks
//   wrap these functions in turn.
// - A client of the SDK's version 3 may have any other request handler. That handler gets the
//   request as usual, because it may be a mock. If it reaches for the network, it is stopped, and
//   the client sends the request to the gateway instead. A changed address would not be enough,
//   because a handler may use a proxy or HTTP/2, or be bound to one host.
//
// Finally, no socket sends a DynamoDB request to any other server than the gateway.
"use strict";

const { AsyncLocalStorage } = require("async_hooks");
const childProcess = require("child_process");
const http = require("http");
const http2 = require("http2");
const https = require("https");
const net = require("net");

const TARGET_HEADER = "x-amz-target";
const WORKER_HEADER = "x-kvorum-worker";
const ATTEMPT_HEADER = "x-kvorum-attempt";
// Among the options of a connection, this one replaces the address with that of the gateway.
const TO_GATEWAY = "kvorumToGateway";
const HEAD_BYTES_MAX = 65536;
const GATEWAY_NAMES = ["127.0.0.1", "localhost"];

// Test suites replace these with mocks, so keep the originals.
const plainRequest = http.request;
const plainConnect = net.Socket.prototype.connect;

// `install` describes these.
let gateway, hooks;
// This file's replacements for the two functions above.
let ownRequest, ownConnect;

const hasSocketMocks = () => net.Socket.prototype.connect !== ownConnect; // As with nock 15.
const hasMocks = () => http.request !== ownRequest || hasSocketMocks();
const isGateway = (host, port) => String(port) === gateway.port && GATEWAY_NAMES.includes(host);

function header(headers, wanted) {
  return headers[Object.keys(headers).find((name) => name.toLowerCase() === wanted)];
}

// Returns nothing unless the headers are those of a DynamoDB request.
function operationOf(headers) {
  const [service, operation] = String(header(headers, TARGET_HEADER)).split(".");
  return service.startsWith("DynamoDB") ? operation : undefined;
}

function labeled(headers) {
  return { ...headers, [WORKER_HEADER]: hooks.workerId(), ...hooks.labels(headers, operationOf(headers)) };
}

// The node refuses the names of other hosts. A client for HTTP/2 has the name in `:authority`.
function withHostOfGateway(headers) {
  const kept = Object.entries(headers).filter(([name]) => !["host", ":authority"].includes(name.toLowerCase()));
  return { ...Object.fromEntries(kept), host: gateway.host };
}

// Like `http.request` for a path of the gateway, but no mock sees the request.
function requestGateway(path, options, callback) {
  const createConnection = () => plainConnect.call(new net.Socket(), gateway.port, gateway.hostname);
  return plainRequest(new URL(path, gateway), { ...options, createConnection }, callback);
}

// ---- The clients of the SDK's version 3

// Stops a handler, or a request that cannot be redirected.
class Stopped extends Error {}

const currentAttempt = new AsyncLocalStorage();
const attempts = new Map(); // Those that their handler has not finished, by their id.
const stoppedIds = new Set(); // A handler may retry its request after the client has sent it.
let attemptCount = 0;

// Returns the attempt in whose handler this code runs, unless the request is already redirected.
function undecidedAttempt() {
  const attempt = currentAttempt.getStore();
  return attempts.has(attempt?.id) && !attempt.isRedirected ? attempt : undefined;
}

function noteRedirected(headers) {
  const attempt = attempts.get(header(headers, ATTEMPT_HEADER));
  if (attempt) attempt.isRedirected = true;
}

// Returns the error for the handler of an attempt, which the client now sends to the gateway.
function stop({ id }) {
  stoppedIds.add(id);
  attempts.get(id)?.onStopped();
  return new Stopped("kvorum sends this DynamoDB request to its own node");
}

function sendToGateway({ method, headers, body }, signal) {
  return new Promise((resolve, reject) => {
    const request = requestGateway("/", { method, headers: withHostOfGateway(headers) }, (response) => {
      resolve({ response: { statusCode: response.statusCode, headers: response.headers, body: response } });
    });
    const abort = () => request.destroy(Object.assign(new Error("Request aborted"), { name: "AbortError" }));
    request.on("error", reject).on("close", () => signal?.removeEventListener?.("abort", abort));
    signal?.addEventListener?.("abort", abort);
    if (signal?.aborted) abort();
    else request.end(body);
  });
}

// The innermost middleware of a client, whose `next` is the request handler.
const middleware = (next) => async (args) => {
  if (!operationOf(args.request?.headers ?? {})) return next(args);
  const id = `${hooks.threadName}-${++attemptCount}`;
  const headers = { ...labeled(args.request.headers), [ATTEMPT_HEADER]: id };
  // The handler gets a copy, which it may change.
  const request = Object.assign(Object.create(Object.getPrototypeOf(args.request)), args.request);
  request.headers = { ...headers };
  const port = request.port || (request.protocol === "https:" ? 443 : 80);
  // `peer` is a server to which the handler has written in a protocol other than HTTP.
  const attempt = { id, host: request.hostname, port, isRedirected: false, peer: "" };
  const stopped = new Promise((resolve) => (attempt.onStopped = () => resolve(Stopped)));
  attempts.set(id, attempt);
  let result;
  try {
    result = await Promise.race([stopped, currentAttempt.run(attempt, () => next({ ...args, request }))]);
  } catch (error) {
    // A request also fails if it has waited for the connection of another one that was stopped.
    if (!(error instanceof Stopped || error?.cause instanceof Stopped)) throw error;
    result = Stopped;
  } finally {
    attempts.delete(id);
    const isMissed = attempt.peer && !attempt.isRedirected && result !== Stopped;
    if (isMissed) hooks.onMissed(headers, operationOf(headers), attempt.peer, true);
  }
  return result === Stopped ? sendToGateway({ ...args.request, headers }, hooks.abortSignal()) : result;
};

const redirectedStacks = new WeakSet();

function redirectClient({ middlewareStack }) {
  if (!middlewareStack?.add || redirectedStacks.has(middlewareStack)) return;
  redirectedStacks.add(middlewareStack);
  middlewareStack.add(middleware, { name: "kvorumRedirection", step: "deserialize", priority: "low", override: true });
}

// ---- http.request and fetch

// Connects to the gateway without TLS. A mock of sockets still sees the request's own address.
class GatewayAgent extends http.Agent {
  constructor(protocol, replaced) {
    super({ keepAlive: replaced?.keepAlive, maxSockets: replaced?.maxSockets });
    this.protocol = protocol;
    this.defaultPort = protocol === "https:" ? 443 : 80;
  }

  createConnection({ host, port }) {
    return net.connect({ host, port, noDelay: true, [TO_GATEWAY]: true });
  }
}

function redirectRequests(module, protocol) {
  const agents = new WeakMap(); // By the agent that each of them replaces.
  function replacementOf(agent) {
    // nock 14 and msw intercept in an agent, which connects through the agent of the client.
    if (agent && Object.hasOwn(agent, "customAgent")) {
      return Object.assign(agent, { customAgent: replacementOf(agent.customAgent) });
    }
    if (!agent) return new GatewayAgent(protocol);
    if (agent instanceof GatewayAgent) return agent;
    if (!agents.has(agent)) agents.set(agent, new GatewayAgent(protocol, agent));
    return agents.get(agent);
  }

  const { request } = module;
  module.request = function (...parameters) {
    const url = typeof parameters[0] === "string" || parameters[0]?.href ? parameters.slice(0, 1) : [];
    const [options, callback] = parameters.slice(url.length);
    const headers = options?.headers || {};
    if (String(options?.port) === gateway.port && options.path?.startsWith("/kvorum/")) {
      const { method, path } = options;
      const named = { ...withHostOfGateway(headers), [WORKER_HEADER]: hooks.workerId() };
      return requestGateway(path, { method, headers: named }, callback);
    }
    // A mock of sockets would take a connection without TLS for HTTP, except at the usual port.
    const needsTls = protocol === "https:" && Number(options?.port || 443) !== 443 && hasSocketMocks();
    if (!operationOf(headers) || (needsTls && undecidedAttempt())) return request.apply(this, parameters);
    noteRedirected(headers);
    const changes = { headers: withHostOfGateway(labeled(headers)), agent: replacementOf(options.agent) };
    return request.call(this, ...url, { ...options, ...changes, socketPath: undefined }, callback);
  };
}

function redirectFetch() {
  const { fetch } = globalThis;
  if (!fetch) return;
  globalThis.fetch = function (resource, options) {
    const given = options?.headers ?? resource?.headers;
    const isToGateway = `${resource?.url ?? resource}/`.startsWith(`${gateway.origin}/`);
    let headers;
    try {
      headers = Object.fromEntries(new Headers(given));
    } catch {
      return fetch.call(this, resource, options); // It rejects the invalid headers itself.
    }
    if (!operationOf(headers)) {
      // Tests use fetch to control their node, for example to reset it.
      const named = { ...options, headers: { ...headers, [WORKER_HEADER]: hooks.workerId() } };
      return fetch.call(this, resource, isToGateway ? named : options);
    }
    // The client redirects such a request, after the mocks below fetch have seen it.
    if (undecidedAttempt()) return fetch.call(this, resource, options);
    noteRedirected(headers);
    const request = new Request(resource, options);
    delete headers["content-length"]; // fetch adds its own.
    const changes = { method: request.method, signal: request.signal, headers: labeled(headers) };
    return request.arrayBuffer().then((body) => fetch.call(this, gateway, { ...changes, body }));
  };
}

// ---- Connections

// Returns the headers if `data` begins an HTTP request with a body, and otherwise none.
function headersIn(data) {
  const chunk = Array.isArray(data) ? data[0]?.chunk : data;
  const start = (size) => (Buffer.isBuffer(chunk) ? chunk.toString("latin1", 0, size) : String(chunk).slice(0, size));
  if (start(5) !== "POST ") return {};
  const lines = start(HEAD_BYTES_MAX).split("\r\n\r\n", 1)[0].split("\r\n").slice(1);
  return Object.fromEntries(lines.map((line) => line.split(/: *(.*)/, 2)));
}

// Returns the error for a DynamoDB request that is about to be sent to another server.
function stopRequest(headers, peer) {
  const id = header(headers, ATTEMPT_HEADER);
  if (attempts.has(id) || stoppedIds.has(id)) return stop({ id });
  hooks.onMissed(headers, operationOf(headers), peer, false);
  return new Error(`kvorum has blocked a DynamoDB request to ${peer}, which it cannot redirect to its node`);
}

function guardSockets() {
  const { prototype } = net.Socket;
  prototype.connect = function (...parameters) {
    // nock 15 only pretends to connect such a socket, and passes requests on through another one.
    if (Object.hasOwn(this, "_writeGeneric")) return plainConnect.apply(this, parameters);
    const [first, second] = Array.isArray(parameters[0]) ? parameters[0] : parameters;
    if (first?.[TO_GATEWAY]) return plainConnect.call(this, gateway.port, gateway.hostname);
    const attempt = undecidedAttempt();
    const { host, port } = typeof first === "object" && first ? first : { host: second, port: first };
    // A mock may connect to other servers for its own purposes.
    const isOfMock = attempt && hasMocks() && (host !== attempt.host || Number(port) !== Number(attempt.port));
    if (!attempt || isOfMock || isGateway(host, port)) return plainConnect.apply(this, parameters);
    const error = stop(attempt);
    this.connecting = true;
    process.nextTick(() => this.destroy(error));
    return this;
  };

  // A handler may have a connection already, which it shares with the clients of other services.
  // All writes end in this method, and the mocks of sockets are above it.
  const write = prototype._writeGeneric;
  prototype._writeGeneric = function (...parameters) {
    // Node.js calls the method again when the socket has connected.
    if (this.connecting) return write.apply(this, parameters);
    const [, data, , callback] = parameters;
    const [headers, attempt] = [headersIn(data), undecidedAttempt()];
    const isRequest = Boolean(operationOf(headers));
    if ((isRequest || attempt) && this.remotePort) {
      const peer = `${this.remoteAddress}:${this.remotePort}`;
      if (isGateway(this.remoteAddress, this.remotePort)) noteRedirected(headers);
      else if (isRequest) return callback(stopRequest(headers, peer));
      else if (!hasMocks()) attempt.peer = peer;
    }
    return write.apply(this, parameters);
  };
}

// The headers of HTTP/2 do not pass through the methods of a socket.
function guardHttp2() {
  const { connect } = http2;
  http2.connect = function (authority, ...rest) {
    const session = connect.call(this, authority, ...rest);
    const { request } = session;
    session.request = function (headers, ...options) {
      if (operationOf(headers ?? {})) throw stopRequest(headers, new URL(authority).host);
      return request.call(this, headers, ...options);
    };
    return session;
  };
  Object.defineProperties(http2.connect, Object.getOwnPropertyDescriptors(connect)); // For util.promisify.
}

// A handler may leave the request to another program, such as curl.
function guardChildProcesses() {
  const owners = { spawn: childProcess.ChildProcess.prototype, spawnSync: childProcess, execSync: childProcess, execFileSync: childProcess };
  for (const [name, owner] of Object.entries(owners)) {
    const run = owner[name];
    owner[name] = function (...parameters) {
      const attempt = undecidedAttempt();
      if (attempt) throw stop(attempt);
      return run.apply(this, parameters);
    };
  }
}

// `endpoint` is the URL of the gateway. `preload` has these members:
//
// - `threadName` differs from that of all other threads and processes.
// - `workerId()` returns the name of the test worker.
// - `labels(headers, operation)` returns the headers to add to a request.
// - `abortSignal()` returns the signal of the current call of the SDK, if any.
// - `onMissed(headers, operation, peer, wasSent)` reports a request that has not been redirected.
function install(endpoint, preload) {
  [gateway, hooks] = [new URL(endpoint), preload];
  redirectRequests(http, "http:");
  redirectRequests(https, "https:");
  redirectFetch();
  guardSockets();
  guardHttp2();
  guardChildProcesses();
  [ownRequest, ownConnect] = [http.request, net.Socket.prototype.connect];
}

module.exports = { WORKER_HEADER, header, install, redirectClient, requestGateway };
