// Usage: node read_feed.cjs PACKAGE URL. Prints "open" for each connection, and each changed key.
const { EventSource } = require(process.argv[2]);

const feed = new EventSource(process.argv[3]);
feed.onopen = () => console.log("open");
feed.addEventListener("position", () => console.log("position"));
feed.onmessage = event => console.log(JSON.parse(event.data).key.text);
