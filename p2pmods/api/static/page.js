// The node's page. It only reads: whatever changes the node is a command to type.
// All text from outside goes through `show`, and into text nodes.

const API = "/-/api/v1/";
const KEY = "p2pmods-key"; // in the tab's session storage
const LINK = /^#[\w-]{32}$/; // what `p2pmods open` puts after the address
const RING = 9; // machines around this one in the drawing
const ROWS = 8; // transfers, commands, alarms and new modules that are listed
const BUSY = 1000; // milliseconds between two looks while something moves
const QUIET = 2000; // while nothing does
const SLOW = 15000; // between two looks at what the node has to count
const MOVING = 3000; // the same while something moves, so that what is held agrees with what came
const SHARE = 20; // all this takes at most one part in so many of the node's time
const NOW = 6000; // milliseconds for which a transfer that is over was "just now"

const $ = (id) => document.getElementById(id);
const pause = (time) => new Promise((done) => setTimeout(done, time));

// Text

/** Control characters, and those that turn the direction of writing, are shown and not obeyed. */
function show(text) {
  const code = (c) => `\\u{${c.codePointAt(0).toString(16)}}`;
  return String(text)
    .slice(0, 1000)
    .replace(/[\p{C}\p{Zl}\p{Zp}]/gu, code);
}

/** An element: `tag.class`, then children. Strings become text, a plain object has attributes, null is left out. */
function el(name, ...children) {
  const [tag, ...classes] = name.split(".");
  const made = document.createElement(tag);
  made.classList.add(...classes.filter(Boolean));
  for (const child of children.flat()) {
    if (child instanceof Node) made.append(child);
    else if (child && typeof child === "object") {
      for (const [key, value] of Object.entries(child)) made.setAttribute(key, show(value));
    } else if (child != null && child !== false) made.append(show(child));
  }
  return made;
}

/** Fill an element anew, but only when its data have changed: a reader's place and selection stay. */
const filled = new Map();
function fill(id, data, make) {
  const text = JSON.stringify(data);
  if (filled.get(id) === text) return;
  filled.set(id, text);
  $(id).replaceChildren(...[make(data)].flat());
}

const count = (number, one, many = `${one}s`) => `${number.toLocaleString("en")} ${number === 1 ? one : many}`;

function size(bytes) {
  if (bytes < 1000) return `${Math.round(bytes)} B`;
  let unit = -1;
  for (; bytes >= 999.5 && unit < 3; unit++) bytes /= 1000;
  return `${bytes < 9.95 ? bytes.toFixed(1) : Math.round(bytes)} ${["kB", "MB", "GB", "TB"][unit]}`;
}

function duration(seconds) {
  if (seconds < 60) return "seconds";
  if (seconds < 3600) return count(Math.floor(seconds / 60), "minute");
  return seconds < 86400 ? count(Math.floor(seconds / 3600), "hour") : count(Math.floor(seconds / 86400), "day");
}

/** The name of a failed request as `go` would write it: without `.info`, and without the path of the version list. */
const requested = (name) => name.replace(/\.info$/, "").replace(/\/@v\/list$/, " (version list)");

const ago = (at) => `${duration(Date.now() / 1000 - at)} ago`;

/** `p2pmods COMMAND`, with what selects this node in a shell. */
function hint(command) {
  const [before, after] = live.hints;
  const [own, ...others] = command.split(" -- ");
  return [`${before}p2pmods ${own}${after}`, ...others].join(" -- ");
}

/** A command to type or copy, and what it does. */
function command(text, effect) {
  const copy = el("button", { type: "button", "aria-label": `Copy ${text}` }, "Copy");
  copy.onclick = async () => {
    await navigator.clipboard.writeText(text);
    copy.textContent = "Copied";
    copy.removeAttribute("aria-label");
  };
  return el("span.command", el("code", text), navigator.clipboard ? copy : null, effect ? el("small", effect) : null);
}

/** An argument for a shell, or null when it has characters that nobody should paste. */
function quoted(text) {
  if (show(text) !== text) return null;
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

// The node

class Locked extends Error {}
class Silent extends Error {}

async function ask(path, options) {
  const answer = await fetch(API + path, options).catch(() => {
    throw new Silent("The node is not responding. The dashboard will reconnect automatically.");
  });
  if (answer.status === 401) throw new Locked();
  if (answer.status === 404) return null;
  if (!answer.ok) throw new Error(await answer.text());
  return answer.json();
}

const get = (path) => ask(path, { headers: { Authorization: `Bearer ${sessionStorage.getItem(KEY)}` } });

/** Change the link's token, which is good for that once, into this tab's key. */
async function redeem() {
  const link = location.hash.slice(1);
  history.replaceState(null, "", "/");
  sessionStorage.removeItem(KEY);
  try {
    sessionStorage.setItem(KEY, (await ask("keys", { method: "POST", body: JSON.stringify({ link }) })).key);
  } catch (error) {
    lock(
      error instanceof Locked ? "This link has expired or was already used. Each link works once." : error.message,
    );
  }
}

function lock(reason) {
  sessionStorage.removeItem(KEY);
  $("reason").textContent = show(reason);
  $("state").textContent = $("notice").textContent = "";
  $("door").hidden = false;
  $("node").hidden = true;
}

/** Run `work`; without a valid key show the door, and say what went wrong otherwise. */
const guarded = (work) => async () => {
  try {
    await work();
  } catch (error) {
    if (error instanceof Locked) lock("This tab was signed out because the node restarted.");
    else $("notice").textContent = show(error.message);
  }
};

// What is known

let live = null; // the last answers
let status = null;
let amounts = null; // bytes so far `from` and `to` each machine, and from `outside`; null after a pause
let measured = 0; // when
let rates = new Map(); // the same, a second
const names = new Map(); // of machines

const rate = (name) => rates.get(name) ?? 0;
const nameOf = (node) => names.get(node) ?? node.slice(0, 8);
const isHere = (peer) => ["alive", "suspect", "leaf", "linked"].includes(peer.state);

function measure() {
  const [before, seconds] = [amounts, (performance.now() - measured) / 1000];
  measured = performance.now();
  amounts = new Map([["outside", live.upstream.received]]);
  for (const peer of live.peers) {
    if (peer.name) names.set(peer.node_id, peer.name);
    amounts.set(`from ${peer.node_id}`, peer.received.bytes).set(`to ${peer.node_id}`, peer.given.bytes);
  }
  const last = rates;
  rates = new Map();
  for (const [name, bytes] of amounts) {
    const now = before?.has(name) ? (bytes - before.get(name)) / seconds : 0;
    if (now > 0) rates.set(name, (now + (last.get(name) ?? now)) / 2);
  }
}

// The first look

function drawState() {
  const { mesh, upstream } = live;
  const outside = { online: "upstream reachable", offline: "upstream unreachable", off: "upstream disabled" };
  const isUntried = upstream.state === "online" && !upstream.asked;
  const notes = [isUntried ? "upstream not contacted yet" : outside[upstream.state]];
  if (mesh.state === "off") notes.push(`peer sharing off: ${(mesh.problem ?? "").split("\nhint: ")[0]}`);
  else if (mesh.state === "paused") notes.push("uploads paused");
  else if (mesh.reluctance) notes.push(`uploads suspended: ${mesh.reluctance}`);
  if (status.health.captive) notes.push("captive portal detected");
  if (status.trouble) notes.push(status.trouble);
  $("state").textContent = show(notes.join(" · "));
  $("name").textContent = show(status.name ?? status.node_id.slice(0, 8));
  document.title = `${status.alarms.length ? "(!) " : ""}${$("name").textContent} · p2pmods`;
}

function drawHeadline() {
  const split = ({ peer, upstream, vcs }) => [peer.bytes, upstream.bytes + vcs.bytes];
  let [room, outside] = split(live.traffic);
  let [gave, takers] = [live.given.bytes, count(live.given.machines, "peer")];
  const isOfNow = room + outside + gave > 0;
  if (!isOfNow) [room, outside, gave, takers] = [...split(status.traffic), status.given.bytes, "peers"];
  const texts = [room && size(room), outside && size(outside), gave && `${size(gave)} to ${takers}`];
  fill("headline", texts, ([near, far, given]) => {
    const gives = given ? [el("span.line", el("span.in", `Uploaded ${given}`), ".")] : [];
    if (!near && !far) return given ? gives : ["Ready for the first build."];
    if (!near) return ["Downloaded ", el("span.out", `${far} from upstream`), ", nothing from peers yet.", ...gives];
    const rest = far ? [", ", el("span.out", `${far} from upstream`), "."] : [", nothing from upstream."];
    return ["Downloaded ", el("span.in", `${near} from peers`), ...rest, ...gives];
  });
  $("share").hidden = !(room + outside);
  [...$("share").children].forEach((bar, i) => {
    bar.style.flexGrow = [room, outside][i];
    bar.hidden = ![room, outside][i];
  });
  const others = live.peers.filter(isHere).length;
  const here = others ? `${count(others, "peer")} ${others === 1 ? "is" : "are"} online.` : "No peers are online.";
  const since = isOfNow
    ? `The node started ${duration(status.uptime_s)} ago.`
    : "Nothing has been downloaded or uploaded since the node started.";
  $("lead").textContent = `${since} ${here}`;
}

/** This machine in the middle, others around it, and a line for whatever flows. On a phone the same list is a grid. */
function drawRoom() {
  const speed = (peer) => rate(`from ${peer.node_id}`) + rate(`to ${peer.node_id}`);
  const total = (peer) => peer.given.bytes + peer.received.bytes;
  const here = live.peers.filter(isHere).sort((a, b) => speed(b) - speed(a) || total(b) - total(a));
  const around = here.slice(0, RING).map((peer) => {
    const [into, from] = [rate(`from ${peer.node_id}`), rate(`to ${peer.node_id}`)];
    const text = into || from ? (into >= from ? `sending ${size(into)}/s` : `receiving ${size(from)}/s`) : "";
    return { name: nameOf(peer.node_id), kind: text ? "busy" : "", text, into, from };
  });
  around.sort((a, b) => a.name.localeCompare(b.name));
  const into = rate("outside");
  around.unshift({ name: "upstream", kind: "out", text: into ? `sending ${size(into)}/s` : "", into, from: 0 });

  const isSmall = around.length < 3;
  const middle = { x: around.length === 1 ? 35 : 50, y: isSmall ? 40 : 50 }; // per cent
  around.forEach((one, i) => {
    const angle = (i / around.length) * 2 * Math.PI - (isSmall ? 0 : 0.95);
    one.x = middle.x + (isSmall ? 30 : 40) * Math.cos(angle);
    one.y = middle.y + 34 * Math.sin(angle);
    one.side = one.y < middle.y - 1 ? ".above" : "";
  });
  const more = here.length - RING;
  const text = more > 0 ? `${count(more, "more peer")} online` : status.name ? "this machine" : "";
  $("room").classList.toggle("few", isSmall);
  fill("machines", [{ ...middle, name: status.name ?? "this machine", kind: "me", text }, ...around], (all) =>
    all.map(machine),
  );
  fill("flows", around, (all) => all.flatMap((one) => flows(middle, one)));
}

function machine({ name, kind, text, x, y, side = "" }) {
  const item = el(`li.${kind}${side}`, { title: name }, el("div", el("span", name), text ? el("small", text) : null));
  item.style.left = `${x}%`;
  item.style.top = `${y}%`;
  return item;
}

function flows(middle, { x, y, kind, into, from }) {
  const bend = into && from ? 0.15 : 0; // two lines between the same machines
  const line = (a, b, look, speed) => {
    const path = document.createElementNS("http://www.w3.org/2000/svg", "path");
    const [side, up] = [(a.y - b.y) * bend, (b.x - a.x) * bend];
    path.setAttribute("d", `M${a.x} ${a.y}Q${(a.x + b.x) / 2 + side} ${(a.y + b.y) / 2 + up} ${b.x} ${b.y}`);
    path.setAttribute("class", look);
    path.setAttribute("stroke-width", speed ? Math.min(8, 2 + 1.6 * Math.log10(1 + speed / 1e4)) : 1);
    return path;
  };
  if (!into && !from) return [line(middle, { x, y }, "still", 0)];
  const lines = into ? [line({ x, y }, middle, kind, into)] : [];
  return from ? [...lines, line(middle, { x, y }, kind, from)] : lines;
}

const transfers = new Map(); // by who gives or gets: [what, when, speed, colour]

function drawTransfers() {
  for (const move of transfers.values()) move[2] = 0;
  const add = (who, what, speed, colour) => {
    if (speed) transfers.set(who, [what ?? "metadata", measured, speed, colour]);
    else if (what && !transfers.has(who)) transfers.set(who, [what, null, 0, colour]); // before this page was opened
  };
  for (const { node_id: node, receiving, giving } of live.peers) {
    add(`from ${nameOf(node)}`, receiving, rate(`from ${node}`), "in");
    add(`to ${nameOf(node)}`, giving, rate(`to ${node}`), "in");
  }
  const [first, ...others] = live.upstream.fetching;
  add("from upstream", others.length ? `${first} and ${others.length} more` : first, rate("outside"), "out");
  const when = (at) => {
    if (at === null) return "earlier";
    return measured - at > NOW ? `${duration((measured - at) / 1000)} ago` : "just now";
  };
  const fastest = new Set([...transfers.values()].sort((a, b) => b[2] - a[2] || b[1] - a[1]).slice(0, ROWS));
  const rows = [...transfers].filter(([, move]) => fastest.has(move)); // in the order in which they began
  rows.sort(([, a], [, b]) => !a[2] - !b[2] || (a[2] ? 0 : b[1] - a[1])); // then those that are over, the last one first
  const data = rows.map(([who, [what, at, speed, colour]]) => [
    what,
    who,
    speed ? `${size(speed)}/s` : when(at),
    colour,
  ]);
  const isAlone = live.mesh.state !== "off" && !live.peers.some(isHere);
  const none = isAlone ? "Other machines on your LAN appear here when they run p2pmods." : "No recent transfers.";
  fill("transfers", data.length ? data : none, () =>
    data.length
      ? data.map(([what, who, speed, colour]) =>
          el("li", el("code", what), el("span.now", el(`span.${colour}`, who), ` ${speed}`)),
        )
      : el("li.soft", none),
  );
}

function commandRow({ at, command: name, count: times, directory, zips, go_mods, givers, missing, ...rest }) {
  const when = new Date(at * 1000).toLocaleString("en-GB", { weekday: "short", hour: "2-digit", minute: "2-digit" });
  const [files, noun] = zips.count || !go_mods.count ? [zips, "module"] : [go_mods, "go.mod file"];
  const from = (...kinds) => kinds.reduce((sum, kind) => sum + (files.sources[kind] ?? 0), 0);
  const isTeam = givers.colleagues + givers.strangers === givers.teammates;
  const who = count(files.peers, isTeam ? "teammate" : "peer");
  const origins = [
    ["in", from("peer"), who],
    ["soft", from("store", "module-cache"), "the cache"],
    ["out", from("upstream"), "upstream"],
    ["out", from("vcs"), "version control"],
  ].filter(([, number]) => number);
  const parts = origins.flatMap(([color, number, whom], i) =>
    origins.length === 1
      ? [" ", el(`span.${color}`, `from ${whom}`)]
      : [i ? ", " : ": ", el(`span.${color}`, `${number} from ${whom}`)],
  );
  const time = rest.running ? "running" : `waited ${rest.waited_s.toFixed(1)} s`;
  const failure = ({ name: file, reason }) =>
    reason.startsWith(requested(file).replace(/\.(mod|zip)$/, ""))
      ? reason
      : `failed to get ${requested(file)}: ${reason}`;
  return el(
    "li",
    el("span", el("code", name), times > 1 && el("small", ` ${count(times, "command")}`)),
    el("span.now", count(files.count, noun), parts, ` · ${time}`),
    el("small.wide", `${when} · ${directory}`),
    missing.slice(0, 1).map((one) => el("span.wide.bad", failure(one))),
  );
}

function drawProjects({ projects }) {
  fill("projects", projects, () => {
    if (!projects.length)
      return el(
        "li",
        el("span.soft.wide", "No projects yet. To add one, run this in its directory:"),
        el("span.wide", command(hint("run -- go build ./..."))),
      );
    return projects.map(({ directory, modules, missing }) => {
      const path = missing ? quoted(directory) : null;
      return el(
        "li",
        el("span", el(missing ? "b.out" : "b.in", missing ? "? " : "✓ "), el("b", directory.split(/[\\/]/).pop())),
        el(
          "span.now",
          missing ? `may not build offline: ${count(missing, "file")} missing` : `ready, ${count(modules, "module")}`,
        ),
        el("small.wide", directory),
        path ? el("span.wide", command(hint(`get ${path}`))) : null,
      );
    });
  });
}

function drawHere() {
  const { held, sumdb, mesh, peer, today } = status;
  const { module_cache: cached, unproven } = held;
  const rows = [
    ["Cache", `${count(held.zips, "module")}, ${size(held.bytes)}${held.limit ? ` of ${size(held.limit)}` : ""}`],
  ];
  if (cached?.zips) rows.push(["Go's module cache", `${count(cached.zips, "more module")}, ${size(cached.bytes)}`]);
  const saved = today.peer.bytes + today.store.bytes + today["module-cache"].bytes;
  const byPeers = size(today.peer.bytes) === size(saved) ? "" : ` (${size(today.peer.bytes)} from peers)`;
  if (saved) rows.push(["Saved today", `${size(saved)} of upstream traffic${byPeers}`]);
  if (sumdb.state === "off") rows.push(["Checksums", "disabled"]);
  else if (sumdb.state === "frozen")
    rows.push(["Checksums", `${sumdb.name} is frozen because it signed conflicting trees`]);
  else if (unproven != null)
    rows.push(["Checksums", unproven ? `${count(unproven, "file")} not verified yet` : "all public modules verified"]);
  if (mesh.state !== "off") rows.push(["Swarm", peer ? `${mesh.swarm}, listening on ${peer}` : mesh.swarm]);
  fill("here", rows, () => rows.flatMap(([name, text]) => [el("dt", name), el("dd", text)]));
}

/** What `p2pmods share` offers, while it runs. */
function drawGuests() {
  const { share } = status;
  $("guests").parentElement.hidden = !share;
  if (!share) return;
  const bytes = share.clients.reduce((sum, client) => sum + client.bytes, 0);
  const taken = bytes
    ? `${count(share.clients.length, "machine")} downloaded ${size(bytes)}.`
    : "No downloads yet.";
  const prompt = "Run this on the other machine:";
  fill("guests", [share.line, taken], ([line]) => [el("p", prompt), command(line), el("p.soft", taken)]);
}

async function drawAlarms() {
  const alarms = status.alarms.length ? (await get("alarms")).alarms : [];
  $("alarms").hidden = !alarms.length;
  $("alarms-title").textContent = `${count(alarms.length, "alarm needs", "alarms need")} your attention`;
  fill("alarm-list", alarms.slice(-ROWS).reverse(), (newest) =>
    newest.map(({ what, advice, since, short }) =>
      el(
        "li",
        el("p", el("b", what), ` (${ago(since)})`),
        el("p", `What to do: ${advice}.`),
        command(hint(`alarms show ${short}`), "Show the details"),
        command(hint(`alarms clear ${short}`), "Clear the alarm after you have reviewed it"),
      ),
    ),
  );
}

// A module

const KINDS = { peer: "peer", vcs: "version control", "module-cache": "Go's module cache", store: "cache" };
const kindOf = ({ kind }) => KINDS[kind] ?? kind;
const source = (one) => `${one.kind === "peer" ? nameOf(one.id) : `${kindOf(one)} ${one.id}`}, ${ago(one.at)}`;

const MARKS = {
  removed: "blocked by you",
  poisoned: "quarantined (checksum conflict)",
  malware: "withdrawn by the upstream as malware",
  blocked: "blocked by the upstream",
};

const PROOFS = {
  sumdb: ({ database, record }) => `verified by ${database} (record ${record.toLocaleString("en")})`,
  pin: ({ origin }) => `matches ${origin}`,
  signed: ({ signers }) => `signed by ${signers.map(nameOf).join(", ")}`,
  published: ({ publisher }) => `published on this node by ${publisher}`,
};

function why({ files, pinned, refused, marks, cooldown }) {
  const rows = [];
  for (const { name, size: bytes, source: from, evidence, h1 } of files) {
    const proofs = evidence.map((one) => PROOFS[one.kind]?.(one)).filter(Boolean);
    rows.push([name, `${size(bytes)} from ${source(from)}`]);
    rows.push(["", proofs.join("; ") || (name === "info" ? ".info files have no checksum" : "not verified yet")]);
    if (h1) rows.push(["", el("code", h1)]);
  }
  for (const { name, h1 } of pinned) rows.push([name, `served only to builds whose go.sum lists ${h1}`]);
  for (const one of refused) rows.push(["rejected", `${one.name} from ${source(one.source)}: ${one.reason}`]);
  if (cooldown) rows.push(["cooldown", `hidden from version lists until ${cooldown.until}`]);
  for (const { state, at, reason } of marks) rows.push([MARKS[state] ?? state, [ago(at), reason].filter(Boolean).join(": ")]);
  return el(
    "dl",
    rows.flatMap(([term, text]) => [el("dt", term), el("dd", text)]),
  );
}

function moduleRow({ module, version, bytes, proven, zip }) {
  const facts = zip == null ? "" : `${size(bytes)} · ${zip ? (proven ? "verified" : "unverified") : "go.mod only"}`;
  const row = el("details", el("summary", el("code", `${module}@${version}`), el("small", facts)));
  const load = async () => {
    if (!row.open || row.children.length > 1) return;
    const found = await get(`why?${new URLSearchParams({ module, version })}`);
    row.append(found ? why(found) : el("p.soft", "This version is no longer cached."));
  };
  row.addEventListener("toggle", guarded(load));
  return row;
}

let searched = "";

async function search() {
  const text = (searched = $("search").value.trim());
  const found = await get(`held?${new URLSearchParams({ text })}`);
  let { count: all, modules } = found;
  const matches = count(all, "match", "matches");
  let note = text
    ? `${matches}.`
    : `${count(all, "version")} cached, including those with only a go.mod file. Most recently cached first.`;
  if (text && all > modules.length) note = `Showing ${modules.length} of ${matches}. Type more to narrow the search.`;
  if (!all) {
    const [, module, version] = text.match(/^(.+)@(.+)$/) ?? []; // of what is not held, something may be known
    const known = module && (await get(`why?${new URLSearchParams({ module, version })}`).catch(() => null));
    if (known) modules = [{ module, version }];
    note = known
      ? "This version is not cached, but the node has a record of it:"
      : text
        ? "No cached modules match."
        : "No modules are cached yet.";
  }
  if (text !== searched) return; // typed on meanwhile
  $("found").textContent = note;
  fill("modules", modules.slice(0, text ? undefined : ROWS), (all) => all.map(moduleRow));
}

// Behind it

function table(head, rows, none) {
  if (!rows.length) return el("p.soft", none);
  const cells = (row) =>
    row.map((cell, i) => (i ? el("td", { "data-head": head[i] }, cell) : el("th", { scope: "row" }, cell)));
  const titles = head.map((title) => el("th", { scope: "col" }, title));
  return el(
    "table",
    el("thead", el("tr", titles)),
    el(
      "tbody",
      rows.map((row) => el("tr", cells(row))),
    ),
  );
}

const PEER_STATES = { alive: "online", leaf: "online", linked: "online", suspect: "unresponsive", dead: "offline" };

const PANELS = {
  peers() {
    const rows = live.peers.map((peer) => [
      nameOf(peer.node_id),
      PEER_STATES[peer.state] ?? peer.state,
      peer.address,
      peer.rtt_ms == null ? "" : `${peer.rtt_ms.toFixed(1)} ms`,
      size(peer.received.bytes),
      size(peer.given.bytes),
    ]);
    rows.sort(([a], [b]) => a.localeCompare(b));
    const head = ["Peer", "State", "Address", "Latency", "Downloaded", "Uploaded"];
    return table(head, rows, "No peers have connected yet.");
  },
  async refused() {
    const { withdrawn, refused } = await get("refused");
    const explain = (reason, advice) => (advice ? [reason, el("br"), el("small", `hint: ${advice}`)] : reason);
    const marked = ({ module, version, state }) => {
      const advice = {
        removed: `unblock it with \`${hint(`get ${module}@${version}`)}\``,
        poisoned: `run \`${hint("alarms")}\` for details`,
      };
      return explain(MARKS[state], advice[state]);
    };
    const answers = ({ tried }) => tried.filter(([, reason]) => reason !== "not cached").map((pair) => pair.join(": "));
    const cause = (one) => one.hint || answers(one).join("; ") || one.verdict;
    const rows = [
      ...withdrawn.map((one) => [`${one.module}@${one.version}`, marked(one), ago(one.at)]),
      ...refused.map((one) => [
        `${one.module}@${one.version}.${one.name}`,
        one.reason,
        `${ago(one.source.at)}, from ${kindOf(one.source)}`,
      ]),
      ...status.failures.map((one) => [requested(one.name), explain(cause(one), one.advice), ago(one.at)]),
    ];
    return table(["Module", "Reason", "When"], rows, "No blocked modules or failed requests.");
  },
  async settings() {
    const settings = Object.entries(await get("config"));
    settings.sort(([, a], [, b]) => (a.origin === "default") - (b.origin === "default"));
    const rows = settings.map(([key, { value, origin }]) => [key, el("code", value || "–"), origin]);
    return table(["Setting", "Value", "Source"], rows);
  },
};

async function drawPanel(id) {
  if (!$(id).open) return;
  const [panel, made] = [$(id).lastElementChild, await PANELS[id]()];
  if (!panel.firstChild?.isEqualNode(made)) panel.replaceChildren(made); // a reader's selection stays
}

// Live

let countAgain = 0; // when the node may be asked to count

async function look() {
  const began = performance.now();
  live = await get("live");
  measure();
  const took = measured - began;
  if (measured >= countAgain) {
    status = await get("status");
    drawProjects(await get("projects"));
    const soon = rates.size ? MOVING : SLOW;
    countAgain = performance.now() + Math.max(soon, (performance.now() - measured) * SHARE);
    drawHere();
    drawGuests();
    await drawAlarms();
    await drawPanel("peers");
    const isRead = $("modules").querySelector("[open]") || $("modules").contains(document.activeElement);
    if (!isRead) await search(); // more may have come
    const [all, here] = [live.peers.length, live.peers.filter(isHere).length];
    $("peers").querySelector("span").textContent = here < all ? `(${here} online, ${all - here} offline)` : `(${all})`;
    $("refused").querySelector("span").textContent = status.failures.length
      ? `(${status.failures.length} recent)`
      : "";
  }
  drawState();
  drawHeadline();
  drawRoom();
  drawTransfers();
  $("commands").parentElement.hidden = !live.commands.length;
  fill("commands", live.commands.slice(0, ROWS), (all) => all.map(commandRow));
  $("notice").textContent = "";
  $("door").hidden = true;
  $("node").hidden = false;
  return took;
}

async function watch() {
  while (sessionStorage.getItem(KEY)) {
    let took = 0;
    await guarded(async () => (took = await look()))();
    await pause(Math.min(SLOW, Math.max(rates.size ? BUSY : QUIET, took * SHARE)));
    while (document.hidden) {
      await new Promise((done) => document.addEventListener("visibilitychange", done, { once: true }));
      amounts = null;
    }
  }
}

let typing = 0;
$("search").addEventListener("input", () => {
  clearTimeout(typing);
  typing = setTimeout(guarded(search), 150);
});
for (const id of Object.keys(PANELS))
  $(id).addEventListener(
    "toggle",
    guarded(() => drawPanel(id)),
  );
addEventListener("hashchange", () => LINK.test(location.hash) && location.reload()); // a new link in this tab

if (LINK.test(location.hash)) await redeem();
if (sessionStorage.getItem(KEY)) {
  watch();
}
