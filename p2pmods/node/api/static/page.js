// The dashboard. It is read-only: for anything that changes the node, it shows a command to run.
// All untrusted text passes through `sanitize` and is inserted only as text nodes.

import { drawBenefit } from "./benefit.js";
import {
  $, ago, command, count, displayName, drawAnswer, duration, el, fill, sanitize, size, table, withCode,
} from "./format.js";
import { drawProjects, drawVanished, keptText } from "./projects.js";

const API = "/-/api/v1/";
const STORAGE_KEY = "p2pmods-key"; // in the tab's session storage
const LINK_FRAGMENT = /^#[\w-]{32}$/; // the fragment that `p2pmods open` appends to the URL
const MAX_DRAWN_PEERS = 9; // peers drawn around this machine
const MAX_ROWS = 8; // rows in the lists of transfers, commands and alarms
const MAX_RECENT_MODULES = 3; // rows below an empty search field
const ACTIVE_POLL_INTERVAL = 1000; // milliseconds between polls of `live` during a transfer
const IDLE_POLL_INTERVAL = 2000; // milliseconds between polls of `live` otherwise
const IDLE_STATUS_INTERVAL = 15000; // milliseconds between polls of `status`, for which the node counts its cache
const ACTIVE_STATUS_INTERVAL = 3000; // milliseconds between polls of `status` during a transfer, to keep totals in step
const LOAD_DIVISOR = 20; // polling may use at most 1/20 of the node's time
const JUST_NOW_DURATION = 6000; // milliseconds for which a finished transfer is shown as "just now"
const TRANSFER_DURATION = 30000; // milliseconds for which it is shown at all, which spans the pauses of a build

const sleep = (time) => new Promise((done) => setTimeout(done, time));

// The control API

class Unauthorized extends Error {}
class Unreachable extends Error {}

async function request(path, options) {
  const response = await fetch(API + path, options).catch(() => {
    throw new Unreachable("Reconnecting to the node…");
  });
  if (response.status === 401) throw new Unauthorized();
  if (response.status === 404) return null;
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

const get = (path) => request(path, { headers: { Authorization: `Bearer ${sessionStorage.getItem(STORAGE_KEY)}` } });

/** Exchange the one-time token in the URL for this tab's key. */
async function redeem() {
  const link = location.hash.slice(1);
  history.replaceState(null, "", "/");
  sessionStorage.removeItem(STORAGE_KEY);
  try {
    sessionStorage.setItem(STORAGE_KEY, (await request("keys", { method: "POST", body: JSON.stringify({ link }) })).key);
  } catch (error) {
    showSignIn(
      error instanceof Unauthorized ? "This link has expired or was already used. Each link works once." : error.message,
    );
  }
}

function showSignIn(reason) {
  sessionStorage.removeItem(STORAGE_KEY);
  $("reason").textContent = sanitize(reason);
  $("state").textContent = $("notice").textContent = "";
  $("sign-in").hidden = false;
  $("node").hidden = true;
}

/** Wrap `work` so that an invalid key shows the sign-in screen, and any other error shows a notice. */
const guarded = (work) => async () => {
  try {
    await work();
  } catch (error) {
    if (error instanceof Unauthorized) showSignIn("This tab was signed out because the node restarted.");
    else $("notice").textContent = sanitize(error.message);
    if (error instanceof Unreachable && live) {
      const stale = { text: "The information below is out of date.", hint: `run \`${hint("status")}\`` };
      drawVerdict({ ok: false, text: "p2pmods is not responding.", attention: [stale] });
    }
  }
};

// State

let live = null; // the latest response of `live`
let status = null; // the latest response of `status`
let teamReports = []; // the teams in the latest response of `teams`
let gitHosts = { summary: [], attention: [] }; // the latest response of `git-hosts`
let isCheckingGitHosts = false;
let byteTotals = null; // keyed by "[packages] from|to ID" and "upstream"; null after the tab was hidden
let measuredAt = 0; // when `byteTotals` was sampled
let rates = new Map(); // bytes per second, with the keys of `byteTotals`
const names = new Map(); // node ID -> machine name

const rate = (name) => rates.get(name) ?? 0;
const peerName = (node) => names.get(node) ?? node.slice(0, 8);
const isOnline = (peer) => ["alive", "suspect", "leaf", "linked"].includes(peer.state);
const stateText = (state, { not_uploading }) => (not_uploading ? `${state}, not uploading (${not_uploading})` : state);
const teams = () => live.swarms.filter((swarm) => swarm.team);
const NO_PACKAGES = { given: { packages: 0, bytes: 0 }, received: { packages: 0, bytes: 0 } };
const packageTraffic = (peer) => live.compiled.peers[peer.node_id] ?? NO_PACKAGES;

/** Return `p2pmods COMMAND` with the variables or flags that select this node. */
function hint(command) {
  const [before, after] = live.hints;
  const [ownArguments, ...others] = command.split(" -- ");
  return [`${before}p2pmods ${ownArguments}${after}`, ...others].join(" -- ");
}

/** Return the bytes per second "from" or "to" a peer, including compiled packages. */
const peerRate = (direction, node) => rate(`${direction} ${node}`) + rate(`packages ${direction} ${node}`);

function measure() {
  const [before, seconds] = [byteTotals, (performance.now() - measuredAt) / 1000];
  measuredAt = performance.now();
  byteTotals = new Map([["upstream", live.upstream.received]]);
  for (const peer of live.peers) {
    if (peer.name) names.set(peer.node_id, peer.name);
    byteTotals.set(`from ${peer.node_id}`, peer.received.bytes).set(`to ${peer.node_id}`, peer.given.bytes);
    const { received, given } = packageTraffic(peer);
    byteTotals.set(`packages from ${peer.node_id}`, received.bytes).set(`packages to ${peer.node_id}`, given.bytes);
  }
  const last = rates;
  rates = new Map();
  for (const [name, bytes] of byteTotals) {
    const now = before?.has(name) ? (bytes - before.get(name)) / seconds : 0;
    if (now > 0) rates.set(name, (now + (last.get(name) ?? now)) / 2);
  }
}

// The overview

function drawState() {
  const { mesh, upstream } = live;
  const labels = { online: "upstream reachable", offline: "upstream unreachable", off: "upstream disabled" };
  const isUntried = upstream.state === "online" && !upstream.asked;
  const notes = [isUntried ? "upstream not contacted yet" : labels[upstream.state]];
  if (mesh.state === "off") notes.push(`peer sharing off: ${mesh.cause}`);
  else if (mesh.state === "paused") notes.push("uploads paused");
  else if (mesh.code === "last-resort") notes.push(`uploads only as a last resort: ${mesh.reluctance}`);
  else if (mesh.reluctance) notes.push(`uploads suspended: ${mesh.reluctance}`);
  if (status.health.captive) notes.push("captive portal detected");
  if (status.trouble) notes.push(status.trouble);
  $("state").textContent = sanitize(notes.join(" · "));
  $("name").textContent = sanitize(status.name ?? status.node_id.slice(0, 8));
  document.title = `${status.alarms.length ? "(!) " : ""}${$("name").textContent} · p2pmods`;
}

const hintedItems = (items) =>
  items.map((item) => el("li", withCode(item.text), item.hint ? el("small", withCode(`hint: ${item.hint}`)) : null));

/** Show the verdict with which `p2pmods status` begins. */
function drawVerdict({ ok, text, attention, outage = [] }) {
  fill("outage", outage, (lines) => lines.map((line) => el("li", line)));
  fill("verdict", [ok, text], () => el(ok ? "span" : "span.problem", withCode(text)));
  fill("attention", attention.slice(0, MAX_ROWS), hintedItems);
}

/** Return the node's verdict, with the advice that `p2pmods status` gives on a machine that is not set up. */
function verdict() {
  if (status.go.uses_node || status.go.set_up || status.https || status.serves_remote) return status.verdict;
  const setup = hint(teams().length && !status.go.off ? "team setup" : "on");
  const advice = {
    text: "GOPROXY in Go's env file does not begin with this node",
    hint: `run \`${setup}\` to make \`go\` use it`,
  };
  return { ...status.verdict, attention: [...status.verdict.attention, advice] };
}

/** Return `base`, led by any outage of a Git host. The page does not learn by itself when that ends. */
function withGitOutage(base) {
  if (!gitHosts.attention.length) return base;
  const text = `Your Git host was down at ${gitHosts.time}. ${base.text}`;
  return { ...base, ok: false, text, attention: [...gitHosts.attention, ...base.attention] };
}

/**
 * Return what builds got and what peers downloaded since the node started, or in all its runs if there was nothing.
 * A background download counts only once a build uses it, so this is not a total of all downloads.
 */
function totalTraffic() {
  const split = ({ traffic: { peer, upstream, vcs }, deltas }) => {
    return { fromPeers: peer.bytes, fromUpstream: upstream.bytes + vcs.bytes - deltas.bytes, saved: deltas.bytes };
  };
  const { received, given, peers } = live.compiled;
  const amounts = {
    ...split(live),
    packages: received.packages,
    uploaded: live.given.bytes,
    uploadedPackages: given.packages,
  };
  if (!Object.values(amounts).some(Boolean)) {
    const packages = status.build_cache?.taken.packages ?? 0;
    return { ...split(status), packages, uploaded: status.given.bytes, senders: "peers", recipients: "peers" };
  }
  // The list of peers lacks those that have left, so the bytes decide whether only teammates were involved.
  const isAllTeam = (direction, bytes) =>
    live.peers.reduce((sum, peer) => sum + (peer.teammate ? peer[direction].bytes : 0), 0) >= bytes;
  const recipients = new Set([
    ...live.peers.filter((peer) => peer.given.bytes).map((peer) => peer.node_id),
    ...Object.keys(peers).filter((node) => peers[node].given.packages),
  ]);
  return {
    ...amounts,
    isSinceStart: true,
    senders: teams().length && isAllTeam("received", amounts.fromPeers) ? "teammates" : "peers",
    recipients: count(
      Math.max(recipients.size, live.given.machines),
      isAllTeam("given", amounts.uploaded) ? "teammate" : "peer",
    ),
  };
}

/** Describe modules and compiled packages, such as "12 MB of modules and 362 compiled packages". */
function amount(bytes, packages) {
  if (!packages) return bytes ? size(bytes) : "";
  return `${bytes ? `${size(bytes)} of modules and ` : ""}${count(packages, "compiled package")}`;
}

function drawHeadline() {
  const { fromPeers, fromUpstream, senders, recipients, ...totals } = totalTraffic();
  const [downloaded, uploaded] = [amount(fromPeers, totals.packages), amount(totals.uploaded, totals.uploadedPackages)];
  const texts = [downloaded, fromUpstream && size(fromUpstream), uploaded && `${uploaded} to ${recipients}`, senders];
  fill("headline", texts, ([peerText, upstreamText, uploadText]) => {
    const uploadLine = uploadText ? [el("span.line", el("span.in", `Uploaded ${uploadText}`), ".")] : [];
    const upstreamPart = el("span.out", `${upstreamText} from upstream`);
    if (!peerText && !upstreamText) return uploadText ? uploadLine : ["No build has downloaded anything yet."];
    if (!peerText && live.mesh.state === "off") return ["Builds got ", upstreamPart, ".", ...uploadLine];
    if (!peerText) return ["Builds got ", upstreamPart, `, nothing from ${senders} yet.`, ...uploadLine];
    const rest = upstreamText ? [", ", upstreamPart, "."] : [", nothing from upstream."];
    return ["Builds got ", el("span.in", `${peerText} from ${senders}`), ...rest, ...uploadLine];
  });
  $("share").hidden = !(fromPeers + fromUpstream);
  [...$("share").children].forEach((bar, i) => {
    bar.style.flexGrow = [fromPeers, fromUpstream][i];
    bar.hidden = ![fromPeers, fromUpstream][i];
  });
  const started = `node started ${duration(status.uptime_s)} ago.`;
  const period = `Counted ${totals.isSinceStart ? "since" : "before"} the ${started}`;
  const { background } = status.last_30_days;
  const hasTotals = downloaded || fromUpstream || uploaded;
  const hasBackground = background.peers.bytes || background.upstream.bytes;
  const notes = [
    hasTotals ? period : `The ${started}`,
    hasTotals && hasBackground && "A background download counts here only once a build uses it.",
    totals.saved && `Delta downloads saved ${size(totals.saved)}.`,
  ];
  $("lead").textContent = notes.filter(Boolean).join(" ");
}

/** Describe a team's policy and its open invites. */
function teamNotes({ invites, membership }) {
  const policy = membership?.policy;
  const cooldown = policy?.cooldown ? `a cooldown of ${count(policy.cooldown, "day")}` : "no cooldown";
  const open = invites.map(({ label, expires }) =>
    label ? `the CI value ${label}` : `an invite that expires in ${duration(expires - Date.now() / 1000)}`,
  );
  return [
    policy && `Policy by ${policy.author}: ${count(policy.rules, "rule")} and ${cooldown}`,
    open.length && `Open invites: ${open.join("; ")}`,
  ];
}

/** List each team with what it shares, and say whether machines outside the teams can connect. */
function drawSwarms() {
  const rows = teams().map(({ name, address, patterns }) => [
    `Team ${name}`,
    address ? `listening on ${address}` : "not connected",
    patterns ? `Private modules: ${patterns.replaceAll(",", ", ")}` : "No private modules",
    ...teamNotes(teamReports.find((team) => team.name === name) ?? { invites: [] }),
  ]);
  if (status.go.uses_node && status.go.via_git) {
    rows.push(["Private route", `via Git for ${status.go.via_git.replaceAll(",", ", ")}`]);
  } else if (status.go.uses_node && teams().some((team) => team.patterns)) rows.push(["Private route", "via the node"]);
  const open = live.swarms.find((swarm) => !swarm.team);
  const nearby = status.nearby;
  if (nearby) {
    const end = `Ends at ${new Date(nearby.until * 1000).toLocaleString([], { dateStyle: "medium", timeStyle: "short" })}`;
    const reach = `Anyone on this network (${nearby.interface}) can see and download your public modules.`;
    if (nearby.active) {
      rows.push(["Nearby", `${count(nearby.peers, "peer")} nearby`, reach, `${end}, and is suspended on other networks.`]);
    } else rows.push(["Nearby", "suspended", "Resumes on the network where it began.", `${end}.`]);
  } else if (live.mesh.state === "off") rows.push(["Peer sharing", "off"]);
  else if (open) {
    const others = live.peers.filter((peer) => isOnline(peer) && !peer.teammate).length;
    rows.push([
      "Open to the LAN",
      `${count(others, rows.length ? "other peer" : "peer")} online`,
      "Any machine can download public modules from this node.",
      open.address && `Listening on ${open.address}`,
    ]);
  } else if (!status.open_to.length) rows.push(["Closed to the LAN", "", "Only teammates can connect to this node."]);
  if (status.open_to.length)
    rows.push(["Other clients", "", ...status.open_to.map((who) => `Open to ${who.replaceAll("`", "")}`)]);
  if (gitHosts.summary.length)
    rows.push(["Git host", `checked at ${gitHosts.time}`, ...gitHosts.summary, "Reload the page to check again."]);
  fill("swarms", rows, () =>
    rows.map(([name, state, ...details]) =>
      el(
        "li",
        el("b", name),
        el("span.now", state),
        details.filter(Boolean).map((text) => el("small.wide", text)),
      ),
    ),
  );
}

/** Draw this machine in the center, around it the peers in `transfers`, and a line for each running transfer. */
function drawNetwork() {
  const speed = (peer) => peerRate("from", peer.node_id) + peerRate("to", peer.node_id);
  const total = (peer) => peer.given.bytes + peer.received.bytes;
  const nodes = new Set([...transfers.values()].map(({ node }) => node));
  const active = live.peers.filter((peer) => nodes.has(peer.node_id));
  active.sort((a, b) => speed(b) - speed(a) || b.teammate - a.teammate || total(b) - total(a));
  const around = active.slice(0, MAX_DRAWN_PEERS).map((peer) => {
    const [into, from] = [peerRate("from", peer.node_id), peerRate("to", peer.node_id)];
    const text = into || from ? (into >= from ? `sending ${size(into)}/s` : `receiving ${size(from)}/s`) : "";
    const [kind, role] = peer.teammate ? ["teammate", "teammate"] : [text ? "busy" : "", "not a teammate"];
    return { name: peerName(peer.node_id), kind, text: text || (teams().length ? role : ""), into, from };
  });
  around.sort((a, b) => a.name.localeCompare(b.name));
  const into = rate("upstream");
  around.unshift({ name: "upstream", kind: "out", text: into ? `sending ${size(into)}/s` : "", into, from: 0 });

  const isSmall = around.length < 3;
  const middle = { x: around.length === 1 ? 35 : 50, y: isSmall ? 40 : 50 }; // percent
  around.forEach((item, i) => {
    const angle = (i / around.length) * 2 * Math.PI - (isSmall ? 0 : 0.95);
    item.x = middle.x + (isSmall ? 30 : 40) * Math.cos(angle);
    item.y = middle.y + 34 * Math.sin(angle);
    item.side = item.y < middle.y - 1 ? ".above" : "";
  });
  const more = active.length - MAX_DRAWN_PEERS;
  const text = more > 0 ? `and ${count(more, "more peer")}` : status.name ? "this machine" : "";
  $("network").classList.toggle("few", isSmall);
  fill("machines", [{ ...middle, name: status.name ?? "this machine", kind: "me", text }, ...around], (all) =>
    all.map(machine),
  );
  fill("flows", around, (all) => all.flatMap((item) => flows(middle, item)));
}

function machine({ name, kind, text, x, y, side = "" }) {
  const item = el(`li.${kind}${side}`, { title: name }, el("div", el("span", name), text ? el("small", text) : null));
  item.style.left = `${x}%`;
  item.style.top = `${y}%`;
  return item;
}

function flows(middle, { x, y, kind, into, from }) {
  const bend = into && from ? 0.15 : 0; // keeps the two directions from overlapping
  const line = (a, b, className, speed) => {
    const path = document.createElementNS("http://www.w3.org/2000/svg", "path");
    const [side, up] = [(a.y - b.y) * bend, (b.x - a.x) * bend];
    path.setAttribute("d", `M${a.x} ${a.y}Q${(a.x + b.x) / 2 + side} ${(a.y + b.y) / 2 + up} ${b.x} ${b.y}`);
    path.setAttribute("class", className);
    path.setAttribute("stroke-width", speed ? Math.min(8, 2 + 1.6 * Math.log10(1 + speed / 1e4)) : 1);
    return path;
  };
  if (!into && !from) return [line(middle, { x, y }, "still", 0)];
  const lines = into ? [line({ x, y }, middle, kind, into)] : [];
  return from ? [...lines, line(middle, { x, y }, kind, from)] : lines;
}

const transfers = new Map(); // the key in `rates` -> a running or recent transfer, in the order in which they started

function recordTransfers() {
  const add = (key, node, who, what) => {
    if (rate(key)) transfers.set(key, { key, node, who, what: what ?? "metadata", at: measuredAt });
  };
  const packages = (traffic) => count(traffic.packages, "compiled package");
  for (const peer of live.peers) {
    const node = peer.node_id;
    // Anyone can choose a teammate's name.
    const name = `${peerName(node)}${teams().length && !peer.teammate ? " (not a teammate)" : ""}`;
    add(`from ${node}`, node, `from ${name}`, peer.receiving);
    add(`to ${node}`, node, `to ${name}`, peer.giving);
    add(`packages from ${node}`, node, `from ${name}`, packages(packageTraffic(peer).received));
    add(`packages to ${node}`, node, `to ${name}`, packages(packageTraffic(peer).given));
  }
  const [first, ...others] = live.upstream.fetching;
  add("upstream", null, "from upstream", others.length ? `${first} and ${others.length} more` : first);
  for (const { key, at } of transfers.values()) if (measuredAt - at > TRANSFER_DURATION) transfers.delete(key);
}

function drawTransfers() {
  $("activity").hidden = !transfers.size;
  const all = [...transfers.values()];
  const fastest = new Set([...all].sort((a, b) => rate(b.key) - rate(a.key) || b.at - a.at).slice(0, MAX_ROWS));
  const shown = all.filter((item) => fastest.has(item)).sort((a, b) => b.at - a.at);
  const when = (at) => (measuredAt - at > JUST_NOW_DURATION ? "seconds ago" : "just now");
  const state = ({ key, at }) => (rate(key) ? `${size(rate(key))}/s` : when(at));
  const rows = shown.map((item) => [item.what, item.node ? "in" : "out", item.who, state(item)]);
  fill("transfers", rows, () =>
    rows.map(([what, color, who, speed]) =>
      el("li", el("code", what), el("span.now", el(`span.${color}`, who), ` ${speed}`)),
    ),
  );
}

function commandRow({ at, command: name, count: times, directory, zips, go_mods, givers, missing, compiled, ...rest }) {
  const when = new Date(at * 1000).toLocaleString("en-GB", { weekday: "short", hour: "2-digit", minute: "2-digit" });
  const [files, noun] = zips.count || !go_mods.count ? [zips, "module"] : [go_mods, "go.mod file"];
  const from = (...kinds) => kinds.reduce((sum, kind) => sum + (files.sources[kind] ?? 0), 0);
  const isTeam = givers.colleagues + givers.strangers === givers.teammates;
  const sender = isTeam ? "teammate" : "peer";
  const who = files.peers > 1 ? count(files.peers, sender) : `a ${sender}`;
  const origins = [
    ["in", from("peer"), who],
    ["soft", from("store", "module-cache"), "the cache"],
    ["soft", from("bucket"), "the bucket"],
    ["out", from("upstream"), "upstream"],
    ["out", from("vcs"), "version control"],
  ].filter(([, number]) => number);
  const parts = origins.flatMap(([color, number, label], i) =>
    origins.length === 1
      ? [" ", el(`span.${color}`, `from ${label}`)]
      : [i ? ", " : ": ", el(`span.${color}`, `${number} from ${label}`)],
  );
  const hasWaited = rest.waited_s >= 0.05 && (files.count || !compiled);
  const time = rest.running ? " · running" : hasWaited ? ` · waited ${rest.waited_s.toFixed(1)} s` : "";
  const total = files.count ? count(files.count, noun) : "no downloads";
  const modules = [total, files.private ? ` (${files.private} private)` : "", ...parts];
  const packages = compiled && [
    `${count(compiled.packages, "compiled package")} `,
    el("span.in", `from ${count(compiled.peers, "teammate")}`),
  ];
  const [first, second] = files.count || !packages ? [modules, packages] : [packages];
  const saved = rest.deltas.files > 0 && el("span.line", `delta downloads saved ${size(rest.deltas.bytes)}`);
  const failure = ({ name: file, reason }) => `cannot download ${displayName(file)}: ${reason}`;
  return el(
    "li",
    el("span", el("code", name), times > 1 && el("small", ` ${count(times, "command")}`)),
    el("span.now", first, time, second && el("span.line", second), saved),
    el("small.wide", `${when} · ${directory}`),
    missing.slice(0, 1).map((item) => el("span.wide.bad", failure(item))),
  );
}

/** Return why a member cannot supply modules to the team, or null if it can. */
function whyNotSupplying({ is_self, is_online, has_left, last_seen, not_uploading }) {
  if (has_left) return "left the team";
  if (!is_online) return last_seen && !is_self ? `offline for ${duration(Date.now() / 1000 - last_seen)}` : "offline";
  if (!is_self) return not_uploading ?? null;
  if (live.mesh.code === "last-resort") return null;
  return live.mesh.state === "paused" ? "paused" : (live.mesh.reluctance ?? null);
}

/** Return a peer's cells for its address and its traffic. */
function linkCells(peer) {
  if (!peer) return ["", "", ""];
  const traffic = (direction) => amount(peer[direction].bytes, packageTraffic(peer)[direction].packages) || "–";
  const latency = peer.rtt_ms == null ? "" : ` (${Math.ceil(peer.rtt_ms)} ms)`;
  return [`${peer.address ?? "–"}${latency}`, traffic("received"), traffic("given")];
}

/** List the members of all teams, beginning with those that need attention. */
function drawMembers() {
  $("team").hidden = !teamReports.length;
  const peers = new Map(live.peers.map((peer) => [peer.node_id, peer]));
  const members = teamReports.flatMap((team) =>
    team.members.map((member) => ({ ...member, team: team.name, reason: whyNotSupplying(member) })),
  );
  const rank = ({ is_online, reason, has_policy }) => {
    if (is_online && reason) return 0;
    if (is_online && has_policy === false) return 1;
    return reason ? 2 : 3;
  };
  members.sort((a, b) => rank(a) - rank(b) || (a.name ?? "~").localeCompare(b.name ?? "~"));

  const teammates = members.filter((member) => !member.is_self && !member.has_left);
  const countMachines = (some) => new Set(some.map((member) => member.node_id)).size;
  const supplying = countMachines(teammates.filter((member) => !member.reason));
  const subject = supplying ? `${supplying} of ${count(countMachines(teammates), "teammate")}` : "No teammate";
  const answer = `${subject} can supply modules.`;
  drawAnswer("members-summary", supplying > 0, teammates.length ? answer : "No teammate has joined yet.");

  const rows = members.map((member) => ({
    name: member.name ?? "–",
    notes: [member.is_self && "this machine", member.role !== "member" && member.role, teamReports[1] && member.team],
    id: member.node_id.slice(0, 8),
    reason: member.reason,
    isOutdated: member.has_policy === false,
    version: member.short_version ?? "–",
    link: linkCells(peers.get(member.node_id)),
  }));
  const cells = ({ name, notes, id, reason, isOutdated, version, link }) => [
    [name, el("span.soft", notes.filter(Boolean).map((note) => ` · ${note}`))],
    [
      reason ? el("span.out", `no (${reason})`) : el("span.in", "yes"),
      isOutdated && el("span.line.out", "outdated policy"),
    ],
    el("code.whole", id),
    el("span.whole", version),
    ...link,
  ];
  const head = ["Member", "Supplies modules", "ID", "Version", "Address", "Downloaded", "Uploaded"];
  fill("members", rows, () => table(head, rows.map(cells), "This machine has not joined the team yet."));
}

function uploadsText(uploads) {
  if (!uploads) return "read-only";
  if (uploads.queued) return `${count(uploads.queued, "version")} waiting to be uploaded`;
  return uploads.problem ? "uploads are failing" : "no uploads waiting";
}

function cacheText({ zips, bytes, linked = 0, limit }) {
  const own = bytes - linked;
  const parts = [
    zips && count(zips, "module"),
    own && (limit ? `${size(own)} of ${size(limit)}` : size(own)),
    linked && `${own ? "plus " : ""}${size(linked)} shared with Go's module cache`,
  ];
  return parts.filter(Boolean).join(", ") || "empty";
}

function drawSummary() {
  const { held, sumdb, bucket, saved_today: today, build_cache: builds } = status;
  const { module_cache: cached, unproven } = held;
  const rows = [["Cache", cacheText(held)]];
  if (cached?.zips) rows.push(["Go's module cache", `${count(cached.zips, "more module")}, ${size(cached.bytes)}`]);
  if (held.private) rows.push(["Private modules", `${held.private} cached`]);
  const addLines = (label, ...lines) => rows.push(...lines.filter(Boolean).map((line, i) => [i ? "" : label, line]));
  if (builds) {
    const own = builds.own.packages && `${count(builds.own.packages, "package")} compiled here`;
    const downloaded = builds.taken.packages && `${count(builds.taken.packages, "package")} from teammates`;
    addLines("Build cache", downloaded, own, !downloaded && !own && "shared with teammates");
  }
  if (bucket) addLines("Bucket", bucket.url, uploadsText(bucket.uploads));
  const bytes = today.peers.bytes + today.cache.bytes + today.deltas.bytes;
  const part = (kind, how) => kind.bytes && size(kind.bytes) !== size(bytes) && `${size(kind.bytes)} ${how}`;
  const parts = [part(today.peers, "from peers"), part(today.deltas, "by delta downloads")].filter(Boolean);
  const details = parts.length ? ` (${parts.join(", ")})` : "";
  addLines(
    "Saved today",
    bytes && `${size(bytes)} of downloads${details}`,
    builds?.today.packages && `compiling ${count(builds.today.packages, "package")}`,
  );
  const verified = `all public modules verified${status.projects?.withheld ? ", except possibly private ones" : ""}`;
  if (sumdb.state === "off") rows.push(["Checksums", "disabled"]);
  else if (sumdb.state === "frozen")
    rows.push(["Checksums", `${sumdb.name} is frozen because it signed conflicting trees`]);
  else if (unproven != null)
    rows.push(["Checksums", unproven ? `${count(unproven, "file")} not verified yet` : verified]);
  fill("summary", rows, () => rows.flatMap(([name, text]) => [el("dt", name), el("dd", text)]));
}

/** Show the instructions and downloads of `p2pmods share` while it is running. */
function drawGuests() {
  const { share } = status;
  $("guests").parentElement.hidden = !share;
  if (!share) return;
  const bytes = share.clients.reduce((sum, client) => sum + client.bytes, 0);
  const downloads = bytes
    ? `${count(share.clients.length, "machine")} downloaded ${size(bytes)}.`
    : "No downloads yet.";
  const prompt = "Open this address on the other machines:";
  fill("guests", [share.urls, downloads], ([urls]) => [
    el("p", prompt),
    ...urls.map((url) => el("p", command(url))),
    el("p.soft", downloads),
  ]);
}

async function drawAlarms() {
  const alarms = status.alarms.length ? (await get("alarms")).alarms : [];
  $("alarms").hidden = !alarms.length;
  $("alarms-title").textContent = `${count(alarms.length, "alarm needs", "alarms need")} your attention`;
  fill("alarm-list", alarms.slice(-MAX_ROWS).reverse(), (newest) =>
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

// Module search and details

const SOURCE_KINDS = { peer: "peer", vcs: "version control", "module-cache": "Go's module cache", store: "cache" };
const sourceKind = ({ kind }) => SOURCE_KINDS[kind] ?? kind;
const source = (item) =>
  `${item.kind === "peer" ? peerName(item.id) : `${sourceKind(item)} ${item.id}`}, ${ago(item.at)}`;

const MARK_TEXTS = {
  removed: "blocked by you",
  poisoned: "quarantined (checksum conflict)",
  malware: "withdrawn by the upstream as malware",
  blocked: "blocked by the upstream",
  denied: "denied by this node's rules",
};

const EVIDENCE_TEXTS = {
  sumdb: ({ database, record }) => `verified by ${database} (record ${record.toLocaleString("en")})`,
  pin: ({ origin }) => `matches ${origin}`,
  signed: ({ signers }) => `signed by ${signers.map(peerName).join(", ")}`,
  published: ({ publisher }) => `published on this node by ${publisher}`,
};

function whyDetails({ files, pinned, refused, marks, cooldown, vanished, compiled = [] }, isPrivate) {
  const unverified = isPrivate ? "private, so the checksum database cannot verify it" : "not verified yet";
  const rows = [];
  for (const { name, size: bytes, source: from, evidence, h1 } of files) {
    const proofs = evidence.map((item) => EVIDENCE_TEXTS[item.kind]?.(item)).filter(Boolean);
    rows.push([name, `${size(bytes)} from ${source(from)}`]);
    if (from.delta) rows.push(["", `built from ${from.delta.base}; downloaded ${size(bytes - from.delta.saved)}`]);
    rows.push(["", proofs.join("; ") || (name === "info" ? ".info files have no checksum" : unverified)]);
    if (h1) rows.push(["", el("code", h1)]);
  }
  for (const { name, h1 } of pinned) {
    const isListed = files.some((file) => file.name === name && file.h1 === h1);
    if (!isListed) rows.push([name, `served only to builds whose go.sum lists ${h1}`]);
  }
  for (const item of refused) rows.push(["rejected", `${item.name} from ${source(item.source)}: ${item.reason}`]);
  const compilers = compiled.map(({ by }) => by.map(peerName).join(", ") || "this machine");
  for (const who of new Set(compilers))
    rows.push(["compiled", `${count(compilers.filter((other) => other === who).length, "package")} by ${who}`]);
  if (vanished) rows.push(["vanished", `the upstream no longer serves it; ${keptText(vanished)}`]);
  if (vanished?.reason) rows.push(["", `the proxy says: ${vanished.reason}`]);
  if (cooldown) rows.push(["cooldown", `hidden from version lists until ${cooldown.until}`]);
  for (const { state, at, reason } of marks)
    rows.push([MARK_TEXTS[state] ?? state, [ago(at), reason].filter(Boolean).join(": ")]);
  return el(
    "dl",
    rows.flatMap(([term, text]) => [el("dt", term), el("dd", text)]),
  );
}

function moduleRow({ module, version, bytes, proven, zip, private: isPrivate }) {
  const state = isPrivate ? "private" : zip && (proven ? "verified" : "unverified");
  const facts = zip == null ? "" : [size(bytes), state, !zip && "go.mod only"].filter(Boolean).join(" · ");
  const row = el("details", el("summary", el("code", `${module}@${version}`), el("small", facts)));
  const load = async () => {
    if (!row.open || row.children.length > 1) return;
    const found = await get(`why?${new URLSearchParams({ module, version })}`);
    row.append(found ? whyDetails(found, isPrivate) : el("p.soft", "This version is no longer cached."));
  };
  row.addEventListener("toggle", guarded(load));
  return row;
}

let latestQuery = "";

async function search() {
  const text = (latestQuery = $("search").value.trim());
  const found = await get(`held?${new URLSearchParams({ text })}`);
  let { count: all, modules } = found;
  const matches = count(all, "match", "matches");
  let note = text
    ? `${matches}.`
    : `${count(all, "version")} cached, including those with only a go.mod file. Most recently cached first.`;
  if (text && all > modules.length) note = `Showing ${modules.length} of ${matches}. Type more to narrow the search.`;
  if (!all) {
    const [, module, version] = text.match(/^(.+)@(.+)$/) ?? []; // the node may know an uncached version
    const known = module && (await get(`why?${new URLSearchParams({ module, version })}`).catch(() => null));
    if (known) modules = [{ module, version }];
    note = known
      ? "This version is not cached, but the node has a record of it:"
      : text
        ? "No cached modules match."
        : "No modules are cached yet.";
  }
  if (text !== latestQuery) return; // the user has typed more in the meantime
  $("found").textContent = note;
  fill("modules", modules.slice(0, text ? undefined : MAX_RECENT_MODULES), (all) => all.map(moduleRow));
}

// Collapsible panels

/** Return the peers that the table of members does not list, such as CI jobs and the public swarm. */
function otherPeers() {
  const members = new Set(teamReports.flatMap((team) => team.members.map((member) => member.node_id)));
  return live.peers.filter((peer) => !members.has(peer.node_id));
}

const PEER_STATES = { alive: "online", leaf: "online", linked: "online", suspect: "unresponsive", dead: "offline" };

const PANELS = {
  peers() {
    const byName = (a, b) => peerName(a.node_id).localeCompare(peerName(b.node_id));
    const peers = otherPeers().sort((a, b) => b.teammate - a.teammate || byName(a, b));
    const rows = peers.map((peer) => [
      peerName(peer.node_id),
      peer.swarms.map((name) => (name === "public" ? name : `team ${name}`)).join(", "),
      stateText(PEER_STATES[peer.state] ?? peer.state, peer),
      ...linkCells(peer),
    ]);
    return table(["Peer", "Swarm", "State", "Address", "Downloaded", "Uploaded"], rows, "No other peers are online.");
  },
  async refused() {
    const { withdrawn, refused } = await get("refused");
    const explain = (reason, advice) => (advice ? [reason, el("br"), el("small", `hint: ${advice}`)] : reason);
    const marked = ({ module, version, state }) => {
      const advice = {
        removed: `unblock it with \`${hint(`get ${module}@${version}`)}\``,
        poisoned: `run \`${hint("alarms")}\` for details`,
      };
      return explain(MARK_TEXTS[state], advice[state]);
    };
    const answers = ({ tried }) => tried.filter(([, reason]) => reason !== "not cached").map((pair) => pair.join(": "));
    const cause = (item) => item.hint || answers(item).join("; ") || item.verdict;
    const rows = [
      ...withdrawn.map((item) => [`${item.module}@${item.version}`, marked(item), ago(item.at)]),
      ...refused.map((item) => [
        `${item.module}@${item.version}.${item.name}`,
        item.reason,
        `${ago(item.source.at)}, from ${sourceKind(item.source)}`,
      ]),
      ...status.failures.map((item) => [displayName(item.name), explain(cause(item), item.advice), ago(item.at)]),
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
  const [panel, content] = [$(id).lastElementChild, await PANELS[id]()];
  if (!panel.firstChild?.isEqualNode(content)) panel.replaceChildren(content); // preserves the user's selection
}

// Polling

let nextStatusAt = 0; // the time for the next poll of `status`
let earliestStatusAt = 0; // the earliest time for that poll if `live` shows that the verdict may have changed
let statusInputs = ""; // those parts of `live` at the last poll of `status`

async function refresh() {
  const startedAt = performance.now();
  live = await get("live");
  measure();
  const elapsed = measuredAt - startedAt;
  const commands = live.commands.filter((item) => item.compiled || item.missing.length).map((item) => item.running);
  const swarms = live.swarms.map(({ name, members, membership }) => [name, members, membership]);
  const reasons = live.peers.map((peer) => peer.not_uploading).filter(Boolean);
  const inputs = JSON.stringify([swarms, reasons, live.mesh.state, live.upstream.state, commands]);
  if (measuredAt >= (inputs === statusInputs ? nextStatusAt : earliestStatusAt)) {
    statusInputs = inputs;
    status = await get("status");
    drawProjects(await get("projects"), hint);
    fill("withheld", status.notices.slice(0, MAX_ROWS), hintedItems);
    drawVanished(status.projects?.vanished, hint);
    teamReports = (await get("teams")).teams;
    const interval = rates.size ? ACTIVE_STATUS_INTERVAL : IDLE_STATUS_INTERVAL;
    earliestStatusAt = performance.now() + (performance.now() - measuredAt) * LOAD_DIVISOR;
    nextStatusAt = Math.max(earliestStatusAt, performance.now() + interval);
    drawBenefit(status.last_30_days);
    drawMembers();
    drawSummary();
    drawGuests();
    await drawAlarms();
    await drawPanel("peers");
    const isUserReading = $("modules").querySelector("[open]") || $("modules").contains(document.activeElement);
    if (!isUserReading) await search(); // more modules may have been cached
    $("peers").querySelector("span").textContent = otherPeers().length ? `(${otherPeers().length})` : "";
    $("refused").querySelector("span").textContent = status.failures.length
      ? `(${status.failures.length} recent)`
      : "";
  }
  drawState();
  drawVerdict(withGitOutage(verdict()));
  drawHeadline();
  drawSwarms();
  recordTransfers();
  drawNetwork();
  drawTransfers();
  $("commands").parentElement.hidden = !live.commands.length;
  fill("commands", live.commands.slice(0, MAX_ROWS), (all) => all.map(commandRow));
  $("notice").textContent = "";
  $("sign-in").hidden = true;
  $("node").hidden = false;
  return elapsed;
}

async function poll() {
  while (sessionStorage.getItem(STORAGE_KEY)) {
    let elapsed = 0;
    await guarded(async () => (elapsed = await refresh()))();
    const interval = rates.size ? ACTIVE_POLL_INTERVAL : IDLE_POLL_INTERVAL;
    await sleep(Math.min(IDLE_STATUS_INTERVAL, Math.max(interval, elapsed * LOAD_DIVISOR)));
    while (document.hidden) {
      await new Promise((done) => document.addEventListener("visibilitychange", done, { once: true }));
      byteTotals = null;
    }
  }
}

/** Have the node try the Git hosts. Only a person's action may call this, never a timer. The next poll draws it. */
async function checkGitHosts() {
  if (isCheckingGitHosts || document.hidden || !sessionStorage.getItem(STORAGE_KEY)) return;
  isCheckingGitHosts = true;
  await guarded(async () => {
    const report = await get("git-hosts");
    gitHosts = { ...report, time: new Date().toLocaleTimeString("en-GB", { hour: "2-digit", minute: "2-digit" }) };
  })();
  isCheckingGitHosts = false;
}

document.addEventListener("visibilitychange", checkGitHosts);
addEventListener("focus", checkGitHosts);

let searchTimer = 0;
$("search").addEventListener("input", () => {
  clearTimeout(searchTimer);
  searchTimer = setTimeout(guarded(search), 150);
});
for (const id of Object.keys(PANELS))
  $(id).addEventListener(
    "toggle",
    guarded(() => drawPanel(id)),
  );
addEventListener("hashchange", () => LINK_FRAGMENT.test(location.hash) && location.reload()); // a new link was opened

if (LINK_FRAGMENT.test(location.hash)) await redeem();
if (sessionStorage.getItem(STORAGE_KEY)) {
  poll();
  checkGitHosts();
}
