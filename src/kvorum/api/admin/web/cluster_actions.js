"use strict";
/* The section "What to do": a suggested action for each problem, with commands to copy.

   An action is { title, explanation, commands }, and each command is [description, command line]. */

const NODE_ACTIONS_MAX = 5;

function suggestedActions() {
  const { members } = state.topology;
  const regions = unreachableRegions();
  const troubled = members.filter(member =>
    needsAttention(statusOf(member)) && !regions.has(member.region) && !isOnlyCutOff(member));
  const states = new Set(troubled.map(member => statusOf(member).state));
  // A machine is represented by its most urgent node.
  troubled.sort((first, second) => urgency(statusOf(second)) - urgency(statusOf(first)));
  const affected = [...states].flatMap(nodeState => inState(troubled, nodeState));
  affected.sort((first, second) => urgency(statusOf(second.member)) - urgency(statusOf(first.member)));
  // Commands name a node that responds, so that they work without any configuration.
  const contact = members.find(member => statusOf(member).answers);
  const nodesFlag = contact ? ` --nodes ${contact.address}` : "";

  const actions = [...regions].map(region => unreachableRegionAction(region, nodesFlag));
  actions.push(...disconnectedRegionPairs().map(pair => networkPartitionAction(pair, nodesFlag)));
  actions.push(...state.overview.network_partitions.map(title => ({
    title,
    explanation: "Check the network and the firewalls between them. They catch up automatically afterwards.",
    commands: [["Show each node's view of the others:", `kvorum status --members${nodesFlag}`]],
  })));
  actions.push(...affected.slice(0, NODE_ACTIONS_MAX).map(item => nodeAction(item, nodesFlag)));
  if (affected.length > NODE_ACTIONS_MAX) {
    actions.push({
      title: `${plural(affected.length - NODE_ACTIONS_MAX, "more node needs", "more nodes need")} attention`,
      explanation: "",
      commands: [["List all nodes and their problems:", `kvorum status${nodesFlag}`]],
    });
  }
  if (state.overview.margin.lacking && contact) actions.push(addNodesAction(contact));
  if (state.overview.crowded_partitions) {
    actions.push({
      title: "Spread the replicas over the machines",
      explanation: "The loss of one machine can otherwise lose acknowledged writes or make keys unavailable.",
      commands: [["Move the replicas apart, in the background:", `kvorum spread${nodesFlag}`]],
    });
  } else if (state.overview.partitions_sharing_machine && !state.overview.moves.coming) {
    actions.push({
      title: "Add a machine",
      explanation: `It takes ${state.topology.n} machines to keep the replicas of a partition apart.`,
      commands: [["Show what the loss of a machine would mean:", `kvorum status${nodesFlag}`]],
    });
  }
  return actions;
}

/* Causes come before symptoms. A node that is down or refuses writes makes healthy nodes report
   faults too, such as undelivered hints. */
function urgency(node) {
  if (NODE_STATES[node.state].severity === "bad") return 2;
  return node.rollback_detected || node.records_aside || node.counters.quarantined ? 1 : 0;
}

function nodeAction({ noun, name, member }, nodesFlag) {
  const node = statusOf(member);
  const title = `${noun} ${name} is ${NODE_STATES[node.state].label}`;
  if (node.answers) {
    const commands = [["Show the details:", `kvorum status${nodesFlag}`]];
    if (node.records_aside) {
      commands.push(["List the stale records that were set aside:", `kvorum aside list${nodesFlag}`]);
    }
    return { title, explanation: node.faults.join("; "), commands };
  }
  const host = member.address.replace(/:\d+$/, "");
  const hasOwnService = member.machine !== name && node.command?.includes(`--name ${name} `);
  if (noun === "Node" && sharesMachine(member) && !hasOwnService) {
    // Its parent process restarts it, so the node either hangs or cannot start.
    const explanation = `${withPeriod(node.problems.join("; "))} Look for ${name} in the log of its service on ${host}.`;
    return { title, explanation, commands: [["Show the details:", `kvorum status${nodesFlag}`]] };
  }
  const restart = node.command
    ? [`Restart it on ${host}:`, node.command]
    : [`Restart it on ${host}, with its data directory and options:`, `kvorum serve --name ${name} --data DIR`];
  // The command refuses a name that belongs to both a machine and one of its nodes.
  const isNodeName = text => state.topology.members.some(other => other.name === text);
  const target = noun === "Node" ? name : [name, host.replace(/^\[|\]$/g, ""), `'${host}:*'`].find(text => !isNodeName(text));
  const remove = [
    `If it cannot be restarted, force-remove it. Data stored only on ${name} will be lost:`,
    `kvorum remove ${target} --lost${nodesFlag}`,
  ];
  return { title, explanation: node.problems.join("; "), commands: [restart, remove] };
}

/* This offers no command that declares the region lost. That step cannot be undone, and the page
   cannot tell a lost region from a network partition. */
function unreachableRegionAction(region, nodesFlag) {
  return {
    title: `Region ${region} is unreachable`,
    explanation:
      "Check the region's nodes and the network between the regions. After a network partition, the regions " +
      "catch up automatically. If the region is permanently lost, see 'Regions and failover' in the manual.",
    commands: [["Show the state of all regions:", `kvorum status${nodesFlag}`]],
  };
}

function networkPartitionAction(pair, nodesFlag) {
  return {
    title: `Regions ${pair} cannot reach each other`,
    explanation: "Check the network between these regions. They catch up automatically when it is repaired.",
    commands: [["Show the state of all regions:", `kvorum status${nodesFlag}`]],
  };
}

function addNodesAction(contact) {
  const { members, n } = state.topology;
  const { lacking } = state.overview.margin;
  const isLocal = members.every(member => /^(127\.|\[::1\]|localhost)/.test(member.address));
  const listen = isLocal ? "127.0.0.1:PORT" : "HOST:7401";
  const secure = location.protocol === "https:" ? " --secure cluster.pem" : "";
  const region = hasRegions() ? " --region REGION" : "";
  const join = `kvorum serve --name NAME --join ${contact.address}${region} --listen ${listen} --data DIR${secure}`;
  const commands = isLocal
    ? [
      ["If you started the cluster with kvorum up, run this in the same directory:", `kvorum up --scale ${n}`],
      ["Otherwise, start a node yourself:", join],
    ]
    : [["Start a node on another machine:", join]];
  return { title: `Add ${lacking === 1 ? "a node" : plural(lacking, "node")}`, explanation: "", commands };
}

function renderActions() {
  const actions = suggestedActions();
  const list = $("actions");
  $("actions-card").hidden = !actions.length;
  while (list.children.length > actions.length) list.lastChild.remove();
  actions.forEach((action, index) => {
    // An item is rebuilt only when its commands change, so that the user can select and copy them.
    const signature = JSON.stringify([action.title, action.commands]);
    let item = list.children[index];
    if (item?.dataset.signature !== signature) {
      const replacement = createActionItem(action);
      replacement.dataset.signature = signature;
      if (item) item.replaceWith(replacement);
      else list.append(replacement);
      item = replacement;
    }
    setText(item.querySelector("p"), action.explanation);
  });
}

function createActionItem({ title, commands }) {
  const item = element("li");
  item.append(element("h3", "", title), element("p", "soft"));
  for (const [description, command] of commands) {
    const code = element("code", "", command);
    const row = item.appendChild(element("div", "command"));
    row.append(element("span", "", description), code, button("Copy", event => copyCommand(code, event.target)));
  }
  return item;
}

async function copyCommand(code, copyButton) {
  let isCopied = true;
  try {
    await navigator.clipboard.writeText(code.textContent);
  } catch {
    // Browsers offer the clipboard API only over HTTPS and on localhost.
    getSelection().selectAllChildren(code);
    isCopied = document.execCommand("copy");
  }
  // After a failure the command stays selected, so that the user can copy it with the keyboard.
  setText(copyButton, isCopied ? "Copied" : "Copy failed");
  if (isCopied) setTimeout(() => setText(copyButton, "Copy"), 2000);
}
