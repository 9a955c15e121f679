import { CreateTableCommand, PutItemCommand } from "@aws-sdk/client-dynamodb";
import { client } from "../src/client";

// This runs once, outside the workers.
export default async function setup() {
  const table = {
    TableName: "visitors",
    BillingMode: "PAY_PER_REQUEST",
    KeySchema: [{ AttributeName: "name", KeyType: "HASH" }],
    AttributeDefinitions: [{ AttributeName: "name", AttributeType: "S" }],
  };
  await client.send(new CreateTableCommand(table));
  await client.send(new PutItemCommand({ TableName: "visitors", Item: { name: { S: "setup" } } }));
}
