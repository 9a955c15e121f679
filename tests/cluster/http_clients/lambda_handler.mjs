// A Lambda handler for a DynamoDB stream that fails in every way that Lambda knows.
// An item's attribute `fault` says how its change fails: once, or always if it is "poison".
// Each change that has been handled is appended to handled.txt.
import { appendFileSync, existsSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

function isFirstAttempt(name) {
  if (existsSync(name)) return false;
  writeFileSync(name, ""); // A file, because the process is restarted after a crash or a timeout.
  return true;
}

export async function handler(event) {
  for (const { dynamodb } of event.Records) {
    const { id, version, fault } = dynamodb.NewImage;
    if (fault.S === "poison") throw new RangeError(`cannot handle ${id.S}`);
    if (fault.S !== "none" && isFirstAttempt(`failed-${id.S}-${version.N}`)) {
      switch (fault.S) {
        case "partial":
          return { batchItemFailures: [{ itemIdentifier: dynamodb.SequenceNumber }] };
        case "malformed":
          return { batchItemFailures: [{ itemIdentifier: "" }] };
        case "error":
          throw new Error("a temporary failure");
        case "text":
          throw "a temporary failure";
        case "exit":
          process.exit(0);
        case "hang":
          await sleep(3_600_000);
      }
    }
    appendFileSync("handled.txt", `${id.S} ${version.N}\n`);
  }
}
