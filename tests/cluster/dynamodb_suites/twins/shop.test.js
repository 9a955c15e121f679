const { DynamoDBClient } = require("@aws-sdk/client-dynamodb");
const { DynamoDBDocument } = require("@aws-sdk/lib-dynamodb");
const shop = require("./shop");

const db = DynamoDBDocument.from(new DynamoDBClient({ endpoint: "http://127.0.0.1:1" }));

beforeEach(async () => {
  for (const id of "12") await db.put({ TableName: "orders", Item: { customer: "a", id } });
});

for (const name of Object.keys(shop)) {
  it(name, async () => {
    const result = await shop[name](db);
    await result?.next?.();
  });
}

it("looks for a missing item", () => shop.correct_in_another_test(db, "3"));
