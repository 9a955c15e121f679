import { DynamoDBClient } from "@aws-sdk/client-dynamodb";
import { DynamoDBDocumentClient } from "@aws-sdk/lib-dynamodb";

// Nothing listens at this endpoint, so every call depends on being redirected.
export const client = new DynamoDBClient({ endpoint: "http://127.0.0.1:1" });
export const documents = DynamoDBDocumentClient.from(client);
