"use strict";
/* The whole cluster, as the node tells it that serves this page. Each part of a turn is a task of
   its own, so that the page stays quick with a hundred nodes. */
const TURN_MS = 1000, HIDDEN_TURN_MS = 5000, PATIENCE_MS = 4000, HOUR_MS = 3600e3, SPAN_MIN_MS = 300e3, RATE_TURNS = 5;
const state = {
  about: null, topology: null, overview: null, tables: [], history: new Map(), seconds: 10, pointed: null,
  totals: [], lastEvent: 0, seenAt: 0, open: new Set(), turns: 0,
};
const pause = () => new Promise(done => setTimeout(done, 0));
const clock = (ms, options = {}) => new Date(ms).toLocaleTimeString("en-GB", options);
const rate = number => number >= 10 || !number ? count(Math.round(number)) : number.toFixed(1);
const some = names => names.length > 4 ? `${names.slice(0, 3).join(", ")} and ${names.length - 3} more` : names.join(", ");

async function turn() {
  const asked = (path, query) => ask(path, { query, patience: PATIENCE_MS });
  try {
    state.about ??= await asked("api/about");
    state.overview = await asked("api/overview");
    if (state.topology?.epoch !== state.overview.topology_epoch) state.topology = await asked("api/topology");
    const isTenth = state.turns++ % 10 === 0;
    if (isTenth) state.tables = await asked("api/tables").catch(() => state.tables);
    state.seenAt = Date.now();
    $("gone").hidden = true;
    document.body.classList.remove("stale");
    const parts = [countRequests, showVerdict, showToDo, showRegions, showMembers, showPartitions, showTables];
    for (const show of parts) { await pause(); await show(); }
    if (isTenth) showHistory(await asked("api/history", { after: Math.max(0, ...state.history.keys()) * 1000 }));
    showRepairs(await asked("api/repairs"));
    showEvents(await asked("api/events", { after: state.lastEvent }));
  } catch (error) {
    const isKnown = error instanceof TypeError || error.answered || error.name === "TimeoutError";
    const why = error.name === "TimeoutError" ? "it does not answer in time" : "it cannot be reached";
    const seen = state.seenAt ? ` What you see is from ${clock(state.seenAt)}.` : "";
    const who = state.about ? `Node ${state.about.node}` : "The node";
    const text = error.answered ? `${who} says: ${error.message}.` : isKnown ? `${who} is gone: ${why}.` : `This page has failed: ${error.message}.`;
    put($("gone"), `${text}${seen}${error.answered ? "" : " Another node has this page, too."}`);
    if (!isKnown) console.error(error);
    $("gone").hidden = false;
    document.body.classList.add("stale");
  }
}
async function live() {
  for (;;) {
    await turn();
    await new Promise(done => setTimeout(done, document.hidden ? HIDDEN_TURN_MS : TURN_MS));
  }
}

/* Requests a second over the last turns, by node and by table. */
function countRequests() {
  const totals = new Map();
  for (const [name, node] of Object.entries(state.overview.nodes)) for (const [table, , refused, unknown, durations] of node.operations || []) {
    const key = `${name}\n${table}`;
    totals.set(key, durations.reduce((sum, answered) => sum + answered, refused + unknown + (totals.get(key) || 0)));
  }
  state.totals.push([state.overview.at_us, totals]);
  if (state.totals.length > RATE_TURNS) state.totals.shift();
  const [since, before] = state.totals[0], seconds = (state.overview.at_us - since) / 1e6;
  state.rates = new Map();
  for (const [key, total] of seconds > 0 ? totals : []) {
    if (!(before.get(key) <= total)) continue;  // The node was away, or has started anew.
    const [node, table] = key.split("\n"), more = (total - before.get(key)) / seconds;
    for (const name of [`node ${node}`, `table ${table}`]) state.rates.set(name, (state.rates.get(name) || 0) + more);
  }
}

const nodeOf = member => state.overview.nodes[member.name] || { answers: false, state: "joins", problems: ["not asked yet"] };
const KINDS = { up: "good", joins: "busy", "catches up": "busy", "has trouble": "warn" };  // All others are bad.
const isIll = node => !["good", "busy"].includes(KINDS[node.state]);

/* Regions of which no node answers may only be cut off. */
const silentRegions = () => new Set(state.overview.regions.filter(region => !region.answering).map(region => region.name));
/* The owners of each partition, in every region that answers. */
function* heardPartitions() {
  const { topology: { partitions }, overview: { regions } } = state, size = partitions.length / (regions.length || 1);
  for (const [at, owners] of partitions.entries()) if (regions[Math.floor(at / size)]?.answering !== 0) yield [at % size, owners];
}
function showRegions() {
  const { regions } = state.overview;
  $("regions-card").hidden = !regions.length;
  fill($("regions"), regions.map(region => [
    ["", region.name + (region.is_home && region.name !== "home" ? " (home)" : ""), ""], ["", `${region.answering} of ${region.nodes}`], ["", region.answering ? count(region.partitions_whole) : ""], ["", region.text, "text"],
  ]));
}
function showVerdict() {
  const { topology, overview, about } = state, { margin } = overview, nodes = Object.entries(overview.nodes);
  const down = nodes.filter(([, node]) => node.state === "no answer").map(([name]) => name);
  const ill = nodes.filter(([, node]) => node.answers && isIll(node)).map(([name]) => name);
  const up = new Set(topology.members.filter(member => nodeOf(member).writable).map(member => member.id));
  const placed = [...heardPartitions()].map(([, owners]) => owners), silent = silentRegions();
  const least = Math.min(...placed.map(owners => owners.filter(owner => up.has(owner)).length));
  const most = Math.max(...placed.map(owners => owners.length));
  const answering = nodes.filter(([, node]) => node.answers).length;  // One that joins may not do so yet.
  let text = answering === 1 ? "The node answers." : `All ${answering} nodes answer.`;
  if (silent.size) text = "";
  else if (down.length) text = `${plural(down.length, "node does", "nodes do")} not answer: ${some(down)}.`;
  else if (ill.length) text = `All nodes answer, but ${some(ill)} ${ill.length === 1 ? "has" : "have"} trouble.`;
  if (least < most) text += ` Every partition has at least ${least} of ${most} owners up.`;
  else if (!margin.lacking && !overview.outages.length) text += ` Every partition has all its ${most} owners.`;
  if (overview.regions_text) text = `${overview.regions_text}. ${text.trim()}`;
  text = [...overview.outages, text.trim()].join(" ").trim();
  put($("verdict"), margin.lacking && !down.length ? `${margin.text} ${text}` : `${text} ${margin.text}`.trim());
  const { joining, leaving, coming, kept, text: moves } = overview.moves;
  put($("moves"), `${moves}.`);
  $("moves").hidden = !(joining.length || leaving.length || coming || kept);
  document.title = `${down.length || ill.length || margin.lacking || overview.outages.length ? "⚠ " : ""}kvorum: ${about.node}`;
  put($("where"), `as node ${about.node} sees it, cluster ${topology.cluster}`);
}

/* What helps, as commands. They name a node that answers, so that they work in any terminal. */
function showToDo() {
  const { topology, overview: { margin } } = state, silent = silentRegions();
  const ill = topology.members.filter(member => isIll(nodeOf(member)) && !silent.has(member.region));
  const well = topology.members.find(member => nodeOf(member).answers), at = well ? ` --nodes ${well.address}` : "";
  const steps = ill.slice(0, 5).map(member => {
    const node = nodeOf(member), { name, address } = member;
    if (!node.answers) return [`${name} does not answer`, node.problems, [
      [`Start it again on ${address.replace(/:\d+$/, "")}${node.command ? "" : ", with its data and options"}:`, node.command || `kvorum serve --name ${name} --data DIR`],
      ["Or, if its data is lost for good:", `kvorum remove ${name} --lost${at}`],
    ]];
    const commands = [["See more:", `kvorum status${at}`]];
    if (node.faults.some(fault => fault.includes("aside"))) commands.push(["Look at what is set aside:", `kvorum aside list${at}`]);
    return [`${name} ${node.writable ? "has trouble" : "takes no writes"}`, node.faults, commands];
  });
  for (const region of silent) steps.push([`${region} does not answer`, ["During a network partition, wait: the regions catch up by themselves afterwards"], [["If it is lost for good:", `kvorum remove --region ${region} --lost${at}`]]]);
  if (margin.lacking && well) {
    const isLocal = topology.members.every(member => /^(127\.|\[::1\]|localhost)/.test(member.address)), secure = location.protocol === "https:" ? " --secure cluster.pem" : "";
    const join = `kvorum serve --name NAME --join ${well.address} --listen ${isLocal ? "127.0.0.1:PORT" : "HOST:7401"} --data DIR${secure}`;
    const commands = isLocal ? [["If kvorum up runs them, in its folder:", `kvorum up --scale ${topology.n}`], ["Or by hand:", join]] : [["On another machine, with its address:", join]];
    steps.push([`Add ${margin.lacking === 1 ? "a node" : plural(margin.lacking, "node")}`, [margin.text], commands]);
  }
  if (ill.length > 5) steps.push([`${plural(ill.length - 5, "more node needs", "more nodes need")} help`, [], [["See all:", `kvorum status${at}`]]]);
  $("to-do-card").hidden = !steps.length;
  steps.forEach(([title, reasons, commands], index) => {
    const signature = JSON.stringify([title, commands]);
    let item = $("to-do").children[index];
    if (item?.dataset.signature !== signature) {
      const made = element("li");
      made.dataset.signature = signature;
      made.append(element("h3", "", title), element("p", "soft small"));
      for (const [text, command] of commands) {
        const row = made.appendChild(element("div", "command"));
        row.append(element("span", "", text), element("code", "", command), button("Copy", event => copy(command, event.target)));
      }
      if (item) item.replaceWith(made); else $("to-do").append(made);
      item = made;
    }
    put(item.children[1], reasons.join("; "));
  });
  while ($("to-do").children.length > steps.length) $("to-do").lastChild.remove();
}
async function copy(text, pressed) {
  try { await navigator.clipboard.writeText(text); } catch {  // Browsers refuse it without TLS, but on this machine.
    getSelection().selectAllChildren(pressed.previousSibling);
    document.execCommand("copy");
  }
  put(pressed, "Copied");
  setTimeout(() => put(pressed, "Copy"), 2000);
}

/* Makes the rows of a table as they are needed, and fills their cells: [name, text, class]. */
function fill(body, rows) {
  while (body.children.length > rows.length) body.lastChild.remove();
  rows.forEach((cells, index) => {
    const row = body.children[index] || body.appendChild(element("tr"));
    cells.forEach(([name, text, className = "number"], at) => {
      let cell = row.children[at];
      if (!cell) {
        cell = row.appendChild(element(at ? "td" : "th"));
        if (name) cell.dataset.name = name;
        if (!at) cell.scope = "row";
      }
      if (cell.className !== className) cell.className = className;
      if (text !== null) put(cell, text);
    });
  });
}

async function showMembers() {
  const { topology, overview, rates } = state, body = $("members");
  const owned = new Map();
  for (const owners of topology.partitions) for (const owner of owners) owned.set(owner, (owned.get(owner) || 0) + 1);
  const most = Math.max(...owned.values());
  const kinds = new Set(topology.members.map(nodeOf).filter(node => node.answers).map(node => `${node.engine}${node.volatile ? " (in memory only)" : ""}, ${node.software}`));
  put($("runs"), kinds.size === 1 ? [...kinds][0] : "");
  while (body.children.length > 2 * topology.members.length) body.lastChild.remove();
  for (const [index, member] of topology.members.entries()) {
    let row = body.children[2 * index];
    if (!row) [row] = addMember(body);
    const node = nodeOf(member), text = node.state, kind = KINDS[text] || "bad", held = owned.get(member.id) || 0;
    const believed = overview.believes[member.name];
    row.dataset.member = member.name;
    put(row.children[0].firstChild, member.name);
    const pill = row.children[1].firstChild;
    pill.className = `pill ${kind}`;
    put(pill, !node.answers && believed?.belief === "dead" ? `${text} for ${duration(believed.for_us / 1e6)}` : text);
    const figures = !node.answers ? Array(5).fill("") : [
      rate(rates.get(`node ${member.name}`) || 0), count(node.records), size(node.used_bytes),
      node.disk_free_bytes ? size(node.disk_free_bytes) : "", node.memory_bytes ? size(node.memory_bytes) : "",
    ];
    figures.forEach((figure, at) => put(row.children[at + 2], figure));
    const [bar, number] = row.children[7].firstChild.children, [whole, behind] = bar.children, lacks = node.answers ? Math.min(node.partitions_behind, held) : held;
    whole.style.width = `${100 * (held - lacks) / most}%`;
    behind.style.width = node.answers ? `${100 * lacks / most}%` : 0;
    put(number, lacks && node.answers ? `${count(held - lacks)} of ${count(held)}` : count(held));
    put(row.children[8], node.answers ? duration(node.uptime_us / 1e6) : "");
    const isOpen = state.open.has(member.name), details = row.nextSibling;
    row.children[0].firstChild.setAttribute("aria-expanded", isOpen);
    details.hidden = !isOpen;
    if (isOpen) put(details.firstChild, detailsOf(member, node, believed, held));
    if (index % 10 === 9) await pause();
  }
}
function addMember(body) {
  const row = body.appendChild(element("tr")), details = body.appendChild(element("tr"));
  const name = row.appendChild(element("th"));
  name.scope = "row";
  name.append(button("", () => {
    const member = row.dataset.member;
    if (!state.open.delete(member)) state.open.add(member);
    showMembers();
  }, "link"));
  row.appendChild(element("td")).append(element("span", "pill"));
  for (const title of ["Requests/s", "Records", "Data", "Disk free", "Memory", "Partitions", "Up for"]) {
    const cell = row.appendChild(element("td", title === "Partitions" ? "" : "number"));
    cell.dataset.name = title;
  }
  const share = row.children[7].appendChild(element("div", "share"));
  share.append(element("div", "bar"), element("span"));
  share.firstChild.append(element("i"), element("i"));
  details.appendChild(element("td", "text soft small wide")).colSpan = 9;
  return [row, details];
}
function detailsOf(member, node, believed, held) {
  const parts = [member.address + (member.zone ? ` in zone ${member.zone}` : ""), ...(state.overview.regions.length ? [`region ${member.region}`] : []), plural(held, "partition")];
  if (node.answers) {
    if (node.partitions_led) parts.push(`leads the atomic tables of ${count(node.partitions_led)}`);
    parts.push(`${node.engine}, ${node.software}`, `start ${node.start_count} of this store`);
    if (node.in_flight) parts.push(`${plural(node.in_flight, "request")} under way`);
    if (node.queued_bytes) parts.push(`${size(node.queued_bytes)} wait for other nodes`);
    if (node.overlay_bytes) parts.push(`${size(node.overlay_bytes)} wait for the engine`);
    if (Math.abs(node.clock_offset_us) >= 1000) parts.push(`clock ${Math.round(node.clock_offset_us / 1000)} ms off`);
    parts.push(...node.problems);
  }
  if (believed) parts.push(`${state.about.node} believes it ${believed.belief}`);
  return parts.join("; ");
}

/* Only partitions that lack an owner, by which one it is. */
function showPartitions() {
  const { topology } = state, down = new Map(topology.members.filter(member => !nodeOf(member).writable).map(member => [member.id, member.name]));
  const groups = new Map();
  for (const [partition, owners] of heardPartitions()) {
    const missing = owners.filter(owner => down.has(owner)).map(owner => down.get(owner)).sort();
    if (!missing.length) continue;
    const group = groups.get(missing.join(", ")) || [owners.length - missing.length, []];
    groups.set(missing.join(", "), group);
    group[1].push(partition);
  }
  const worst = [...groups].sort(([, one], [, other]) => one[0] - other[0] || other[1].length - one[1].length).slice(0, 8);
  $("partitions-card").hidden = !worst.length;
  fill($("partitions"), worst.map(([names, [left, which]]) => [
    ["", names, ""], ["", count(which.length)], ["", String(left), left ? "number" : "number bad"],
    ["", which.slice(0, 12).join(", ") + (which.length > 12 ? " …" : ""), "text soft"],
  ]));
}

const RESOLUTIONS = {
  siblings: "siblings are kept", lww: "the last write wins", set: "sets merge", map: "maps merge", counter: "counters add up",
};
function settingsOf(table) {
  const parts = [`r=${table.r}, w=${table.w}`, RESOLUTIONS[table.resolution] ?? table.resolution];
  if (table.ttl_seconds) parts.push(`values expire after ${duration(table.ttl_seconds)}`);
  if (table.sloppy) parts.push("fallbacks count");
  if (table.limits.requests) parts.push(`at most ${count(table.limits.requests)} requests/s at a node`);
  if (table.limits.bytes) parts.push(`at most ${size(table.limits.bytes)}/s at a node`);
  if (table.conflict) parts.push(`another table has this name: id ${table.id}`);
  return parts.join("; ");
}
function showTables() {
  const { tables, rates } = state, body = $("tables");
  fill(body, tables.map(table => [
    ["", null, ""], ["Requests/s", rate(rates.get(`table ${table.name}`) || 0)],
    ["Records", table.records === null ? "" : `${table.about ? "about " : ""}${count(table.records)}`], ["Size", table.record_bytes ? size(table.record_bytes) : ""],
    ["", settingsOf(table), table.conflict ? "text bad wide" : "text soft wide"],
  ]));
  tables.forEach((table, index) => {
    const name = body.children[index].firstChild, link = name.firstChild || name.appendChild(element("a"));
    put(link, table.name);
    link.href = `browse?table=${encodeURIComponent(table.name)}`;
  });
}

/* The last hour. */
function showHistory(found) {
  for (const sample of found.samples) state.history.set(sample.at_us / 1000, sample);
  for (const at of state.history.keys()) if (at < Date.now() - HOUR_MS - 60e3) state.history.delete(at);
  Object.assign(state, { seconds: found.seconds, without: found.without });
  showTraffic();
}
function showTraffic() {
  const { seconds, history } = state, per = field => sample => sample[field] / seconds, ms = field => sample => sample[field] / 1000;
  const end = Math.max(Date.now() - 20e3, ...history.keys()), latest = history.get(Math.max(...history.keys()));
  const shown = state.pointed ?? latest, begin = shown && shown.at_us / 1000;
  const when = !shown ? "from the first 10 s on" : `${clock(begin)} to ${clock(begin + seconds * 1000)}`;
  for (const text of document.querySelectorAll(".shown-at")) put(text, when + (state.without?.length && shown ? `, without ${some(state.without)}` : ""));
  state.span = Math.min(HOUR_MS, Math.max(SPAN_MIN_MS, end - Math.min(...history.keys())));
  for (const axis of document.querySelectorAll(".axis")) [state.span, state.span / 2, 0].forEach((ago, at) => put(axis.children[at], clock(end - ago, { hour: "2-digit", minute: "2-digit" })));
  draw("rates", "rate-chart", end, shown, rate, [["get", "gets", per("gets")], ["put", "puts", per("puts")], ["delete", "deletes", per("deletes")], ["bad", "failed", per("failed")]]);
  const time = value => !value ? "–" : value < 10 ? `${value.toFixed(1)} ms` : value < 1000 ? `${Math.round(value)} ms` : `${(value / 1000).toFixed(1)} s`;
  draw("latencies", "latency-chart", end, shown, time, [["soft", "half of all within", ms("median_us")], ["get", "99 % within", ms("p99_us")]]);
}
function draw(figures, chart, end, shown, text, series) {
  const samples = [...state.history].sort(([one], [other]) => one - other), all = samples.flatMap(([, sample]) => series.map(([, , of]) => of(sample)));
  const top = all.reduce((one, other) => Math.max(one, other), 0) || 1, step = state.seconds * 1000, svg = $(chart), x = at => 360 - (end - at) * 360 / state.span;
  series.forEach(([className, name, of], index) => {
    let path = svg.children[index], figure = $(figures).children[index];
    if (!path) {
      path = svg.appendChild(document.createElementNS("http://www.w3.org/2000/svg", "path"));
      path.setAttribute("class", className);
      figure = $(figures).appendChild(element("div", className));
      figure.append(element("dt", "", name), element("dd"));
    }
    let last = 0;
    path.setAttribute("d", samples.map(([at, sample]) => {
      const point = `${x(at).toFixed(1)} ${(98 - 92 * of(sample) / top).toFixed(1)}`, goesOn = at - last <= 2 * step;
      last = at;
      return goesOn ? `L${point}` : `M${point}h.01`;
    }).join(""));
    put(figure.lastChild, shown ? text(of(shown)) : "–");
    const isIdle = className === "bad" && !samples.some(([, sample]) => of(sample));
    figure.hidden = isIdle;
    path.style.display = isIdle ? "none" : "";
  });
  const highest = $(figures).children[series.length] || $(figures).appendChild(element("div", "soft"));
  if (!highest.children.length) highest.append(element("dt", "", "top of the chart"), element("dd"));
  put(highest.lastChild, samples.length ? text(top) : "–");
  svg.onpointermove = event => {
    const box = svg.getBoundingClientRect(), at = end - state.span * (1 - (event.clientX - box.left) / box.width);
    state.pointed = samples.reduce((best, [, sample]) => Math.abs(sample.at_us / 1000 - at) < Math.abs((best?.at_us ?? 0) / 1000 - at) ? sample : best, null);
    showTraffic();
  };
  svg.onpointerleave = () => { state.pointed = null; showTraffic(); };
}

/* Repairs: what waits, and what was done; nothing of what never happened. */
const WORK = {
  hints_taken: "writes kept for nodes that were away", hints_handed: "of them, given to their owners",
  hints_refused: "writes not kept for want of room", read_repairs: "copies mended by reads", exchange_sent: "records sent to copies that lacked them",
  reaped_records: "deleted and expired records removed", quarantined: "damaged records found", records_set_aside: "outdated records set aside",
};
function showRepairs(repairs) {
  $("owed-table").hidden = !repairs.owed.length;
  fill($("owed"), repairs.owed.map(one => [["", one.keeper, ""], ["", one.owner, ""], ["", count(one.hints)], ["", size(one.bytes)], ["", duration(one.oldest_us / 1e6)]]));
  const waits = whatWaits(repairs);
  fill($("work"), Object.entries(WORK).flatMap(([counter, meaning]) => {
    const total = Object.values(repairs.work).reduce((sum, counters) => sum + (counters[counter] || 0), 0);
    return total ? [[["", meaning, "text"], ["", count(total)]]] : [];
  }));
  $("waits").replaceChildren(...waits.map(text => element("li", "", text)));
  put($("repairs-summary"), repairs.hints ? `${plural(repairs.hints, "write waits", "writes wait")} for absent nodes` : waits.length ? "" : "nothing waits");
}
function whatWaits(repairs) {
  const texts = repairs.owed_left_out ? [`${plural(repairs.owed_left_out, "more pair keeps", "more pairs keep")} writes than are shown.`] : [];
  for (const [name, node] of Object.entries(repairs.to_do)) {
    const parts = [];
    if (node.partitions_not_ready) parts.push(`serves nothing yet of ${plural(node.partitions_not_ready, "partition")}`);
    if (node.partitions_behind) parts.push(`catches up in ${plural(node.partitions_behind, "partition")}`);
    if (node.leaves_stale) parts.push(`counts its records anew, ${100 - Math.ceil(node.leaves_stale / 655.36)} % done`);
    if (node.records_aside) parts.push(`has set ${plural(node.records_aside, "record")} aside`);
    if (parts.length) texts.push(`${name} ${parts.join(", ")}.`);
  }
  const pairs = repairs.differ.map(one => `${one.node} and ${one.peer}`), more = repairs.differ_left_out;
  if (pairs.length) texts.push(`Copies differ between ${some(pairs)}${more ? ` and ${more} more` : ""}; this is being mended.`);
  return texts;
}
function showEvents(fresh) {
  const names = new Map(state.topology.members.map(member => [member.id, member.name]));
  for (const event of fresh.slice(-200)) {
    const item = element("li"), detail = Object.entries(event.detail).map(([key, value]) => `${key.replaceAll("_", " ")} ${key === "member" ? names.get(value) ?? value : value}`);
    item.append(element("span", "soft", clock(event.at_us / 1000)), element("span", event.warning ? "warn" : "", event.name.replaceAll("_", " ")), element("span", "soft", detail.join(", ")));
    $("events").prepend(item);
    state.lastEvent = event.number;
  }
  while ($("events").children.length > 200) $("events").lastChild.remove();
  put($("events-summary"), $("events").children.length ? `of node ${state.about.node}, the newest first` : "none yet");
}
live();
