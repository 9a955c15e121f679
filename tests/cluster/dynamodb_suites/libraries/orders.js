// ElectroDB and Dynamoose both read one page, unless they are asked for all.
const { DynamoDB } = require("@aws-sdk/client-dynamodb");
const { DynamoDBDocument } = require("@aws-sdk/lib-dynamodb");
const dynamoose = require("dynamoose");
const { Entity } = require("electrodb");

const options = { endpoint: "http://127.0.0.1:1" };
const Order = new Entity(
  {
    model: { entity: "order", version: "1", service: "shop" },
    attributes: { user: { type: "string" }, number: { type: "string" } },
    indexes: {
      byUser: { pk: { field: "customer", composite: ["user"] }, sk: { field: "id", composite: ["number"] } },
    },
  },
  { client: DynamoDBDocument.from(new DynamoDB(options)), table: "orders" },
);
dynamoose.aws.ddb.set(new dynamoose.aws.ddb.DynamoDB(options));
const schema = { customer: String, id: { type: String, rangeKey: true } };
const Model = dynamoose.model("orders", schema, { create: false, waitForActive: false });

async function add(number) {
  await Order.put({ user: "ann", number }).go();
}

async function firstOfElectroDB() {
  return (await Order.query.byUser({ user: "ann" }).go()).data;
}

async function allOfElectroDB() {
  return (await Order.query.byUser({ user: "ann" }).go({ pages: "all" })).data;
}

async function firstOfDynamoose() {
  return [...(await Model.scan().exec())];
}

async function allOfDynamoose() {
  return [...(await Model.scan().all().exec())];
}

module.exports = { add, lists: [firstOfElectroDB, allOfElectroDB, firstOfDynamoose, allOfDynamoose] };
