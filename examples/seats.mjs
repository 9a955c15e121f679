// Reserves a seat with conditional writes, and waits for the next change of that seat.
// Start a cluster with "kvorum up", and run "node seats.mjs http://127.0.0.1:7481".
// The program prints `404 204 412 conflict`, and then `cleo`.

const table = `${process.argv[2]}/tables/seats`;
await fetch(table, { method: "PUT", headers: { "Content-Type": "application/json" }, body: '{"resolution": "atomic"}' });
const seat = `${table}/keys/${encodeURIComponent("row 12/A")}`;
const ifMatch = response => ({ "If-Match": response.headers.get("ETag") });

const free = await fetch(seat);
const ann = await fetch(seat, { method: "PUT", headers: ifMatch(free), body: "ann" });
const ben = await fetch(seat, { method: "PUT", headers: ifMatch(free), body: "ben" });
console.log(free.status, ann.status, ben.status, (await ben.json()).code);

// Wait for the next change, while Ann passes the seat on.
const next = fetch(`${seat}?wait=60`, { headers: { "If-None-Match": ann.headers.get("ETag") } });
await fetch(seat, { method: "PUT", headers: ifMatch(ann), body: "cleo" });
console.log(await (await next).text());
