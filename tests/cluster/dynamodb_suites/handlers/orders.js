// A program whose clients have their own endpoint, credentials and request handler.
new Headers(); // Loads fetch first, which in Node.js 20 fails with the global dispatcher of undici 7.
const { execFileSync } = require("child_process");
const { DynamoDBClient, GetItemCommand, PutItemCommand } = require("@aws-sdk/client-dynamodb");
const { FetchHttpHandler } = require("@smithy/fetch-http-handler");
const { NodeHttp2Handler, NodeHttpHandler } = require("@smithy/node-http-handler");
const { UndiciHttpHandler } = require("@smithy/undici-http-handler");
const undici = require("undici");

const settings = { region: "us-east-1", credentials: { accessKeyId: "own", secretAccessKey: "own" } };
const inner = new NodeHttpHandler();

// Each function returns a handler for an endpoint.
exports.handlers = {
  default: () => undefined,
  wrapper: () => ({ handle: (request, options) => inner.handle(request, options) }),
  fetch: () => new FetchHttpHandler(),
  undici: () => new UndiciHttpHandler({ dispatcher: new undici.Agent() }),
  // This dispatcher ignores the address of a request, and has only one connection.
  bound: (endpoint) => new UndiciHttpHandler({ dispatcher: new undici.Client(endpoint) }),
  proxy: () => new UndiciHttpHandler({ dispatcher: new undici.ProxyAgent(`http://${process.env.PRODUCTION}`) }),
  http2: () => new NodeHttp2Handler(),
  child: (endpoint) => ({ handle: async () => execFileSync(process.execPath, ["-e", `fetch("${endpoint}")`]) }),
};

exports.connect = (endpoint, requestHandler) => new DynamoDBClient({ ...settings, endpoint, requestHandler, maxAttempts: 1 });

exports.key = (id) => ({ customer: { S: "ann" }, id: { S: id } });

exports.save = async function save(client, id, options) {
  await client.send(new PutItemCommand({ TableName: "orders", Item: exports.key(id) }), options);
};

exports.find = async function find(client, id) {
  return (await client.send(new GetItemCommand({ TableName: "orders", Key: exports.key(id) }))).Item;
};

exports.connectVersion2 = (endpoint) => new (require("aws-sdk/clients/dynamodb"))({ ...settings, endpoint, maxRetries: 0 });
